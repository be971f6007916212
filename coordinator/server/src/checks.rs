//! Node checks: runs an all-reduce over a set of nodes and, if it fails, finds the faulty node
//! or link.

mod history;
mod preflight;
mod report;
mod ring;
mod search;

use std::sync::Arc;

use futures_util::future::join_all;
use muster_driver::Driver;
use muster_model::all_reduce::Measurement;
use muster_model::{JobId, Millis, NodeId};
use muster_sessions::AgentCalls;
use muster_state::{Body, NodesMeasured, State};
use parking_lot::Mutex;

pub(crate) use preflight::run_preflights;
use report::{Part, Report, format_bandwidth};
use ring::{Outcome, Ring, Transport};

/// The parameters of a node check.
#[derive(Debug, Clone)]
pub(crate) struct Check {
    pub(crate) agents: Arc<AgentCalls>,
    /// The source of node names and past measurements.
    pub(crate) state: Arc<State>,
    /// The job whose nodes are checked.
    pub(crate) job: Option<JobId>,
    /// Whether the agents use their own variables instead of the job's.
    pub(crate) ignores_job_variables: bool,
    /// How long to wait for an unresponsive node.
    pub(crate) timeout: Millis,
    /// The minimum bus bandwidth in bytes per second. With 0, the minimum is half of the
    /// historical bandwidth.
    pub(crate) min_bandwidth: u64,
}

impl Check {
    pub(crate) const DEFAULT_TIMEOUT: Millis = Millis(10_000);

    /// Checks each node's GPUs on their own, and then the nodes together.
    ///
    /// If NCCL cannot connect all nodes, they are checked over TCP, and each group of nodes that it
    /// can connect is checked over NCCL. A search thus only compares nodes that are alike.
    pub(crate) async fn run(&self, driver: &Driver, nodes: &[NodeId]) -> Report {
        let evidence = Mutex::default();
        let ring = Ring::listen(self, &evidence, nodes).await;
        let notes = ring.notes();
        let mut groups = ring.nccl_groups();
        let mut parts = Vec::new();
        if groups.first().is_some_and(|group| group == ring.nodes()) {
            parts.push(self.examine(driver, ring, Transport::Nccl, self.min_bandwidth).await);
        } else if !ring.nodes().is_empty() {
            // The threshold is meant for the fastest network that the check uses.
            let has_nccl_network = groups.iter().any(|group| group.len() > 1);
            let min_bandwidth = if has_nccl_network { 0 } else { self.min_bandwidth };
            let tcp = self.examine(driver, ring, Transport::Tcp, min_bandwidth).await;
            for group in &mut groups {
                group.retain(|node| !tcp.findings.nodes.contains_key(node));
            }
            groups.retain(|group| !group.is_empty());
            parts.push(tcp);
            let evidence = &evidence;
            let checks = groups.iter().map(|group| async move {
                let ring = Ring::listen(self, evidence, group).await;
                self.examine(driver, ring, Transport::Nccl, self.min_bandwidth).await
            });
            parts.extend(join_all(checks).await);
        }
        let evidence = std::mem::take(&mut *evidence.lock());
        Report { parts, notes, evidence }
    }

    /// Runs the all-reduce of a ring. Finds the cause if it fails, and stores its bandwidth.
    async fn examine(
        &self,
        driver: &Driver,
        ring: Ring<'_>,
        transport: Transport,
        min_bandwidth: u64,
    ) -> Part {
        let nodes = ring.nodes().to_vec();
        let evidence = ring.evidence();
        let nccl = ring.nccl_version();
        let outcome = ring.run(transport).await;
        let measurement = match outcome {
            Outcome::Passed { bandwidth: bandwidth @ 1.., gpus }
                if driver.read_applied(|state| self.has_exclusive_use(state, &nodes)) =>
            {
                Some(Measurement { nodes: nodes.len() as u32, gpus, bandwidth })
            }
            _ => None,
        };

        // Pairs are compared with the historical bandwidth of the whole ring.
        let expected = measurement.and_then(|measurement| {
            let histories = nodes.iter().filter_map(|node| self.state.node(*node));
            history::expected_bandwidth(histories.map(|node| &node.all_reduces[..]), measurement)
        });
        let judge = move |outcome: Outcome| match outcome {
            Outcome::Passed { bandwidth: bandwidth @ 1.., .. } => {
                low_bandwidth_reason(bandwidth, min_bandwidth, expected)
                    .map_or(outcome, Outcome::Failed)
            }
            _ => outcome,
        };

        let findings =
            search::search(&nodes, judge(outcome), move |pair: Vec<NodeId>| async move {
                let ring = Ring::listen(self, evidence, &pair).await;
                let is_whole = ring.nodes() == pair;
                let outcome = judge(ring.run(transport).await);
                if is_whole { outcome } else { Outcome::Unknown("a GPU has failed".into()) }
            })
            .await;

        if let Some(measurement) = measurement
            && findings.nodes.is_empty()
        {
            let measured = NodesMeasured { nodes: nodes.clone(), measurement };
            // The findings are valid even if the measurement cannot be stored.
            let _ = driver.submit(None, Body::NodesMeasured(measured)).await;
        }

        let nccl_version = if transport == Transport::Nccl { nccl } else { None };
        Part { nodes, nccl_version, findings }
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

    pub(crate) fn name(&self, node: NodeId) -> &str {
        self.state.node(node).map_or("?", |node| node.name.as_str())
    }
}

fn low_bandwidth_reason(bandwidth: u64, min: u64, expected: Option<u64>) -> Option<String> {
    let measured = format!("only {}", format_bandwidth(bandwidth));
    if min > 0 {
        return (bandwidth < min).then_some(measured);
    }
    let expected = expected.filter(|expected| bandwidth < expected / 2)?;
    Some(format!("{measured}, {} % of the usual", bandwidth.saturating_mul(100) / expected))
}
