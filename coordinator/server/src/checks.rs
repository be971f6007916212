//! Proves nodes by an all-reduce over them, and finds the node or link that makes it fail.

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

pub(crate) use preflight::preflights;
pub(crate) use ring::Outcome;
pub(crate) use search::Findings;

/// How a check is run.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) agents: Arc<AgentCalls>,
    /// For the names and the history of nodes.
    pub(crate) state: Arc<State>,
    /// The job whose nodes are checked.
    pub(crate) job: Option<JobId>,
    /// How long a node may be silent.
    pub(crate) timeout: Millis,
    /// Less bus bandwidth than this, in bytes a second, is a failure. 0: less than half of the usual is.
    pub(crate) min_bandwidth: u64,
}

impl Check {
    pub(crate) const TIMEOUT: Millis = Millis(10_000);

    pub(crate) async fn run(&self, driver: &Driver, nodes: &[NodeId]) -> Findings {
        let whole = OnceLock::new();
        let findings = search::search(nodes, |ring| async {
            let ring: Vec<NodeId> = ring;
            let outcome = self.all_reduce(&ring).await;
            let Outcome::Passed { bandwidth: bandwidth @ 1.., gpus, .. } = outcome else {
                return outcome;
            };
            if ring == nodes && driver.read_applied(|state| self.is_alone(state, nodes)) {
                whole.get_or_init(|| Measurement { nodes: nodes.len() as u32, gpus, bandwidth });
            }
            // Pairs are held to what is usual for the whole ring.
            let known = nodes.iter().filter_map(|node| self.state.node(*node));
            let known = known.map(|node| &node.all_reduces[..]);
            let usual = whole.get().and_then(|whole| history::usual(known, *whole));
            self.too_slow(bandwidth, usual).map_or(outcome, Outcome::Failed)
        })
        .await;
        if let Some(measurement) = whole.into_inner()
            && findings.nodes.is_empty()
        {
            let measured = NodesMeasured { nodes: nodes.to_vec(), measurement };
            // The findings hold without it.
            let _ = driver.submit(None, Body::NodesMeasured(measured)).await;
        }
        findings
    }

    /// Beside another job, bandwidth says little about a node.
    fn is_alone(&self, now: &State, nodes: &[NodeId]) -> bool {
        [&self.state, now].into_iter().all(|state| {
            let all = nodes.iter().flat_map(|node| state.replicas_on(*node));
            let others = all.filter(|id| Some(id.job) != self.job);
            others.filter_map(|id| state.replica(id)).all(|one| one.phase.is_exited())
        })
    }

    fn too_slow(&self, bandwidth: u64, usual: Option<u64>) -> Option<String> {
        let only = format!("only {}", ring::speed(bandwidth));
        if self.min_bandwidth > 0 {
            return (bandwidth < self.min_bandwidth).then_some(only);
        }
        let usual = usual.filter(|usual| bandwidth < usual / 2)?;
        Some(format!("{only}, {} % of the usual", bandwidth.saturating_mul(100) / usual))
    }

    pub(crate) fn name(&self, node: NodeId) -> &str {
        self.state.node(node).map_or("?", |node| node.name.as_str())
    }

    /// What was found, a sentence for each thing.
    pub(crate) fn sentences(&self, findings: &Findings) -> Vec<String> {
        let mut all = match &findings.whole {
            Outcome::Passed { bandwidth, gpus, notes } => {
                let over = if *gpus == 0 { "TCP".into() } else { format!("NCCL on {gpus} GPUs") };
                let speed = if *bandwidth == 0 {
                    String::new()
                } else {
                    format!(", at {}", ring::speed(*bandwidth))
                };
                [&[format!("the all-reduce passed over {over}{speed}")], &notes[..]].concat()
            }
            Outcome::Failed(why) => vec![format!("the all-reduce failed ({why})")],
            Outcome::Unknown(why) => vec![format!("the all-reduce was not run: {why}")],
        };
        for (node, why) in &findings.nodes {
            all.push(format!(
                "node {} fails with nodes that pass with each other ({why})",
                self.name(*node)
            ));
        }
        for ([one, other], why) in &findings.links {
            all.push(format!(
                "the link between {} and {} fails ({why})",
                self.name(*one),
                self.name(*other)
            ));
        }
        all
    }
}
