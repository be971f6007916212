//! The words that have a meaning in the output of a training.

use super::Axis;

const STEP_NAMES: [&str; 4] = ["global_step", "step", "iteration", "iter"];
const EPOCH_NAME: &str = "epoch";
/// These say on which data a value was measured. Must match `curve-groups.js`.
pub const QUALIFIERS: [&str; 7] =
    ["train", "training", "val", "valid", "validation", "eval", "test"];
/// Words that other logs use as well, such as `error`, `map` and `score`, are left out on purpose.
pub const METRICS: [&str; 22] = [
    "loss",
    "logloss",
    "mlogloss",
    "nll",
    "acc",
    "accuracy",
    "auc",
    "f1",
    "precision",
    "recall",
    "mae",
    "mse",
    "rmse",
    "ppl",
    "perplexity",
    "bleu",
    "wer",
    "iou",
    "miou",
    "dice",
    "psnr",
    "reward",
];
const SPLIT_NAMES: [&str; 4] = ["split", "phase", "mode", "stage"];
const SEVERE_LEVELS: [&str; 5] = ["warn", "warning", "error", "critical", "fatal"];
/// Log levels, values and units, which belong to what is before them.
const NOT_DESCRIBING: [&str; 8] = ["info", "debug", "nan", "inf", "s", "ms", "sec", "seconds"];

#[inline(always)]
fn is_among(words: &[&str], word: &str) -> bool {
    words.iter().any(|known| known.eq_ignore_ascii_case(word))
}

/// Returns what a word counts, after its precedence among such words. The lowest wins.
pub fn position(word: &str) -> Option<(usize, Axis)> {
    match STEP_NAMES.iter().position(|name| name.eq_ignore_ascii_case(word)) {
        Some(index) => Some((index, Axis::Step)),
        None => word.eq_ignore_ascii_case(EPOCH_NAME).then_some((STEP_NAMES.len(), Axis::Epoch)),
    }
}

pub fn is_position(word: &str) -> bool {
    position(word).is_some()
}

pub fn is_qualifier(word: &str) -> bool {
    is_among(&QUALIFIERS, word)
}

pub fn has_qualifier(name: &str) -> bool {
    name.split([' ', '_', '/', '-', '.']).any(is_qualifier)
}

pub fn names_an_evaluation(name: &str) -> bool {
    name.split([' ', '_', '/', '-', '.']).any(|word| evaluation(word).is_some())
}

/// Returns a qualifier in lower case, unless it stands for the training.
pub fn evaluation(word: &str) -> Option<&'static str> {
    let qualifier = QUALIFIERS.into_iter().find(|known| known.eq_ignore_ascii_case(word))?;
    (!qualifier.starts_with("train")).then_some(qualifier)
}

pub fn names_a_split(word: &str) -> bool {
    is_among(&SPLIT_NAMES, word)
}

/// Matches `val_loss`, `train.loss` and `acc5`, but not the file `loss.py`.
pub fn is_metric(word: &str) -> bool {
    let name = word.rsplit_once('.').map_or(word, |(_, last)| last);
    name.split([' ', '_', '/', '-', '@']).any(|part| {
        is_among(&METRICS, part) || is_among(&METRICS, part.trim_end_matches(char::is_numeric))
    })
}

pub fn begins_a_warning(word: &str) -> bool {
    is_among(&SEVERE_LEVELS, word)
        || ["Error", "Exception", "Warning"].iter().any(|end| word.ends_with(end))
}

pub fn may_describe(word: &str) -> bool {
    word.chars().all(char::is_alphabetic) && !is_among(&NOT_DESCRIBING, word)
}
