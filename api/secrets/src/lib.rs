//! Finds the secrets in commands and texts. Every view hides them by this rule, and recorded code
//! lacks them.
//!
//! A value is a secret because of its name, because it has the form of an access token, or because
//! it looks random and follows the mention of a secret on its line.

mod names;

use std::ops::Range;

pub use names::{matches_any_pattern, may_be_secret, names_a_secret};

/// Any literal value of a name with one of these endings is a secret.
const SECRET_ENDINGS: [&str; 12] = [
    "password",
    "passwd",
    "secret",
    "apikey",
    "api_key",
    "secret_key",
    "access_key",
    "hf_token",
    "hub_token",
    "api_token",
    "auth_token",
    "access_token",
];
/// Before `token` or `key`, these words name a part of a vocabulary or of a data set.
const HARMLESS_QUALIFIERS: &str = "pad eos bos eot unk sep cls mask stop start end special \
    placeholder per sort text label input output image audio target source prompt metric monitor \
    cache";
/// How the access tokens of common services begin.
const TOKEN_PREFIXES: [&str; 6] = ["hf_", "ghp_", "github_pat_", "glpat-", "sk-", "xoxb-"];
/// A random value after a name with one of these last words identifies something.
const IDENTIFIER_WORDS: &str = "id uid uuid name ref rev revision commit version hash digest \
    checksum md5 sha sha1 sha256 sha512";
const UNSET_VALUES: [&str; 9] =
    ["null", "none", "true", "false", "yes", "no", "on", "off", "empty"];
const MIN_RANDOM_CHARS: usize = 16;
/// Without a name of its own, a value has to be longer.
const MIN_UNNAMED_CHARS: usize = 20;
/// How far back a line is read, which keeps the search linear.
const MAX_CONTEXT_BYTES: usize = 200;
/// Separates the words of a command, which cannot contain it.
const WORD_BREAK: char = '\0';

/// What a text is written in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    /// A command is only shown, so a doubtful value is hidden. A file may be run again.
    Command,
    /// Only a value in quotes is a literal.
    Python,
    /// Settings, shell scripts and everything else.
    Text,
}

/// What most views show in place of a secret.
pub fn asterisks(_secret: &str) -> String {
    "***".to_owned()
}

/// Replaces the secrets in a command by the result of `hidden`, also within the script of a shell.
pub fn without_secrets(
    command: impl IntoIterator<Item = impl AsRef<str>>,
    hidden: impl Fn(&str) -> String,
) -> Vec<String> {
    let text = text_without_secrets(&joined(command), Syntax::Command, hidden);
    text.split(WORD_BREAK).skip(1).map(str::to_owned).collect()
}

/// Like [`without_secrets`], for the value of a parameter.
pub fn value_without_secrets(name: &str, value: &str, hidden: impl Fn(&str) -> String) -> String {
    without_secrets([&*format!("--{name}"), value], hidden).pop().unwrap_or_default()
}

/// Like [`value_without_secrets`], for an environment variable. One that may be a secret is hidden
/// as a whole.
pub fn variable_without_secrets(
    name: &str,
    value: &str,
    hidden: impl Fn(&str) -> String,
) -> String {
    if may_be_secret(name, value) {
        hidden(value)
    } else {
        value_without_secrets(name, value, hidden)
    }
}

/// Like [`value_without_secrets`], for a setting that a program has parsed. Its default is in no
/// command, so the user cannot see it there, and further names count as those of secrets.
pub fn setting_without_secrets(name: &str, value: &str, hidden: impl Fn(&str) -> String) -> String {
    let last = name.rsplit(['-', '_', '.']).next().unwrap_or(name);
    // The rule for parameters knows when `token` and `key` are harmless.
    let is_judged = names_a_secret(name) || last.eq_ignore_ascii_case("keys");
    let is_text = !value.is_empty() && value.parse::<f64>().is_err();
    if is_text && !is_judged && names::is_word_for_secret(last) {
        hidden(value)
    } else {
        value_without_secrets(name, value, hidden)
    }
}

/// Replaces the secrets in a text by the result of `hidden`, and keeps everything else.
pub fn text_without_secrets(text: &str, syntax: Syntax, hidden: impl Fn(&str) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut end = 0;
    for secret in (Scanner { text, syntax }).secrets() {
        shown += &text[end..secret.start];
        end = secret.end;
        shown += &hidden(&text[secret]);
    }
    shown + &text[end..]
}

