//! Estimates how much each parameter affects the trials' results.
//!
//! A search moves all parameters together as it improves, so each one alone seems to explain the
//! results. A model of all parameters tells them apart.

use std::collections::{BTreeMap, BTreeSet};

use crate::gaussian_process::{GaussianProcess, Kernel, Prior, normalize};
use crate::space::Point;

/// The model is fitted to an even sample of at most this many trials, since fitting takes cubic
/// time.
const MAX_TRIALS: usize = 100;
const MIN_TRIALS: usize = 8;
/// A model that predicts less of the variance than this may have found only chance.
const MIN_EXPLAINED: f64 = 0.3;
/// A range of positive numbers whose ends are further apart than this factor may be logarithmic.
const LOGARITHMIC_RATIO: f64 = 20.0;
/// How many values of other trials are substituted into each trial.
const SUBSTITUTIONS_PER_TRIAL: usize = 8;

/// Returns, for each parameter, the share of the variance of the trials' losses that it accounts
/// for, alone or together with others. The shares add up to what the model can predict. Returns
/// nothing if the trials do not tell.
pub fn importance(trials: &[(&BTreeMap<String, String>, f64)]) -> BTreeMap<String, f64> {
    let trials: Vec<_> = trials.iter().step_by(trials.len().div_ceil(MAX_TRIALS).max(1)).collect();
    let names: BTreeSet<&String> =
        trials.iter().flat_map(|(assignments, _)| assignments.keys()).collect();
    if trials.len() < MIN_TRIALS.max(2 * names.len()) {
        return BTreeMap::new();
    }

    let mut points = vec![Point::new(); trials.len()];
    let mut is_choice = Vec::new();
    for name in &names {
        let texts: Vec<&str> = trials
            .iter()
            .map(|(assignments, _)| assignments.get(*name).map_or("", String::as_str))
            .collect();
        let numbers = coordinates(&texts);
        is_choice.push(numbers.is_none());
        let first = |text: &&str| texts.iter().position(|other| other == text).unwrap_or(0) as f64;
        let column = numbers.unwrap_or_else(|| texts.iter().map(first).collect());
        points.iter_mut().zip(column).for_each(|(point, at)| point.push(at));
    }

    let values = normalize(trials.iter().map(|(_, loss)| *loss).collect());
    let kernel = Kernel::fit(is_choice, Prior::Sparse, &points, &values);
    let Some(process) = GaussianProcess::new(kernel, points.clone(), &values) else {
        return BTreeMap::new();
    };

    let explained = 1.0 - process.validation_error();
    let effects: Vec<f64> = (0..names.len()).map(|axis| effect(&process, &points, axis)).collect();
    let total: f64 = effects.iter().sum();
    if !(explained >= MIN_EXPLAINED && total > 0.0) {
        return BTreeMap::new();
    }

    names
        .into_iter()
        .zip(effects)
        .map(|(name, effect)| (name.clone(), explained * effect / total))
        .collect()
}

/// Scales numbers to the range from 0 to 1. Returns `None` if a text is not a number.
fn coordinates(texts: &[&str]) -> Option<Vec<f64>> {
    let number = |text: &&str| text.trim().parse().ok().filter(|value: &f64| value.is_finite());
    let numbers: Vec<f64> = texts.iter().map(number).collect::<Option<_>>()?;
    let mut sorted = numbers.clone();
    sorted.sort_by(f64::total_cmp);
    let low = *sorted.first()?;
    let high = *sorted.last()?;
    // A uniform range has few values in its lowest twentieth.
    let is_logarithmic = low > 0.0 && sorted[sorted.len() / 10] * LOGARITHMIC_RATIO < high;
    let scale = |value: f64| if is_logarithmic { libm::log(value) } else { value };
    let length = (scale(high) - scale(low)).max(f64::MIN_POSITIVE);
    Some(numbers.into_iter().map(|value| (scale(value) - scale(low)) / length).collect())
}

/// Returns how much the predictions change when only one axis takes the values of other trials
/// (Jansen 1999).
fn effect(process: &GaussianProcess, points: &[Point], axis: usize) -> f64 {
    let stride = points.len() / (SUBSTITUTIONS_PER_TRIAL + 1);
    let mut sum = 0.0;
    for (index, point) in points.iter().enumerate() {
        let mean = process.mean(point);
        let mut changed = point.clone();
        for step in 1..=SUBSTITUTIONS_PER_TRIAL {
            changed[axis] = points[(index + step * stride.max(1)) % points.len()][axis];
            let difference = process.mean(&changed) - mean;
            sum += difference * difference;
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Description, Kind, Outcome, Parameter, Search, Trial};

    /// Returns the importances after 30 trials of `tpe`.
    fn after_search(seed: u64, loss: impl Fn(f64, f64, usize) -> f64) -> BTreeMap<String, f64> {
        let number = |name| Parameter::number(name, Kind::Double, "0", "1");
        let parameters =
            vec![number("x"), number("y"), Parameter::choice("unused", &["a", "b", "c"])];
        let description =
            Description { algorithm: "tpe".into(), parameters, ..Description::default() };
        let search = Search::new(&description).unwrap();
        let mut trials: Vec<Trial> = Vec::new();
        for number in 0..30 {
            let assignments = search.suggest(seed, &trials, 1).trials.remove(0).assignments;
            let [x, y] = ["x", "y"].map(|name| assignments[name].parse().unwrap());
            let outcome = Outcome::Succeeded(loss(x, y, number));
            trials.push(Trial {
                name: String::new(),
                assignments,
                labels: BTreeMap::new(),
                outcome,
            });
        }
        let results =
            trials.iter().map(|trial| (&trial.assignments, trial.outcome.value().unwrap()));
        importance(&results.collect::<Vec<_>>())
    }

    #[test]
    fn a_parameter_that_the_program_ignores_gets_nothing() {
        for seed in 0..3 {
            let found = after_search(seed, |x, y, _| 4.0 * (x - 0.3) * (x - 0.3) + 0.3 * y);
            assert!(found["x"] > 0.4 && found["y"] > 0.03 && found["unused"] < 0.02, "{found:?}");
        }
    }

    #[test]
    fn chance_and_too_few_trials_tell_nothing() {
        assert!(after_search(0, |_, _, number| (number * 7919 % 13) as f64).is_empty());
        assert!(after_search(0, |_, _, _| 1.0).is_empty());
        assert!(importance(&[]).is_empty());
    }
}
