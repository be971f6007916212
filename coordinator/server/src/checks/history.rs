//! The expected bandwidth of nodes, derived from past measurements.

use muster_model::all_reduce::Measurement;

/// The minimum number of comparable measurements per node.
const MIN_SAMPLES: usize = 3;
/// The maximum number of recent measurements per node that are used.
const MAX_SAMPLES: usize = 5;

/// Returns the bandwidth to expect of an all-reduce of the same size as `current`, given each
/// node's measurements, newest first. A ring is as fast as its slowest node, so the result is
/// `None` unless every node has enough history.
pub(super) fn expected_bandwidth<'a>(
    nodes: impl Iterator<Item = &'a [Measurement]>,
    current: Measurement,
) -> Option<u64> {
    let median = |history: &[Measurement]| {
        let comparable = history
            .iter()
            .filter(|sample| (sample.nodes, sample.gpus) == (current.nodes, current.gpus));
        let mut speeds: Vec<u64> =
            comparable.take(MAX_SAMPLES).map(|sample| sample.bandwidth).collect();
        speeds.sort_unstable();
        (speeds.len() >= MIN_SAMPLES).then(|| speeds[(speeds.len() - 1) / 2])
    };
    nodes.map(median).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_nodes_recent_median_at_the_same_size_is_expected() {
        let at = |bandwidth| Measurement { nodes: 2, gpus: 16, bandwidth };
        let fast = [90, 1, 95].map(at);
        let slow = [40, 900, 50, 45, 55, 1, 1, 1].map(at);
        assert_eq!(expected_bandwidth([&fast[..], &slow].into_iter(), at(0)), Some(50));
        assert_eq!(expected_bandwidth([&fast[..2], &slow].into_iter(), at(0)), None);
        assert_eq!(
            expected_bandwidth([&fast[..]].into_iter(), Measurement { gpus: 0, ..at(0) }),
            None
        );
    }
}
