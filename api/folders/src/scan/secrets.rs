//! Keeps secrets out of recorded code and of comparisons.

use std::path::Path;

use muster_model::secrets::{Syntax, text_without_secrets};

use super::may_hold_credentials;

/// Stands for a secret in recorded code. Unlike asterisks, it is a plain word in YAML and in a
/// shell.
pub(super) const REDACTED: &str = "REDACTED";

/// The last words of the names of such files and folders.
const NAME_WORDS: [&str; 8] =
    ["secret", "secrets", "credential", "credentials", "creds", "password", "passwords", "apikey"];
/// These are also common in the names of programs.
const DATA_NAME_WORDS: [&str; 4] = ["token", "key", "keys", "kubeconfig"];

/// Whether the name of a file or a folder suggests a secret.
pub fn has_secret_name(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().to_lowercase();
    let word = stem.rsplit(['_', '-', '.']).next().unwrap_or_default();
    let is_program = path.extension().is_some_and(|extension| extension == "py");
    may_hold_credentials(path)
        || NAME_WORDS.contains(&word)
        || !is_program && DATA_NAME_WORDS.contains(&word)
}

/// Replaces the secrets in the text of a file by the result of `hidden`. Returns `None` for a
/// private key or the manifest of a Secret, which are secret as a whole.
pub fn file_without_secrets(
    path: &Path,
    text: &str,
    hidden: impl Fn(&str) -> String,
) -> Option<String> {
    let is_python = path.extension().is_some_and(|extension| extension == "py");
    let syntax = if is_python { Syntax::Python } else { Syntax::Text };
    let is_secret = text.contains("PRIVATE KEY-----") || has_kind_secret(text, syntax);
    let hidden = |secret: &str| if secret == REDACTED { secret.to_owned() } else { hidden(secret) };
    (!is_secret).then(|| text_without_secrets(text, syntax, hidden))
}

/// Whether a recorded file may differ from its original, because a secret in it was replaced.
pub fn may_be_redacted(content: &[u8]) -> bool {
    content.windows(REDACTED.len()).any(|word| word == REDACTED.as_bytes())
}

fn has_kind_secret(text: &str, syntax: Syntax) -> bool {
    text.split("kind").skip(1).any(|rest| {
        let value = rest.trim_start_matches([' ', '"', '\'', ']']).strip_prefix([':', '=']);
        let value = value.unwrap_or_default().trim_start_matches(' ');
        let quoted = value.strip_prefix(['"', '\'']);
        let value = if syntax == Syntax::Python { quoted } else { quoted.or(Some(value)) };
        let rest = value.and_then(|value| value.strip_prefix("Secret"));
        rest.is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_told_from_the_words_of_machine_learning() {
        for name in ["secrets.py", "hf_token.txt", "client_secret.json", "prod.env"] {
            assert!(has_secret_name(Path::new(name)), "{name}");
        }
        for name in ["tokenizer.json", "special_tokens_map.json", "next_token.py"] {
            assert!(!has_secret_name(Path::new(name)), "{name}");
        }
    }

    #[test]
    fn only_a_private_key_or_a_secret_is_withheld_whole() {
        let shown = |text| file_without_secrets(Path::new("a.yaml"), text, |_| "X".to_owned());
        for text in ["kind: Secret\ndata: {a: b}", r#"{"kind":"Secret"}"#, "RSA PRIVATE KEY-----"] {
            assert_eq!(shown(text), None, "{text}");
        }
        let text = "kind: SecretStore\npassword: abc\n";
        assert_eq!(shown(text).as_deref(), Some("kind: SecretStore\npassword: X\n"));
        assert_eq!(shown("password: REDACTED").as_deref(), Some("password: REDACTED"));
    }
}
