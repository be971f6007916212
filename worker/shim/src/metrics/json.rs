//! Lines of JSON as Python's `json` module writes them.

use serde_json::{Map, Value};

/// The numbers that Python writes although JSON has none of them.
const NON_FINITE: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Parses an object. Numbers that are not finite become strings.
pub(super) fn object(line: &[u8]) -> Option<Map<String, Value>> {
    let mut rest = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
    let mut quoted = Vec::with_capacity(line.len());
    let mut in_string = false;
    while let Some(&byte) = rest.first() {
        let word = NON_FINITE.into_iter().find(|word| !in_string && rest.starts_with(word));
        let is_escape = in_string && byte == b'\\';
        let length = word.map_or(1 + usize::from(is_escape), <[u8]>::len);
        let (token, after) = rest.split_at_checked(length)?;
        let quote = word.map(|_| b'"');
        quoted.extend(quote.iter().chain(token).chain(&quote));
        in_string ^= byte == b'"';
        rest = after;
    }
    serde_json::from_slice(&quoted).ok()
}
