//! Searches output for the texts without which no line affects a curve.

use std::sync::LazyLock;

use muster_model::curves::vocabulary::METRICS;

/// These begin diagnostics whose later lines may look like values.
const DIAGNOSTICS: [&str; 2] = ["File \"", "Warning: "];
/// These show that a progress bar has moved on, even without values.
const PROGRESS: [&str; 3] = ["%|", "it [", "Epoch "];

/// Whether a keyword may begin with two bytes. One look-up rules out most positions.
static BEGINNINGS: LazyLock<[bool; 1024]> = LazyLock::new(|| {
    let mut beginnings = [false; 1024];
    for keyword in keywords() {
        beginnings[index(keyword[0], keyword[1])] = true;
    }
    beginnings
});

fn keywords() -> impl Iterator<Item = &'static [u8]> {
    METRICS.iter().chain(&DIAGNOSTICS).chain(&PROGRESS).map(|keyword| keyword.as_bytes())
}

/// The low five bits of a letter are the same in both cases.
fn index(first: u8, second: u8) -> usize {
    usize::from(first % 32) * 32 + usize::from(second % 32)
}

pub(super) fn occur_in(mut text: &[u8]) -> bool {
    if text.contains(&b'=') {
        return true;
    }
    let beginnings = &*BEGINNINGS;
    while let [first, rest @ ..] = text
        && let [second, ..] = rest
    {
        if beginnings[index(*first, *second)] && keywords().any(|word| begins_with(text, word)) {
            return true;
        }
        text = rest;
    }
    false
}

fn begins_with(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}
