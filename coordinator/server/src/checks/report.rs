//! The result of a node check, and its description for users.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::NodeId;

use super::search::Findings;
use super::{Check, Outcome};

/// The maximum number of nodes that a sentence lists.
const MAX_LISTED_NODES: usize = 8;

/// The result of a node check.
#[derive(Debug)]
pub(crate) struct Report {
    /// The ring of all nodes without a faulty GPU, followed by the rings of any NCCL groups.
    pub(super) parts: Vec<Part>,
    /// Each reason why GPUs were left out, with the nodes to which it applies.
    pub(super) notes: BTreeMap<String, Vec<NodeId>>,
    pub(super) evidence: Evidence,
}

/// The result for one ring.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) nodes: Vec<NodeId>,
    pub(super) nccl_version: Option<u32>,
    pub(super) findings: Findings,
}

/// Faults that count even if they occur in only one of a check's all-reduces.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The nodes whose GPUs have failed on their own, each with its error.
    pub(super) faulty: BTreeMap<NodeId, String>,
    /// The first report of wrong sums by a ring.
    pub(super) wrong_sums: Option<String>,
}

impl Report {
    pub(crate) fn bad_nodes(&self) -> BTreeSet<NodeId> {
        let blamed = self.parts.iter().flat_map(|part| part.findings.nodes.keys());
        self.evidence.faulty.keys().chain(blamed).copied().collect()
    }

    /// Returns `None` unless everything has passed. The bandwidth is that of the largest group of
    /// several nodes that NCCL has connected, or else that of all nodes.
    pub(crate) fn bandwidth(&self) -> Option<u64> {
        let bandwidth = |part: &Part| match part.findings.full_ring {
            Outcome::Passed { bandwidth, .. } => Some(bandwidth),
            Outcome::Failed(_) | Outcome::Unknown(_) => None,
        };
        let passed = self.evidence.faulty.is_empty()
            && self.parts.iter().all(|part| bandwidth(part).is_some());
        let main = self.parts.get(1).filter(|part| part.nodes.len() > 1).or(self.parts.first());
        if passed { main.and_then(bandwidth) } else { None }
    }

    /// Returns whether an all-reduce did not run, and the others have found nothing.
    pub(super) fn is_worth_retrying(&self) -> bool {
        self.parts.iter().any(|part| matches!(part.findings.full_ring, Outcome::Unknown(_)))
            && self.bad_nodes().is_empty()
            && self.evidence.wrong_sums.is_none()
    }

    /// Describes the findings, one sentence each.
    pub(crate) fn describe(&self, check: &Check) -> Vec<String> {
        let mut sentences = Vec::new();
        for (node, reason) in &self.evidence.faulty {
            sentences.push(format!("node {} fails on its own ({reason})", check.name(*node)));
        }

        let versions: BTreeSet<_> =
            self.parts.iter().filter_map(|part| part.nccl_version).collect();
        for (index, part) in self.parts.iter().enumerate() {
            let subject = if index == 0 && self.evidence.faulty.is_empty() {
                "the all-reduce".to_owned()
            } else {
                format!("the all-reduce of {}", list(check, &part.nodes))
            };
            part.describe(check, &subject, &mut sentences);
        }

        if let Some(reason) = self.evidence.wrong_sums.as_ref()
            && self.bad_nodes().is_empty()
        {
            sentences.push(format!("it is not known which node computes wrong sums ({reason})"));
        }

        if versions.len() > 1 {
            let groups = self.parts.iter().filter_map(|part| {
                let code = part.nccl_version?;
                let major = code / 10_000;
                let minor = code / 100 % 100;
                let patch = code % 100;
                Some(format!("{major}.{minor}.{patch} on {}", list(check, &part.nodes)))
            });
            sentences.push(format!(
                "nodes with different versions of NCCL are checked separately: {}",
                groups.collect::<Vec<_>>().join(" and ")
            ));
        }

        for (note, nodes) in &self.notes {
            sentences.push(format!("{}: {note}", list(check, nodes)));
        }
        sentences
    }
}

impl Part {
    fn describe(&self, check: &Check, subject: &str, sentences: &mut Vec<String>) {
        sentences.push(match &self.findings.full_ring {
            Outcome::Passed { bandwidth, gpus } => {
                let transport = match gpus {
                    0 => "TCP".into(),
                    1 => "NCCL on 1 GPU".into(),
                    _ => format!("NCCL on {gpus} GPUs"),
                };
                let speed = match bandwidth {
                    0 => String::new(),
                    _ => format!(", at {}", format_bandwidth(*bandwidth)),
                };
                format!("{subject} passed over {transport}{speed}")
            }
            Outcome::Failed(reason) => format!("{subject} failed ({reason})"),
            Outcome::Unknown(reason) => format!("{subject} was not run: {reason}"),
        });

        for (node, reason) in &self.findings.nodes {
            sentences.push(format!(
                "node {} fails with nodes that pass with each other ({reason})",
                check.name(*node)
            ));
        }

        for ([first, second], reason) in &self.findings.links {
            sentences.push(format!(
                "the link between {} and {} fails ({reason})",
                check.name(*first),
                check.name(*second)
            ));
        }
    }
}

fn list(check: &Check, nodes: &[NodeId]) -> String {
    let mut names: Vec<&str> = nodes.iter().map(|node| check.name(*node)).collect();
    names.sort_unstable();
    match names.split_at_checked(MAX_LISTED_NODES) {
        Some((listed, rest @ [_, ..])) => format!("{} and {} more", listed.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

pub(super) fn format_bandwidth(bytes_per_second: u64) -> String {
    format!("{:.1} MB/s of bus bandwidth", bytes_per_second as f64 / 1e6)
}
