//! Samples of a duration, and comparisons between two systems.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::Duration;

/// Durations of the same thing, measured several times.
#[derive(Debug, Clone, Default)]
pub struct Samples {
    seconds: Vec<f64>,
}

/// Returns the number of rounds: `full` in a measurement, and 1 in a test run.
pub fn rounds(full: usize) -> usize {
    if is_measurement() { full } else { 1 }
}

/// Whether cargo asked for a measurement and not for a test.
pub fn is_measurement() -> bool {
    std::env::args().any(|argument| argument == "--bench")
}

/// Whether a part of a benchmark runs: the arguments name it, or name no part at all.
pub fn is_selected(part: &str) -> bool {
    let parts: Vec<String> =
        std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    parts.is_empty() || parts.iter().any(|name| name == part)
}

impl Samples {
    /// Adds a sample.
    pub fn add(&mut self, duration: Duration) {
        self.seconds.push(duration.as_secs_f64());
    }

    /// Adds a sample multiplied by `times`, for durations that are too short to print.
    pub fn add_scaled(&mut self, duration: Duration, times: u32) {
        self.seconds.push(duration.as_secs_f64() * f64::from(times));
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.seconds.is_empty()
    }

    /// Returns a quantile in seconds, from 0 for the minimum to 1 for the maximum.
    ///
    /// # Panics
    /// If there are no samples.
    pub fn quantile(&self, share: f64) -> f64 {
        let mut sorted = self.seconds.clone();
        sorted.sort_by(f64::total_cmp);
        assert!(!sorted.is_empty(), "nothing was measured");
        let last = sorted.len() - 1;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "the index of a sample, of which there are few"
        )]
        let index = (last as f64 * share.clamp(0.0, 1.0)).round() as usize;
        sorted[index]
    }

    /// The sum in seconds.
    pub fn total(&self) -> f64 {
        self.seconds.iter().sum()
    }

    /// The median in seconds.
    pub fn median(&self) -> f64 {
        self.quantile(0.5)
    }
}

impl std::fmt::Display for Samples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [least, median, greatest] = [0.0, 0.5, 1.0].map(|share| self.quantile(share));
        write!(f, "{median:.3} s ({least:.3} to {greatest:.3}, n = {})", self.seconds.len())
    }
}

/// Passes Muster's median to `cargo xtask compare`, if that runs the benchmark.
///
/// # Panics
/// If its file cannot be written.
pub fn record(what: &str, ours: &Samples) {
    let Some(path) = std::env::var_os("MUSTER_BENCH_RESULTS") else { return };
    let mut file = OpenOptions::new().append(true).open(path).expect("xtask has created it");
    writeln!(file, "{}\t{what}", ours.median()).expect("room for a line");
}

/// Prints a row of the report. The ratio is the peer's median divided by Muster's, so above 1
/// Muster is faster.
pub fn compare(what: &str, ours: &Samples, peer: &str, theirs: &Samples) {
    record(what, ours);
    print!("| {what} | {ours} | ");
    if theirs.is_empty() {
        println!("{peer}: not measured | |");
    } else {
        println!("{peer}: {theirs} | {:.2} |", theirs.median() / ours.median());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_does_not_mind_an_outlier() {
        let mut samples = Samples::default();
        for millis in [30, 10, 5_000, 20, 25] {
            samples.add(Duration::from_millis(millis));
        }
        assert!((samples.median() - 0.025).abs() < 1e-9);
        assert!((samples.quantile(0.0) - 0.010).abs() < 1e-9);
        assert!((samples.quantile(1.0) - 5.0).abs() < 1e-9);
    }
}
