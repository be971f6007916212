//! The values by which a list of runs is compared and sorted.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use muster_model::run_summary::RunSummary;

use crate::listing::Run;
use crate::parameters;
use crate::settings::{covers, is_same_name, setting_text, without_file_value};

/// No run has a value of this name.
#[derive(Debug, thiserror::Error)]
#[error("no run has a metric, a setting or an option {0}")]
pub struct UnknownColumn(String);

/// Returns the names of the runs' settings, beginning with `sorted` and then those with the most
/// distinct values. Only `with_covered` adds the keys of files that the programs have also parsed.
pub fn settings<'r>(runs: &[&'r Run], sorted: &str, with_covered: bool) -> Vec<&'r str> {
    let mut values: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (name, value) in runs.iter().flat_map(|run| &run.record.settings) {
        values.entry(name).or_default().insert(value.to_string());
    }
    let mut settings: Vec<&str> = values.keys().copied().collect();
    settings.retain(|name| with_covered || *name == sorted || !is_covered(name, runs));
    // The folder of a run's outputs differs in each run, but says little.
    let is_path = |name: &str| values[name].iter().any(|value| value.contains('/'));
    settings.sort_by_key(|it| {
        Reverse((*it == sorted || key_of(it) == sorted, !is_path(it), values[it].len()))
    });
    settings
}

/// Sorts by numbers where both values are some, and by text otherwise. Runs without a value, or
/// with `nan`, come last in either direction.
pub fn sort_by(runs: &mut Vec<Run>, column: &str) -> Result<(), UnknownColumn> {
    let (name, is_descending) = column.strip_prefix('-').map_or((column, false), |it| (it, true));
    let mut keyed: Vec<_> = runs.drain(..).map(|run| (sort_key(&run, name), run)).collect();
    if !keyed.is_empty() && keyed.iter().all(|(key, _)| key.is_none()) {
        return Err(UnknownColumn(name.to_owned()));
    }
    keyed.sort_by(|(left, _), (right, _)| match (left, right) {
        (Some(left), Some(right)) => {
            let order = left.0.total_cmp(&right.0).then_with(|| left.1.cmp(&right.1));
            if is_descending { order.reverse() } else { order }
        }
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => Ordering::Equal,
    });
    runs.extend(keyed.into_iter().map(|(_, run)| run));
    Ok(())
}

fn sort_key(run: &Run, name: &str) -> Option<(f64, String)> {
    let record = &run.record;
    let settings = record.settings.iter().filter(|(_, value)| !value.is_null());
    let text = if let Some(metric) = record.metrics.get(name) {
        metric.0.to_string()
    } else if let Some((_, value)) = settings.clone().find(|(it, _)| is_same_name(it, name)) {
        setting_text(value, false)
    } else if let Some((_, value)) = settings.clone().find(|(it, _)| key_of(it) == name) {
        setting_text(value, false)
    } else if let Some(value) = options(record).remove(name) {
        value
    } else if name == "duration" {
        run.duration()?.as_millis().to_string()
    } else {
        return None;
    };
    let number = without_file_value(&text).parse().unwrap_or(f64::INFINITY);
    (!number.is_nan()).then_some((number, text))
}

/// Returns the options of a run's command.
pub fn options(run: &RunSummary) -> BTreeMap<&str, String> {
    let words: Vec<&str> = run.command.iter().map(String::as_str).collect();
    parameters::of_command(&words).into_iter().collect()
}

/// Returns the name of a setting without its file.
pub fn key_of(setting: &str) -> &str {
    setting.split_once(':').map_or(setting, |(_, key)| key)
}

/// Whether each run with this setting of a file has also parsed it, which gives a better column.
fn is_covered(name: &str, runs: &[&Run]) -> bool {
    let all = runs.iter().map(|run| &run.record.settings);
    all.filter(|it| it.contains_key(name)).all(|it| it.keys().any(|parsed| covers(parsed, name)))
}

#[cfg(test)]
mod tests {
    use muster_model::run_summary::LastValue;
    use serde_json::{Value, json};

    use super::*;

    fn run(name: &str, rate: f64, loss: Option<f64>) -> Run {
        let record = RunSummary {
            name: name.into(),
            settings: [("params.json:lr".into(), json!(rate))].into(),
            metrics: loss.map(|loss| ("loss".into(), LastValue(loss))).into_iter().collect(),
            ..RunSummary::default()
        };
        Run { record, job: None, log: None, label: None }
    }

    fn names(runs: &[Run]) -> Vec<&str> {
        runs.iter().map(|run| run.record.name.as_str()).collect()
    }

    #[test]
    fn runs_are_sorted_as_numbers_and_those_without_a_value_come_last() {
        let mut runs = vec![
            run("a", 0.1, Some(f64::NAN)),
            run("b", 1e-5, Some(9.0)),
            run("c", 2.0, Some(10.0)),
        ];
        for (column, expected) in [("lr", ["b", "a", "c"]), ("-loss", ["c", "b", "a"])] {
            sort_by(&mut runs, column).unwrap();
            assert_eq!(names(&runs), expected);
        }
        runs[0].record.settings.insert("params.json:lr".into(), Value::Null);
        sort_by(&mut runs, "-lr").unwrap();
        assert_eq!(names(&runs), ["a", "b", "c"]);
        assert!(sort_by(&mut runs, "typo").is_err());
    }
}
