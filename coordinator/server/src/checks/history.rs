//! What bandwidth nodes have reached before.

use muster_model::all_reduce::Measurement;

/// So many measurements of a node are needed,
const FEWEST: usize = 3;
/// and so many of its newest count.
const MOST: usize = 5;

/// The bandwidth to expect of an all-reduce of the same size as `now`, from each node's measurements, newest first. A ring is
/// as fast as its slowest node, so nothing is expected unless all are known.
pub(super) fn usual<'a>(
    nodes: impl Iterator<Item = &'a [Measurement]>,
    now: Measurement,
) -> Option<u64> {
    let median = |all: &[Measurement]| {
        let alike = all.iter().filter(|one| (one.nodes, one.gpus) == (now.nodes, now.gpus));
        let mut speeds: Vec<u64> = alike.take(MOST).map(|one| one.bandwidth).collect();
        speeds.sort_unstable();
        (speeds.len() >= FEWEST).then(|| speeds[(speeds.len() - 1) / 2])
    };
    nodes.map(median).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_nodes_recent_median_at_the_same_size_is_expected() {
        let at = |bandwidth| Measurement { nodes: 2, gpus: 16, bandwidth };
        let (fast, slow) = ([90, 1, 95].map(at), [40, 900, 50, 45, 55, 1, 1, 1].map(at));
        assert_eq!(usual([&fast[..], &slow].into_iter(), at(0)), Some(50));
        assert_eq!(usual([&fast[..2], &slow].into_iter(), at(0)), None);
        assert_eq!(usual([&fast[..]].into_iter(), Measurement { gpus: 0, ..at(0) }), None);
    }
}
