//! Finds the node or link that makes an all-reduce fail.
//!
//! Each pair of ring neighbours is tested. A node that fails with both of its neighbours is blamed
//! if it also fails with a node that has passed. A fault common to all nodes blames none of them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use muster_model::NodeId;

use super::Outcome;

type Pair = [NodeId; 2];

/// The results for one ring.
#[derive(Debug)]
pub(crate) struct Findings {
    /// The outcome of the all-reduce over all nodes.
    pub(crate) full_ring: Outcome,
    /// The faulty nodes, each with the error that shows it.
    pub(crate) nodes: BTreeMap<NodeId, String>,
    /// The failing pairs that contain no faulty node.
    pub(crate) links: BTreeMap<Pair, String>,
}

/// Tests pairs of `ring` if `full_ring`, the outcome for all of its nodes, is a failure.
pub(super) async fn search<F: Future<Output = Outcome>>(
    ring: &[NodeId],
    full_ring: Outcome,
    all_reduce: impl Fn(Vec<NodeId>) -> F,
) -> Findings {
    let mut findings = Findings { full_ring, nodes: BTreeMap::new(), links: BTreeMap::new() };
    if !matches!(findings.full_ring, Outcome::Failed(_)) || ring.len() < 3 {
        return findings;
    }

    let neighbours = (0..ring.len()).map(|at| [ring[at], ring[(at + 1) % ring.len()]]).collect();
    let mut good = BTreeSet::new();
    for (pair, outcome) in test_pairs(neighbours, &all_reduce).await {
        match outcome {
            Outcome::Passed { .. } => good.extend(pair),
            Outcome::Failed(reason) => drop(findings.links.insert(pair, reason)),
            Outcome::Unknown(_) => {}
        }
    }

    let suspects = ring
        .iter()
        .filter(|node| findings.links.keys().filter(|pair| pair.contains(node)).count() == 2);
    let retests =
        suspects.zip(good.iter().cycle()).map(|(suspect, good)| [*suspect, *good]).collect();
    for ([suspect, _], outcome) in test_pairs(retests, &all_reduce).await {
        if let Outcome::Failed(reason) = outcome {
            findings.nodes.insert(suspect, reason);
            findings.links.retain(|pair, _| !pair.contains(&suspect));
        }
    }

    findings
}

/// Tests pairs in rounds. Pairs that share no node run concurrently.
async fn test_pairs<F: Future<Output = Outcome>>(
    mut pairs: Vec<Pair>,
    all_reduce: &impl Fn(Vec<NodeId>) -> F,
) -> Vec<(Pair, Outcome)> {
    let mut outcomes = Vec::new();
    while !pairs.is_empty() {
        let mut busy = BTreeSet::new();
        let mut round = Vec::new();
        let mut running = Vec::new();
        for pair in std::mem::take(&mut pairs) {
            if pair.iter().any(|node| busy.contains(node)) {
                pairs.push(pair);
            } else {
                busy.extend(pair);
                round.push(pair);
                running.push(all_reduce(pair.to_vec()));
            }
        }
        outcomes.extend(round.into_iter().zip(join_all(running).await));
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn search_ring(size: u32, fails: impl Fn(&[NodeId]) -> bool) -> Findings {
        let all_reduce = |ring: Vec<NodeId>| {
            let passed = Outcome::Passed { bandwidth: 1, gpus: 0 };
            std::future::ready(if fails(&ring) { Outcome::Failed(String::new()) } else { passed })
        };
        let ring: Vec<NodeId> = (0..size).map(NodeId).collect();
        search(&ring, all_reduce(ring.clone()).into_inner(), all_reduce).now_or_never().unwrap()
    }

    #[test]
    fn exactly_the_bad_nodes_are_blamed_if_two_neighbours_are_good_and_none_otherwise() {
        for (size, bits) in (3..9).flat_map(|size| (0..1_u32 << size).map(move |bits| (size, bits)))
        {
            let is_bad = |node: u32| bits >> (node % size) & 1 == 1;
            let is_decidable = (0..size).any(|node| !is_bad(node) && !is_bad(node + 1));
            let blamed = search_ring(size, |ring| ring.iter().any(|node| is_bad(node.0))).nodes;
            let bad = (0..size).filter(|node| is_decidable && is_bad(*node));
            assert!(blamed.keys().map(|node| node.0).eq(bad), "{bits:b} of {size}: {blamed:?}");
        }
    }

    #[test]
    fn a_bad_link_blames_no_node() {
        let link = [NodeId(2), NodeId(3)];
        let findings = search_ring(5, |ring| link.iter().all(|node| ring.contains(node)));
        assert!(findings.nodes.is_empty() && findings.links.keys().eq([&link]), "{findings:?}");
    }
}
