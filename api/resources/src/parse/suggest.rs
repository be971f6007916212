//! Finds "did you mean" suggestions for mistyped words.

use strsim::osa_distance;

/// Limits on word length and number of candidates, which keep hostile manifests cheap.
const MAX_WORD_LEN: usize = 64;
const MAX_CANDIDATES: usize = 1000;

/// Returns the closest of `known`, if it differs only in case or by about one edit per three
/// letters. An edit is a wrong, missing, extra or swapped letter.
pub fn nearest<'k>(word: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let letters = fold(word);
    let length = letters.chars().count();
    if length == 0 || length > MAX_WORD_LEN {
        return None;
    }
    let allowed = (length / 3).clamp(1, 3);
    known
        .into_iter()
        .take(MAX_CANDIDATES)
        .filter(|candidate| candidate.len() <= MAX_WORD_LEN)
        .map(|candidate| (osa_distance(&letters, &fold(candidate)), candidate))
        .filter(|(distance, _)| *distance <= allowed)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Normalizes a word by ignoring case, `-` and `_`.
fn fold(word: &str) -> String {
    word.chars()
        .take(MAX_WORD_LEN + 1)
        .filter(|c| !matches!(c, '-' | '_'))
        .flat_map(char::to_lowercase)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_words_are_found_and_far_ones_are_not() {
        let known = ["PyTorchJob", "TFJob", "MPIJob", "imagePullPolicy", "nprocPerNode"];
        for (word, expected) in [
            ("PytorchJob", Some("PyTorchJob")),
            ("PyTorchJobs", Some("PyTorchJob")),
            ("PyTrochJob", Some("PyTorchJob")),
            ("tfjob", Some("TFJob")),
            ("nproc_per_node", Some("nprocPerNode")),
            ("imagePullPolicies", Some("imagePullPolicy")),
            ("Deployment", None),
            ("", None),
            ("x", None),
        ] {
            assert_eq!(nearest(word, known), expected, "{word}");
        }
        assert_eq!(nearest(&"a".repeat(100_000), known), None);
    }

    #[test]
    fn distances_count_single_mistakes() {
        let d = |a: &str, b: &str| osa_distance(&fold(a), &fold(b));
        assert_eq!(d("abc", "abc"), 0);
        assert_eq!(d("abc", "acb"), 1);
        assert_eq!(d("abc", "ab"), 1);
        assert_eq!(d("abc", "xabc"), 1);
        assert_eq!(d("", "abc"), 3);
        assert_eq!(d("ca", "abc"), 3);
    }
}
