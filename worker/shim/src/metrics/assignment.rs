//! Finds `name=number` in a line. The names are known, so they may contain any character.

use super::Origin;
use super::text::Sample;

/// What the libraries print before the number of a scalar.
const WRAPPERS: [&str; 7] =
    ["tensor(", "tf.Tensor(", "Array(", "array(", "np.float16(", "np.float32(", "np.float64("];
/// A diverged loss must not be mistaken for a missing value.
const NON_FINITE: [&str; 3] = ["nan", "infinity", "inf"];

/// Returns the values of the wanted names, in the order of the line.
pub(super) fn find(line: &str, wanted: &[String]) -> Vec<Sample> {
    let sample = |(at, _): (usize, &str)| {
        let before = line[..at].trim_end();
        let matching = wanted.iter().filter_map(|name| Some((name, origin(before, name)?)));
        // `val/loss` is not `loss` if it is a metric of its own.
        let (name, origin) = matching.max_by_key(|(name, _)| name.len())?;
        Some(Sample { name: name.clone(), value: number(line[at + 1..].trim_start())?, origin })
    };
    line.match_indices('=').filter_map(sample).collect()
}

/// Returns how `text` ends in the name, if it does.
fn origin(text: &str, name: &str) -> Option<Origin> {
    match text.strip_suffix(name)?.chars().next_back() {
        // As in Katib, `val/loss` counts as `loss`.
        Some('/' | '.') => Some(Origin::Suffix),
        Some(other) if is_in_word(other) || other == '-' => None,
        _ => Some(Origin::Exact),
    }
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the number at the start of `text`, without separators of thousands.
fn number(text: &str) -> Option<String> {
    split_number(text).map(|(number, _)| number.replace(',', ""))
}

/// Returns the number at the start of `text` as it is written, and what follows it.
pub(crate) fn split_number(text: &str) -> Option<(&str, &str)> {
    let text =
        if let Some(first) = text.as_bytes().first().filter(|first| first.is_ascii_alphabetic()) {
            let mut wrappers = WRAPPERS.iter().filter(|wrapper| wrapper.as_bytes()[0] == *first);
            wrappers.find_map(|wrapper| text.strip_prefix(*wrapper)).unwrap_or(text)
        } else {
            text
        };
    let bytes = text.as_bytes();
    let start = usize::from(matches!(bytes, [b'+' | b'-', ..]));
    if !matches!(bytes.get(start)?, b'0'..=b'9' | b'.') {
        let word = NON_FINITE.iter().find(|word| {
            let found = bytes.get(start..start + word.len());
            found.is_some_and(|found| found.eq_ignore_ascii_case(word.as_bytes()))
        })?;
        let end = start + word.len();
        return (!text[end..].starts_with(is_in_word)).then(|| text.split_at(end));
    }

    let digits = |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
    let mut end = start + digits(start);
    let may_be_grouped = (1..=3).contains(&(end - start)) && bytes[start] != b'0';
    while end > start && bytes.get(end) == Some(&b',') && digits(end + 1) > 0 {
        // This may be a decimal comma, and no value is better than a wrong one.
        if !may_be_grouped || digits(end + 1) != 3 {
            return None;
        }
        end += 4;
    }

    if bytes.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1);
    }
    if !bytes[start..end].iter().any(u8::is_ascii_digit) {
        return None;
    }

    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let exponent = end + 1 + usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        if digits(exponent) > 0 {
            end = exponent + digits(exponent);
        }
    }

    Some(text.split_at(end))
}
