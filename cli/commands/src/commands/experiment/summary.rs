//! Summarizes an experiment in a terminal.

use std::collections::BTreeMap;

use super::queued::QueuedTrials;
use super::results::Results;
use crate::output::{TextTable, line, print_rows, printable};

/// How many trials a list shows.
const MAX_TRIALS_SHOWN: usize = 10;
/// The maximum width of a sparkline, in characters.
const SPARKLINE_WIDTH: usize = 60;
const BAR_LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Prints the progress of the best result, the best trials, and the importance of each parameter.
pub(crate) fn show(results: &Results, queued: &QueuedTrials) {
    let mut states: BTreeMap<&str, usize> = BTreeMap::new();
    for trial in &results.trials {
        let state =
            if queued.names.contains(&trial.name) { "Queued" } else { trial.state.as_str() };
        *states.entry(state).or_default() += 1;
    }
    let states: Vec<String> =
        states.iter().map(|(state, count)| format!("{count} {state}")).collect();
    line(format!(
        "\nTrials:      {}",
        if states.is_empty() { "none".into() } else { states.join(", ") }
    ));
    let discarded = results.discarded();
    for trial in discarded.iter().take(MAX_TRIALS_SHOWN) {
        line(format!("  {}", printable(trial)));
    }
    if discarded.len() > MAX_TRIALS_SHOWN {
        line(format!("  and {} more without a result", discarded.len() - MAX_TRIALS_SHOWN));
    }

    let best = results.best_so_far();
    let (Some((_, first)), Some((_, last))) = (best.first(), best.last()) else { return };
    line(format!("\nBest {} so far, trial by trial: from {first} to {last}", results.metric));
    line(format!("  {}", sparkline(&best.iter().map(|(_, value)| *value).collect::<Vec<_>>())));
    print_best_trials(results);
    let importance = results.importance();
    if importance.is_empty() {
        return line("\nThe trials do not show yet which parameters matter.");
    }
    line("\nParameters, by the share of the differences that each accounts for:");
    let rows = importance.into_iter().map(|(name, share)| {
        let share = (share * 100.0).round();
        vec![format!("  {name}"), format!("{share} %"), "■".repeat((share / 5.0) as usize)]
    });
    print_rows(&TextTable { header: vec!["  PARAMETER", "EXPLAINS", ""], rows: rows.collect() });
}

fn print_best_trials(results: &Results) {
    let mut trials: Vec<_> = results.measured().collect();
    trials.sort_by(|a, b| {
        let order = a.result.total_cmp(&b.result);
        if results.maximizes { order.reverse() } else { order }
    });
    line("\nBest trials:");
    let rows = trials.iter().take(MAX_TRIALS_SHOWN).map(|measured| {
        let values = measured.trial.values.iter().map(|(name, value)| format!("{name}={value}"));
        let values = values.collect::<Vec<_>>().join(" ");
        vec![format!("  {}", measured.trial.name), measured.result.to_string(), values]
    });
    print_rows(&TextTable {
        header: vec!["  TRIAL", "OBJECTIVE", "PARAMETERS"],
        rows: rows.collect(),
    });
}

/// Draws values as a line of bars, scaled between the smallest and the largest.
pub(crate) fn sparkline(values: &[f64]) -> String {
    let min = values.iter().copied().fold(f64::INFINITY, f64::min);
    let max = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let height = |value: f64| {
        let part = (value - min) / (max - min);
        let level = if part.is_finite() { (part * 7.0).round() as usize } else { 0 };
        BAR_LEVELS[level.min(7)]
    };
    let width = values.len().min(SPARKLINE_WIDTH);
    (0..width).map(|column| height(values[column * values.len() / width])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plot_is_as_wide_as_it_may_be_and_falls_with_the_values() {
        assert_eq!(sparkline(&[7.0, 3.5, 0.0]), "█▅▁");
        assert_eq!(sparkline(&[1.0, 1.0]), "▁▁");
        let long: Vec<f64> = (0..1000).map(f64::from).collect();
        assert_eq!(sparkline(&long).chars().count(), SPARKLINE_WIDTH);
    }
}