/// Returns the word before the first secret in a command, such as `--api-key`.
pub fn word_before_secret(command: &[String]) -> Option<String> {
    let text = joined(command);
    let secrets = Scanner { text: &text, syntax: Syntax::Command }.secrets();
    let mut words = text[..secrets.first()?.start].rsplit(|c| !is_in_word(c));
    Some(words.find(|word| !word.is_empty()).unwrap_or_default().to_owned())
}

fn joined(command: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut text = String::new();
    for word in command {
        text.push(WORD_BREAK);
        text += word.as_ref();
    }
    text
}

/// What a name says about its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Name {
    Secret,
    /// Such as `token`, which programs also use for harmless values.
    Doubtful,
    /// Such as `pad_token`. Only a random value is a secret.
    Unlikely,
    /// Such as `login`, which a secret may follow.
    Announcing,
    /// Such as `revision`.
    Identifier,
    Other,
}

impl Name {
    fn of(word: &str) -> Self {
        let name = word.to_ascii_lowercase().replace(['-', '.'], "_");
        let mut parts = name.rsplit('_');
        let last = parts.next().unwrap_or_default();
        let is_in = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
        if SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending)) {
            Self::Secret
        } else if names_a_secret(&name) {
            let is_harmless = match parts.next().unwrap_or_default() {
                // By itself, `--key` usually names a column.
                "" => last == "key",
                qualifier => is_in(HARMLESS_QUALIFIERS, qualifier),
            };
            if is_harmless { Self::Unlikely } else { Self::Doubtful }
        } else if name.ends_with("token") || name.ends_with("key") {
            Self::Unlikely
        } else if last.ends_with("login") || last == "bearer" {
            Self::Announcing
        } else if is_in(IDENTIFIER_WORDS, last) {
            Self::Identifier
        } else {
            Self::Other
        }
    }
}

/// What stands between a name and its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Separator {
    /// `--name value`
    Blank,
    /// `name=value`
    Equals,
    /// `name = value` or `name: value`
    Setting,
}

#[derive(Clone, Copy)]
struct Scanner<'t> {
    text: &'t str,
    syntax: Syntax,
}

