//! Prepares users' texts for display.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

/// Longer messages and values are truncated.
const MAX_TEXT_CHARS: usize = 1000;

/// Shortens a text to the length that lists and comparisons show.
pub fn truncate_text(text: &str) -> String {
    match text.char_indices().nth(MAX_TEXT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Stands for a value that may be secret. Its tag differs if the value does, and has a random key,
/// so that a shared comparison does not help to guess the value.
pub fn hidden(value: &str) -> String {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    format!("(hidden:{:08x})", KEY.hash_one(value) >> 32)
}
