//! Multi-objective search. A trial has one loss per objective, and lower is better.

/// The weight of the sum of all objectives relative to the worst one (augmented Chebyshev
/// scalarisation).
const AUGMENTATION_WEIGHT: f64 = 0.05;

/// Returns whether a trial is at least as good as another in every objective.
pub fn covers(losses: &[f64], other: &[f64]) -> bool {
    losses.iter().zip(other).all(|(loss, other)| loss <= other)
}

/// Combines each trial's losses into one, for a single-objective search (ParEGO, Knowles 2006). The
/// weights change with `turn`, so that the search reaches every part of the Pareto front.
pub fn combine(trials: &[Vec<f64>], turn: u64) -> Vec<f64> {
    let mut worst = vec![0.0_f64; trials.len()];
    let mut sums = vec![0.0; trials.len()];
    for objective in 0..trials.first().map_or(0, Vec::len) {
        let uniform = sobol_burley::sample(turn as u16 as u32, objective as u8 as u32, 0);
        let weight = -libm::log(1.0 - f64::from(uniform));
        let mut sorted: Vec<f64> = trials.iter().map(|losses| losses[objective]).collect();
        sorted.sort_by(f64::total_cmp);
        for (index, losses) in trials.iter().enumerate() {
            // Use ranks, because objectives have different units and outliers.
            let rank = sorted.partition_point(|loss| *loss < losses[objective]);
            let weighted = weight * rank as f64 / trials.len() as f64;
            worst[index] = worst[index].max(weighted);
            sums[index] += weighted;
        }
    }
    worst.iter().zip(sums).map(|(worst, sum)| worst + AUGMENTATION_WEIGHT * sum).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_trial_of_the_front_is_the_best_in_some_turn_and_no_other() {
        let trials = [[0.0, 900.0], [0.8, 800.0], [1.0, 0.0], [0.9, 850.0]].map(Vec::from);
        let best = |turn| {
            let losses = combine(&trials, turn);
            (0..4).min_by(|a, b| losses[*a].total_cmp(&losses[*b]))
        };
        assert_eq!((0..32).filter_map(best).collect::<BTreeSet<_>>(), [0, 1, 2].into());
        assert!(covers(&trials[1], &trials[3]) && !covers(&trials[0], &trials[1]));
    }
}
