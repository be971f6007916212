//! Recognizes the warnings and errors of libraries, and printed models. Their numbers are no
//! measurements.

use crate::metrics::without_colours;

/// The levels of glog and its imitations above INFO, at which scripts log real values.
const SEVERE_LEVELS: [char; 3] = ['W', 'E', 'F'];
/// A prefix with a date, a time, a level and a place has this many words.
const MAX_PREFIX_WORDS: usize = 4;
/// The levels as Transformers writes them.
const SEVERE_PREFIXES: [&str; 2] = ["[WARNING|", "[ERROR|"];
const PACKAGE_FOLDERS: [&str; 2] = ["/site-packages/", "/dist-packages/"];
/// A traceback indents source code by four spaces, of which one may go with the label of a rank.
const SOURCE_INDENT: &str = "   ";
/// The first line of each kind has a colon, a quote, a bar, a bracket, or the C of NCCL.
const MARKS: &[u8] = b":\"|(C";

/// What the previous line was, because Python quotes source code on the lines that follow.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Diagnostics {
    #[default]
    Outside,
    AfterWarning,
    InTraceback,
}

impl Diagnostics {
    /// Reads the next line of output, and returns whether it is part of a warning or an error.
    pub(super) fn includes(&mut self, line: &[u8]) -> bool {
        if matches!(self, Self::Outside) && !MARKS.iter().any(|mark| line.contains(mark)) {
            return false;
        }

        let line = without_colours(line);
        let Ok(line) = std::str::from_utf8(&line) else { return false };
        let line = without_ranks(line);
        let is_indented = line.starts_with(' ');

        let previous = std::mem::take(self);
        if is_indented && line.trim_start().starts_with("File \"") {
            *self = Self::InTraceback;
            return true;
        }
        if is_python_warning(line) {
            *self = Self::AfterWarning;
            return true;
        }
        match previous {
            Self::InTraceback if line.starts_with(SOURCE_INDENT) => {
                *self = Self::InTraceback;
                true
            }
            Self::InTraceback if is_exception(line) => true,
            Self::AfterWarning if is_indented => true,
            _ => is_library_message(line) || is_layer(line),
        }
    }
}

/// Removes labels such as `[rank0]:`, which torch and torchrun put before a line.
fn without_ranks(mut line: &str) -> &str {
    while let Some(labelled) = line.strip_prefix('[')
        && let Some((label, rest)) = labelled.split_once("]:")
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric())
    {
        line = rest.strip_prefix(' ').unwrap_or(rest);
    }
    line
}

/// Matches `train.py:12: UserWarning: text`.
fn is_python_warning(line: &str) -> bool {
    let Some((before, _)) = line.split_once("Warning: ") else { return false };
    let Some((place, category)) = before.rsplit_once(": ") else { return false };
    ends_in_line_number(place) && !category.contains(' ')
}

/// Matches `/lib/site-packages/loop.py:12: text`, a warning from which the category was removed.
fn begins_with_place_in_package(line: &str) -> bool {
    line.starts_with('/')
        && line.split_once(": ").is_some_and(|(place, _)| {
            ends_in_line_number(place)
                && PACKAGE_FOLDERS.iter().any(|folder| place.contains(*folder))
        })
}

fn is_exception(line: &str) -> bool {
    let Some((name, _)) = line.split_once(": ") else { return false };
    !name.contains(' ') && (name.ends_with("Error") || name.ends_with("Exception"))
}

fn is_library_message(line: &str) -> bool {
    if line.contains(" NCCL INFO ") || line.contains(" NCCL WARN ") {
        return true;
    }
    if SEVERE_PREFIXES.iter().any(|prefix| line.starts_with(*prefix))
        || begins_with_place_in_package(line)
    {
        return true;
    }
    let words = line.split_ascii_whitespace().take(MAX_PREFIX_WORDS);
    words.clone().zip(words.skip(1)).any(|(level, next)| is_severe_prefix(level, next))
}

/// Matches how torch prints a layer, as in `  (fc): Linear(in_features=50, out_features=10)`.
fn is_layer(line: &str) -> bool {
    let named = line.strip_prefix("  ").and_then(|line| line.trim_start().strip_prefix('('));
    let class = named.and_then(|line| line.split_once("): ")?.1.split_once('('));
    // Repeated layers are printed as `4 x Block(`.
    let class = class.and_then(|(class, _)| class.rsplit(" x ").next());
    class.is_some_and(|it| it.starts_with(char::is_uppercase) && !it.contains([' ', '=', ':']))
        || line.contains("Linear(in_features=")
}

