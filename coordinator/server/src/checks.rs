//! Node checks: runs an all-reduce over a set of nodes and, if it fails, finds the faulty node
//! or link.

mod history;
mod preflight;
mod ring;
mod search;

use std::sync::{Arc, OnceLock};

use muster_driver::Driver;
use muster_model::all_reduce::Measurement;
use muster_model::{JobId, Millis, NodeId};
use muster_sessions::AgentCalls;
use muster_state::{Body, NodesMeasured, State};

pub(crate) use preflight::run_preflights;
pub(crate) use ring::Outcome;
pub(crate) use search::Findings;

/// The parameters of a node check.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) agents: Arc<AgentCalls>,
    /// The source of node names and past measurements.
    pub(crate) state: Arc<State>,
    /// The job whose nodes are checked.
    pub(crate) job: Option<JobId>,
    /// How long to wait for an unresponsive node.
    pub(crate) timeout: Millis,
    /// The minimum bus bandwidth in bytes per second. With 0, the minimum is half of the
    /// historical bandwidth.
    pub(crate) min_bandwidth: u64,
}

impl Check {
    pub(crate) const DEFAULT_TIMEOUT: Millis = Millis(10_000);

    pub(crate) async fn run(&self, driver: &Driver, nodes: &[NodeId]) -> Findings {
        let full_ring = OnceLock::new();
        let findings = search::search(nodes, |ring| async {
            let ring: Vec<NodeId> = ring;
            let outcome = self.all_reduce(&ring).await;
            let Outcome::Passed { bandwidth: bandwidth @ 1.., gpus, .. } = outcome else {
                return outcome;
            };
            if ring == nodes && driver.read_applied(|state| self.has_exclusive_use(state, nodes)) {
                full_ring.get_or_init(|| Measurement {
                    nodes: nodes.len() as u32,
                    gpus,
                    bandwidth,
                });
            }
            // Pairs are compared with the historical bandwidth of the whole ring.
            let histories = nodes.iter().filter_map(|node| self.state.node(*node));
            let histories = histories.map(|node| &node.all_reduces[..]);
            let expected = full_ring
                .get()
                .and_then(|full_ring| history::expected_bandwidth(histories, *full_ring));
            self.low_bandwidth_reason(bandwidth, expected).map_or(outcome, Outcome::Failed)
        })
        .await;
        if let Some(measurement) = full_ring.into_inner()
            && findings.nodes.is_empty()
        {
            let measured = NodesMeasured { nodes: nodes.to_vec(), measurement };
            // The findings are valid even if the measurement cannot be stored.
            let _ = driver.submit(None, Body::NodesMeasured(measured)).await;
        }
        findings
    }

    /// Returns whether no other job runs on `nodes`. If one does, bandwidth says little about
    /// a node.
    fn has_exclusive_use(&self, current: &State, nodes: &[NodeId]) -> bool {
        [&self.state, current].into_iter().all(|state| {
            let replicas = nodes.iter().flat_map(|node| state.replicas_on(*node));
            let others = replicas.filter(|id| Some(id.job) != self.job);
            others.filter_map(|id| state.replica(id)).all(|replica| replica.phase.is_exited())
        })
    }

    fn low_bandwidth_reason(&self, bandwidth: u64, expected: Option<u64>) -> Option<String> {
        let measured = format!("only {}", ring::format_bandwidth(bandwidth));
        if self.min_bandwidth > 0 {
            return (bandwidth < self.min_bandwidth).then_some(measured);
        }
        let expected = expected.filter(|expected| bandwidth < expected / 2)?;
        Some(format!("{measured}, {} % of the usual", bandwidth.saturating_mul(100) / expected))
    }

    pub(crate) fn name(&self, node: NodeId) -> &str {
        self.state.node(node).map_or("?", |node| node.name.as_str())
    }

    /// Describes the findings, one sentence each.
    pub(crate) fn describe(&self, findings: &Findings) -> Vec<String> {
        let mut sentences = match &findings.full_ring {
            Outcome::Passed { bandwidth, gpus, notes } => {
                let transport =
                    if *gpus == 0 { "TCP".into() } else { format!("NCCL on {gpus} GPUs") };
                let speed = if *bandwidth == 0 {
                    String::new()
                } else {
                    format!(", at {}", ring::format_bandwidth(*bandwidth))
                };
                [&[format!("the all-reduce passed over {transport}{speed}")], &notes[..]].concat()
            }
            Outcome::Failed(reason) => vec![format!("the all-reduce failed ({reason})")],
            Outcome::Unknown(reason) => vec![format!("the all-reduce was not run: {reason}")],
        };
        for (node, reason) in &findings.nodes {
            sentences.push(format!(
                "node {} fails with nodes that pass with each other ({reason})",
                self.name(*node)
            ));
        }
        for ([first, second], reason) in &findings.links {
            sentences.push(format!(
                "the link between {} and {} fails ({reason})",
                self.name(*first),
                self.name(*second)
            ));
        }
        sentences
    }
}
