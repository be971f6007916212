//! Translates Katib's metric filters, which are RE2 expressions. RE2 treats some characters as
//! literals that Rust's `regex` requires to be escaped.

/// Converts an RE2 expression for Rust's `regex`: escapes braces that are not repetitions, and `[`
/// inside a class.
pub fn filter(re2: &str) -> String {
    let mut output = String::new();
    let mut in_class = false;
    let mut rest = re2;
    while let Some(next) = rest.chars().next() {
        let mut token_len = next.len_utf8();
        match next {
            '\\' => token_len += rest[1..].chars().next().map_or(0, char::len_utf8),
            '[' if in_class && !rest.starts_with("[:") => output.push('\\'),
            '[' if !in_class => {
                in_class = true;
                // The first character of a class is a literal, even if it is `]`.
                token_len += usize::from(rest[token_len..].starts_with('^'));
                token_len += usize::from(rest[token_len..].starts_with(']'));
            }
            // Skip to the end of a class name such as [:alpha:].
            '[' => token_len = rest.find(":]").map_or(token_len, |end| end + 2),
            ']' => in_class = false,
            '{' if !in_class && (output.is_empty() || !is_repetition(rest)) => output.push('\\'),
            _ => {}
        }
        output.push_str(&rest[..token_len]);
        rest = &rest[token_len..];
    }
    output
}

/// Whether a text begins with `{2}`, `{2,}` or `{2,3}`.
fn is_repetition(text: &str) -> bool {
    let inner = text[1..].split_once('}').map(|(inner, _)| inner);
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    inner.is_some_and(|inner| match inner.split_once(',') {
        None => is_number(inner),
        Some((least, most)) => is_number(least) && (most.is_empty() || is_number(most)),
    })
}