/// Matches `W1230 02:00:00.123` and `W socket.cpp:464]`, with or without an opening bracket. Before
/// October, torch writes the month with one digit.
fn is_severe_prefix(level: &str, next: &str) -> bool {
    let Some(date) = level.trim_start_matches('[').strip_prefix(SEVERE_LEVELS) else {
        return false;
    };
    if date.is_empty() {
        return next.strip_suffix(']').is_some_and(ends_in_line_number);
    }
    let is_time = matches!(next.as_bytes(), [b'0'..=b'9', _, b':', _, _, b':', ..]);
    matches!(date.len(), 3 | 4 | 8) && is_digits(date) && is_time
}

fn ends_in_line_number(place: &str) -> bool {
    place.rsplit_once(':').is_some_and(|(_, number)| is_digits(number))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines that are searched for values.
    fn remaining(output: &str) -> Vec<&str> {
        let mut diagnostics = Diagnostics::default();
        output.lines().filter(|line| !diagnostics.includes(line.as_bytes())).collect()
    }

    #[test]
    fn warnings_and_errors_of_libraries_are_left_out() {
        for line in [
            "[W1230 02:00:00.123456789 socket.cpp:200] [c10d] No hostname. err=-3",
            "[rank1]:[E1230 02:00:00.1 ProcessGroupNCCL.cpp:616] WorkNCCL(SeqNum=7)",
            "[W102 02:00:00.123456789 socket.cpp:200] [c10d] No hostname. err=-3",
            "[W socket.cpp:464] [c10d] err=-3",
            "Linear(in_features=50, out_features=10, bias=True)",
            "    (0-3): 4 x Dropout(p=0.1, inplace=False)",
            "W1230 02:00:00.123000 77 torch/distributed/run.py:793] nproc=2",
            "\x1b[31mF20261230 02:00:00.123456 77 main.cc:9] code=3",
            "2026-12-30 02:00:00.123456: W tensorflow/core/allocator.cc:83] freed_by_count=0",
            "node-1:77:78 [0] NCCL INFO NCCL_IB_TIMEOUT=22",
            "node-1:77:78 [0] net_ib.cc:100 NCCL WARN status=12",
            "[WARNING|trainer.py:12] 2026-12-30 02:00:00,123 >> max_length=20",
            "/lib/loader.py:626: UserWarning: try num_workers=2",
            "/lib/site-packages/lightning/pytorch/loop.py:217: Trainer(log_every_n_steps=50)",
            "/usr/lib/python3/dist-packages/loader.py:9: try num_workers=2",
        ] {
            assert!(remaining(line).is_empty(), "{line}");
        }
    }

    #[test]
    fn values_that_a_script_logs_remain() {
        for line in [
            "I1230 02:00:00.123456 77 train.py:12] step=1 loss=0.5",
            "I1230 02:00:00.123456 77 solver.cpp:228] Iteration 100, loss = 0.3",
            "/home/me/lightning/train.py:12: loss=0.5",
            "INFO /lib/site-packages/trainer/loop.py:12: loss=0.5",
            "INFO:root:loss=0.5",
            "WARNING:root:loss=0.5",
            "[rank0]: 2026-12-30 02:00:00,123 - INFO - err=0.03",
            "E0001 loss=0.5",
            "[E 3] loss=0.5",
            "  (val): loss=0.5 (best)",
            "  (val): Loss 0.5 (0.6)",
            "  (val): loss(mean)=0.5",
            "Result(loss=0.5)",
            "ValidationError: mae=0.3",
            "  eval_loss = 2.15",
        ] {
            assert_eq!(remaining(line), [line]);
        }
    }

    #[test]
    fn source_code_that_python_quotes_is_left_out() {
        let output = r#"train.py:3: FutureWarning: this will change
  warnings.warn(text, stacklevel=2)
  eval_loss = 2.15
[rank0]:   File "train.py", line 9, in <module>
[rank0]:     fit(model,
[rank0]:         epochs=3)
[rank0]: torch.OutOfMemoryError: size=4
  loss=0.5"#;
        assert_eq!(remaining(output), ["  eval_loss = 2.15", "  loss=0.5"]);
    }
}
