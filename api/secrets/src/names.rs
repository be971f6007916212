//! Recognizes the names of secrets, whose values are not recorded.

const SECRET_WORDS: [&str; 7] =
    ["apikey", "credentials", "key", "passwd", "password", "secret", "token"];
/// The words of a variable's name that mark a secret.
const VARIABLE_WORDS: &str = "*TOKEN *KEY *KEYS *SECRET *SECRETS *PASSWORD *PASSWD PASS PASSPHRASE \
    PWD PAT AUTH AUTHORIZATION CREDENTIAL* COOKIE* HEADERS DSN WEBHOOK";

/// Whether the name of an option, a parameter or a printed value suggests that it is a secret.
pub fn names_a_secret(name: &str) -> bool {
    let last = name.rsplit(['-', '_', '.']).next().unwrap_or(name);
    SECRET_WORDS.contains(&last.to_ascii_lowercase().as_str())
}

/// Whether a variable has the name of a secret, or a URL with a login.
pub fn may_be_secret(name: &str, value: &str) -> bool {
    let authority = value.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    let is_switch = matches!(&*value.to_ascii_lowercase(), "" | "0" | "1" | "true" | "false");
    authority.is_some_and(|authority| authority.contains('@'))
        || !is_switch && name.split('_').any(is_word_for_secret)
}

/// Whether a word marks a secret if it is part of a variable's name.
pub(crate) fn is_word_for_secret(word: &str) -> bool {
    matches_any_pattern(VARIABLE_WORDS, &word.to_ascii_uppercase())
}

/// Matches a name against patterns that are separated by blanks. One `*` stands for any text.
pub fn matches_any_pattern(patterns: &str, name: &str) -> bool {
    patterns.split_whitespace().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    })
}
