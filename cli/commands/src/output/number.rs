//! Formats the values of metrics.

/// Formats a number with at most six significant digits.
pub(crate) fn rounded(value: f64) -> String {
    let rounded: f64 = format!("{value:.5e}").parse().unwrap_or(value);
    format!("{rounded:?}").trim_end_matches(".0").to_owned()
}