impl Scanner<'_> {
    fn secrets(self) -> Vec<Range<usize>> {
        let text = self.text;
        let mut secrets = Vec::new();
        let mut at = 0;
        let mut is_announced = false;
        let mut previous = Name::Other;
        while let Some(gap) = text[at..].find(is_in_word) {
            is_announced &= !text[at..at + gap].contains('\n') || text[at..at + gap].contains('\\');
            let word = at + gap..self.end_of(at + gap, |c| !is_in_word(c));
            let name = Name::of(&text[word.clone()]);
            let secret = self
                .token(word.clone(), is_announced && previous != Name::Identifier)
                .or_else(|| self.login_of_url(word.end))
                .or_else(|| self.value(word.clone(), name));

            is_announced = secret.is_none()
                && (is_announced
                    || matches!(name, Name::Secret | Name::Announcing | Name::Doubtful));
            previous = name;
            at = secret.as_ref().map_or(word.end, |secret| secret.end);
            secrets.extend(secret);
        }
        secrets
    }

    fn end_of(self, start: usize, is_end: impl Fn(char) -> bool) -> usize {
        self.text[start..].find(is_end).map_or(self.text.len(), |length| start + length)
    }

    /// Returns the end of the line before a position, backwards.
    fn line_before(self, at: usize) -> impl Iterator<Item = u8> {
        let before = self.text.as_bytes()[..at].iter().rev().take(MAX_CONTEXT_BYTES);
        before.copied().take_while(|byte| !b"\n\0".contains(byte))
    }

    fn is_in_quotes(self, at: usize, quote: char) -> bool {
        self.line_before(at).filter(|byte| char::from(*byte) == quote).count() % 2 == 1
    }

    /// Recognizes a secret by its form.
    fn token(self, word: Range<usize>, is_announced: bool) -> Option<Range<usize>> {
        // As in `${TOKEN:-VALUE}`.
        let text = self.text[word.clone()].trim_start_matches('-');
        let start = word.end - text.len();
        let has_prefix = |prefix: &&str| text.strip_prefix(*prefix).is_some_and(starts_randomly);
        let is_access_key = text.strip_prefix("AKIA").is_some_and(|rest| {
            rest.len() == MIN_RANDOM_CHARS && rest.bytes().all(is_digit_or_capital)
        });
        let is_unnamed_secret = is_announced
            && text.len() >= MIN_UNNAMED_CHARS
            && text.contains(|c: char| c.is_ascii_digit())
            && starts_randomly(text)
            && !self.text[..start].ends_with(['/', '@']);

        let is_secret = TOKEN_PREFIXES.iter().any(has_prefix) || is_access_key || is_unnamed_secret;
        is_secret.then(|| start..self.end_of(start, |c| !is_in_word(c) && !"+/=".contains(c)))
    }

    /// Finds the password of a URL, or a token in place of its user.
    fn login_of_url(self, end_of_scheme: usize) -> Option<Range<usize>> {
        let start = self.text.len() - self.text[end_of_scheme..].strip_prefix("://")?.len();
        let end = self.end_of(start, |c| is_blank(c) || "/\"'".contains(c));
        let (login, _) = self.text[start..end].rsplit_once('@')?;
        let end = start + login.len();
        match login.split_once(':') {
            Some((user, _)) if starts_randomly(user) => Some(start..end),
            Some((_, password)) => is_literal(password).then(|| end - password.len()..end),
            None => starts_randomly(login).then_some(start..end),
        }
    }

    /// Finds the value that a word names, if it is a secret.
    fn value(self, word: Range<usize>, name: Name) -> Option<Range<usize>> {
        if !matches!(name, Name::Secret | Name::Doubtful | Name::Unlikely) {
            return None;
        }
        let (separator, start) = self.separator(word.clone())?;
        let syntax = self.syntax_at(word.start, separator);
        let rest = &self.text[start..];
        let unquoted = rest.strip_prefix(['"', '\'']).unwrap_or(rest);
        let first_word = unquoted.split(|c| !is_in_word(c)).next().unwrap_or_default();
        // Unlike the name of a column, this is not made of lower-case words.
        let is_short_key = syntax == Syntax::Command
            && &self.text[word.clone()] == "--key"
            && first_word.bytes().any(is_digit_or_capital);
        let needs_random_value = name == Name::Unlikely && !is_short_key
            || name == Name::Doubtful && syntax != Syntax::Command
            // Commands take the name of a Secret with this option.
            || syntax != Syntax::Command && &self.text[word.clone()] == "--secret";
        let is_random =
            starts_randomly(unquoted) || syntax == Syntax::Command && starts_with_uuid(unquoted);
        if needs_random_value && !is_random || !is_literal(unquoted) {
            return None;
        }

        let range = self.extent(word.start, separator, start, syntax)?;
        let value = &self.text[range.clone()];
        let is_unset = UNSET_VALUES.iter().any(|unset| value.eq_ignore_ascii_case(unset));
        let may_be_amount = name == Name::Doubtful || self.text[word].ends_with("secret");
        let is_amount =
            may_be_amount && value.parse::<f64>().is_ok_and(|number| number.abs() < 1e7);
        // In a text, an option may be followed by a sentence about it.
        let is_prose = syntax != Syntax::Command
            && separator == Separator::Blank
            && !value.contains(|c: char| c.is_ascii_digit());
        let is_variable =
            value.contains('_') && value.chars().all(|c| c == '_' || c.is_ascii_uppercase());
        let is_harmless = is_unset || is_amount || is_prose || is_variable;
        (value.contains(char::is_alphanumeric) && !is_harmless).then_some(range)
    }

    /// Returns what follows a name, and where its value starts.
    fn separator(self, word: Range<usize>) -> Option<(Separator, usize)> {
        let rest = &self.text[word.end..];
        let position = |rest: &str| self.text.len() - rest.len();
        if self.text[word].starts_with('-') && rest.starts_with(is_blank) {
            let value = rest.strip_prefix(WORD_BREAK).unwrap_or_else(|| {
                let rest = rest.trim_start_matches([' ', '\t']);
                rest.strip_prefix("\\\n").map_or(rest, str::trim_start)
            });
            return Some((Separator::Blank, position(value)));
        }

        let value = rest.trim_start_matches([' ', '"', '\'', ']']).strip_prefix([':', '='])?;
        let value = value.trim_start_matches([' ', '\t']);
        if rest.starts_with("= ") && self.syntax != Syntax::Python {
            // A shell sets the variable to nothing.
            return None;
        }
        let is_tight = rest.starts_with('=') && position(value) == position(rest) + 1;
        Some((if is_tight { Separator::Equals } else { Separator::Setting }, position(value)))
    }

    /// A command may contain a program, as after `python -c`.
    fn syntax_at(self, name: usize, separator: Separator) -> Syntax {
        let before = &self.text[..name];
        let is_program =
            separator == Separator::Setting || before.ends_with('(') || before.ends_with(", ");
        if self.syntax == Syntax::Command && is_program { Syntax::Python } else { self.syntax }
    }

    /// Returns the range of the value at `start`, without its quotes.
    fn extent(
        self,
        name: usize,
        separator: Separator,
        start: usize,
        syntax: Syntax,
    ) -> Option<Range<usize>> {
        let text = self.text;
        let is_line_end = |c: char| c == '\n' || c == '\r' || c == WORD_BREAK;
        let is_argument = text[..start].ends_with(WORD_BREAK)
            || text[..name].ends_with(WORD_BREAK) && text[name..].starts_with('-');
        if is_argument {
            return Some(start..self.end_of(start, |c| c == WORD_BREAK));
        }

        let first = text[start..].chars().next()?;
        if first == '"' || first == '\'' {
            // As in `input("Password: ")`.
            let closes = self.is_in_quotes(start, first)
                && !text[start + 1..].starts_with(char::is_alphanumeric);
            let mut end = self.end_of(start + 1, |c| c == first || is_line_end(c));
            while text[..end].ends_with('\\') && text[end..].starts_with(first) {
                end = self.end_of(end + 1, |c| c == first || is_line_end(c));
            }
            return (!closes).then_some(start + 1..end);
        }
        if syntax == Syntax::Python || syntax == Syntax::Text && !first.is_alphanumeric() {
            return None;
        }

        let is_in_braces = self.line_before(start).any(|byte| byte == b'{');
        let end = self.end_of(start, |c| match c {
            '"' | '\'' => self.is_in_quotes(start, c),
            ',' | '}' => is_in_braces,
            _ if separator == Separator::Setting => is_line_end(c),
            _ => is_blank(c),
        });
        let value = text[start..end].split(" #").next().unwrap_or_default();
        Some(start..start + value.trim_end_matches([' ', ',', ';', ')']).len())
    }
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() || c == WORD_BREAK
}

