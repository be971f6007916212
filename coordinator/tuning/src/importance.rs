//! Estimates how much each parameter affects the trials' results.

use std::collections::BTreeMap;

/// The maximum number of groups that a parameter's values are binned into.
const MAX_GROUPS: usize = 8;

/// Returns, for each parameter, the fraction of the results' variance that its value explains, from
/// 0 to 1. This is ω² of an analysis of variance over a few groups of values, so parameters that
/// matter only in combination score low.
#[must_use]
pub fn importance(trials: &[(&BTreeMap<String, String>, f64)]) -> BTreeMap<String, f64> {
    let names = trials.iter().flat_map(|(assignments, _)| assignments.keys());
    let names: std::collections::BTreeSet<&String> = names.collect();
    let share = |name: &String| {
        let results = trials
            .iter()
            .filter_map(|(assignments, result)| Some((assignments.get(name)?.as_str(), *result)));
        omega_squared(&groups(results.collect()))
    };
    names.into_iter().map(|name| (name.clone(), share(name))).collect()
}

/// Groups the results by parameter value, or by ranges if there are many distinct numbers.
fn groups(mut results: Vec<(&str, f64)>) -> Vec<Vec<f64>> {
    let mut by_value: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (value, result) in &results {
        by_value.entry(value).or_default().push(*result);
    }
    let number = |value: &str| value.parse::<f64>().unwrap_or(f64::NAN);
    if by_value.len() <= MAX_GROUPS || results.iter().any(|(value, _)| number(value).is_nan()) {
        return by_value.into_values().collect();
    }
    results.sort_by(|(a, _), (b, _)| number(a).total_cmp(&number(b)));
    let count = results.len().isqrt().clamp(2, MAX_GROUPS);
    let size = results.len().div_ceil(count);
    results.chunks(size).map(|group| group.iter().map(|(_, result)| *result).collect()).collect()
}

fn omega_squared(groups: &[Vec<f64>]) -> f64 {
    let count: usize = groups.iter().map(Vec::len).sum();
    if count <= groups.len() || groups.len() < 2 {
        return 0.0;
    }
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    let total_mean = mean(&groups.concat());
    let square = |difference: f64| difference * difference;
    let between: f64 =
        groups.iter().map(|group| group.len() as f64 * square(mean(group) - total_mean)).sum();
    let within: f64 = groups
        .iter()
        .map(|group| group.iter().map(|result| square(result - mean(group))).sum::<f64>())
        .sum();
    let noise = within / (count - groups.len()) as f64;
    let share = (between - (groups.len() - 1) as f64 * noise) / (between + within + noise);
    if share.is_finite() { share.max(0.0) } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_decides_the_result_explains_it() {
        let assignments = |index: u32| {
            let values = [("x", index % 50), ("noise", index * 7919 % 101), ("same", 1)];
            let named = values.map(|(name, value)| (name.to_owned(), value.to_string()));
            named.into_iter().chain([("kind".to_owned(), ["a", "b"][index as usize % 2].into())])
        };
        let samples: Vec<BTreeMap<String, String>> =
            (0..200).map(|index| assignments(index).collect()).collect();
        let result =
            |sample: &BTreeMap<String, String>| sample["x"].parse::<f64>().unwrap().powi(2);
        let trials: Vec<_> = samples.iter().map(|sample| (sample, result(sample))).collect();
        let found = importance(&trials);
        assert!(found["x"] > 0.9, "{found:?}");
        assert!(found["noise"] < 0.1 && found["kind"] < 0.1, "{found:?}");
        assert_eq!(found["same"], 0.0);
        assert!(importance(&[]).is_empty());
        assert_eq!(importance(&trials[..1])["x"], 0.0);
    }
}
