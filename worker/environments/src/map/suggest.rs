//! "Did you mean" suggestions for misspelled names.

use strsim::osa_distance;

/// Returns the closest candidate that differs from `input` in at most a third of its letters.
pub(crate) fn nearest<'a>(
    input: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let lower = input.to_lowercase();
    candidates
        .into_iter()
        .map(|candidate| (osa_distance(&lower, &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| *distance <= candidate.chars().count().max(3) / 3)
        .min()
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_of_the_keyboard_finds_its_word_and_another_word_does_not() {
        let keys = ["image", "packages", "gpuPackages", "host"];
        for (input, right) in [
            ("package", Some("packages")),
            ("imgae", Some("image")),
            ("Images", Some("image")),
            ("gpupackages", Some("gpuPackages")),
            ("hots", Some("host")),
            ("volumes", None),
        ] {
            assert_eq!(nearest(input, keys), right, "{input}");
        }
    }

    #[test]
    fn distances_count_single_edits() {
        for (a, b, expected) in [("", "abc", 3), ("kitten", "sitting", 3), ("ab", "ba", 1)] {
            assert_eq!(osa_distance(a, b), expected);
            assert_eq!(osa_distance(b, a), expected);
        }
    }
}
