//! Recognizes files that look like secrets, which are neither recorded nor shown in a comparison.

use std::path::Path;

use super::may_hold_credentials;

/// The last words of the names of such files and folders.
const NAME_WORDS: [&str; 8] =
    ["secret", "secrets", "credential", "credentials", "creds", "password", "passwords", "apikey"];
/// These are also common in the names of programs.
const DATA_NAME_WORDS: [&str; 4] = ["token", "key", "keys", "kubeconfig"];
/// How the access tokens of common services begin.
const TOKEN_PREFIXES: [&str; 7] = ["hf_", "ghp_", "github_pat_", "glpat-", "sk-", "xoxb-", "AKIA"];
const MIN_TOKEN_CHARS: usize = 16;

/// Whether the name of a file or a folder suggests a secret.
pub fn has_secret_name(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().to_lowercase();
    let word = stem.rsplit(['_', '-', '.']).next().unwrap_or_default();
    let is_program = path.extension().is_some_and(|extension| extension == "py");
    may_hold_credentials(path)
        || NAME_WORDS.contains(&word)
        || !is_program && DATA_NAME_WORDS.contains(&word)
}

/// Whether a text has a private key, an access token, a password or the manifest of a Secret.
pub fn has_secret_content(text: &str, is_python: bool) -> bool {
    let has_token = |prefix: &&str| {
        let mut rests = text.split(*prefix).skip(1);
        text.contains(*prefix) && rests.any(|it| starts_randomly(it) || is_access_key(prefix, it))
    };
    text.contains("PRIVATE KEY-----")
        || TOKEN_PREFIXES.iter().any(has_token)
        || text
            .match_indices([':', '='])
            .any(|(at, _)| is_secret_setting(&text[..at], &text[at + 1..], is_python))
}

fn is_access_key(prefix: &str, rest: &str) -> bool {
    let key = rest.bytes().take_while(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    prefix == "AKIA" && key.count() == MIN_TOKEN_CHARS
}

/// Whether a text begins with something that is a random string rather than a name.
fn starts_randomly(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-_+/".contains(c);
    let value = text.split(|c| !is_part(c)).next().unwrap_or_default();
    value.split(['-', '_']).any(|word| {
        let unusual = word.bytes().filter(|it| it.is_ascii_digit() || it.is_ascii_uppercase());
        word.len() >= MIN_TOKEN_CHARS && unusual.count() * 3 >= word.len()
    })
}

/// Judges the texts on both sides of a `:` or `=`.
fn is_secret_setting(before: &str, after: &str, is_python: bool) -> bool {
    let is_end = |c: char| c.is_whitespace() || "\"',".contains(c);
    let is_literal = |value: &str| value.starts_with(char::is_alphanumeric);
    if let Some(url) = after.strip_prefix("//") {
        let authority = url.split(|c| c == '/' || is_end(c)).next().unwrap_or_default();
        let login = authority.split_once('@').and_then(|(login, _)| login.split_once(':'));
        return login.is_some_and(|(_, password)| is_literal(password));
    }

    let after = after.trim_start_matches(' ');
    let quoted = after.strip_prefix(['"', '\'']);
    if is_python && quoted.is_none() {
        return false;
    }
    let rest = quoted.unwrap_or(after);
    let value = || rest.split(is_end).next().unwrap_or_default();
    let name = before.trim_end_matches([' ', '"', '\'', ']']).as_bytes();
    let ends_with =
        |end: &str| name[name.len().saturating_sub(end.len())..].eq_ignore_ascii_case(end.as_ref());

    if ["password", "passwd", "secret", "api_key", "apikey", "secret_key", "access_key"]
        .into_iter()
        .any(ends_with)
    {
        let is_unset =
            ["null", "none", "true", "false", "empty"].contains(&&*value().to_lowercase());
        return is_literal(value()) && !is_unset;
    }
    // Names such as `pad_token` and `sort_key` have harmless values.
    (ends_with("token") || ends_with("key")) && starts_randomly(rest)
        || ends_with("kind") && value() == "Secret"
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
        for text in ["password: abc", "kind: Secret", "a: db://b:c@d", "KEY=0123456789abcdef01"] {
            assert!(has_secret_content(text, false), "{text}");
        }
        for text in ["pad_token = '<pad>'", "api_key=args.key", "hf_hub_download(task-1)", "é="] {
            assert!(!has_secret_content(text, true), "{text}");
        }
        assert!(!has_secret_content("password: ${PASSWORD}\napi_key: null", false));
    }
}
