//! Collects what a test's thread would print to stdout.

use std::cell::RefCell;

thread_local! {
    static CAPTURED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the lines that `print` writes.
pub(crate) fn capture(print: impl FnOnce()) -> String {
    CAPTURED.set(Some(String::new()));
    print();
    CAPTURED.take().expect("captures are not nested")
}

/// Adds a line to the capture. Returns `false` if there is none.
pub(super) fn append(line: &str) -> bool {
    CAPTURED.with_borrow_mut(|captured| {
        let Some(text) = captured else { return false };
        text.push_str(line);
        text.push('\n');
        true
    })
}