fn is_digit_or_capital(byte: u8) -> bool {
    byte.is_ascii_digit() || byte.is_ascii_uppercase()
}

/// Whether a text begins with a value, and not with a reference, a placeholder, a path or an
/// operator.
fn is_literal(text: &str) -> bool {
    let is_other = |c: char| is_blank(c) || "${<>%(`|&;=:~".contains(c);
    let is_path = text.starts_with(['/', '.']) && !starts_randomly(text);
    !text.is_empty() && !text.starts_with(is_other) && !text.starts_with("--") && !is_path
}

/// Whether a text begins with something that is a random string rather than a name.
fn starts_randomly(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-_+/".contains(c);
    let value = text.split(|c| !is_part(c)).next().unwrap_or_default();
    value.split(['-', '_']).any(|word| {
        let unusual = word.bytes().filter(|byte| is_digit_or_capital(*byte));
        word.len() >= MIN_RANDOM_CHARS && unusual.count() * 3 >= word.len()
    })
}

/// Some services use a UUID as a key, although each of its groups is short.
fn starts_with_uuid(text: &str) -> bool {
    let groups = text.split(|c: char| !c.is_ascii_hexdigit());
    groups.map(str::len).take(5).eq([8, 4, 4, 4, 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef01234567";

    /// Each case marks its secrets with `«` and `»`. `HEX` stands for a random value.
    fn check(cases: &[&str], hide: impl Fn(&str) -> String) {
        for case in cases {
            let expected = case.replace("HEX", KEY);
            assert_eq!(hide(&expected.replace(['«', '»'], "")), expected);
        }
    }

    fn marked(secret: &str) -> String {
        format!("«{secret}»")
    }

    #[test]
    fn a_command_loses_its_secrets_and_keeps_the_words_of_machine_learning() {
        let cases = [
            "python|train.py|--wandb_api_key|«HEX»|--lr|0.1",
            "fit|--token|«a»|--password=«b c»|--db.password|«d e»|hub.token=«f»",
            "sh|-c|TOKEN=«a» fit --api-key \\\n  «b» --secret '«c d»'; wandb login «HEX»",
            "wandb|login|--relogin|«HEX»",
            "fit|«hf_HEX»|db://user:«p@ss»@host/a|https://«HEX»@host|--pad_token|«HEX»",
            "curl|-H|Authorization: Bearer «HEX»",
            "fit|--pad_token|[PAD]|--text-key|body|--max-tokens|5|--max_token|512|--commit|HEX",
            "fit|--key|input_ids|--cache-key|v2|--secret|100|--key|«HEX»|--key=«abc123»",
            "fit|--key|«550e8400-e29b-41d4-a716-446655440000»",
            "fit|--use_auth_token|--lr|1|--hub_token|True|--api-key|$(KEY)|--revision|HEX",
            "fit|job://train@1/model.pt|task-HEX|--credentials|/etc/a.json||",
            "python|-c|sorted(rows, key=len); api_key = os.environ['A']",
        ];
        check(&cases, |line| without_secrets(line.split('|'), marked).join("|"));
        assert!(without_secrets([""; 0], marked).is_empty());
    }

    #[test]
    fn a_program_keeps_everything_but_its_keys() {
        let cases = [
            "os.environ.setdefault(\"WANDB_API_KEY\", \"«HEX»\")\nseed = 'HEX'",
            "os.environ['API_KEY'] = '«a»'; wandb.login(key='«HEX»'); login(\"«hf_HEX»\")",
            "parser.add_argument('--hf_token', type=str, default='«HEX»')",
            "connect(password=\"«#a \\\" b»\", url='db://a:«b»@c', id='«AKIA0123456789ABCDEF»')",
            "pad_token = '<pad>'; token = 'word'; api_key=args.key; hf_hub_download(task-1); é=",
            "input(\"Password: \") + \"x\"; f'db://a:{password}@c'; secret = '/run/secrets/a'",
            "muster.run('fit', secret='HF_TOKEN')",
            "Client(secret='«changeme»', client_secret='«abc»')",
            "load(name, token=token, revision='HEX')\nfor key in ['HEX']: password == 'a'",
        ];
        check(&cases, |text| text_without_secrets(text, Syntax::Python, marked));
    }

    #[test]
    fn settings_and_scripts_keep_everything_but_their_keys() {
        let cases = [
            "lr: 0.1\nwandb:\n  api_key: «HEX»\n  password: «two words» # why\r\nkey: loss\n",
            "db: {password: «a», port: 1}\n[db]\npassword = «it's»\n",
            "{\"apiKey\": \"«a»\", \"accessToken\": \"«HEX»\", \"eos_token\": \"</s>\"}",
            "wandb login «HEX»\nexport KEY=«HEX» A=1\necho \"password: «a»\" > b",
            "fit --api-key «abc123» --lr 1\nKEY=${WANDB_API_KEY:-«HEX»}",
            "password: ${PASSWORD}\napi_key: null\nsecret:\n  name: a\nPASSWORD= fit",
            "secret: 42\n{\"secret\": 5}\npassword: «1203»",
            "muster run --secret s3-login -- fit\nUse --password to sign in.\nlogin\nHEX",
            "{ name = \"token\", url = \"https://host/HEX/a.zip\", hash = \"sha256:HEX\" }",
        ];
        check(&cases, |text| text_without_secrets(text, Syntax::Text, marked));
    }

    #[test]
    fn a_warning_can_name_the_option() {
        let before = |line: &str| {
            word_before_secret(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
        };
        assert_eq!(before("fit --lr 1 --api-key=a").as_deref(), Some("--api-key"));
        assert_eq!(before("fit --lr 1"), None);
        assert_eq!(value_without_secrets("hub_token", "a b", asterisks), "***");
    }

    #[test]
    fn any_text_is_kept_apart_from_its_secrets() {
        let parts =
            ["password", "--key", "=", ": ", " ", "\"", "\\", "\n", "\0", "é", "://", "@", KEY];
        for seed in 0..parts.len().pow(4) {
            let part = |place| parts[seed / parts.len().pow(place) % parts.len()];
            let text: String = (0..4).map(part).collect();
            for syntax in [Syntax::Command, Syntax::Python, Syntax::Text] {
                assert_eq!(text_without_secrets(&text, syntax, str::to_owned), text);
            }
        }
    }
}
