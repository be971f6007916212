//! Runs one all-reduce in two rounds: all agents check their own GPUs and start listening, then
//! each receives its neighbour's address and the `ncclUniqueId`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use muster_model::all_reduce::{Listening, NCCL_TIMEOUT, NcclPlan, Plan, Reply, Round};
use muster_model::{Millis, NodeId, Uid};
use muster_proto::v1::{answer, question};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::Check;
use super::report::Evidence;

/// How much longer than the agent's own timeout the coordinator waits for its response.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// How long other nodes may take to respond after the first error. Most never do, because NCCL
/// waits for the failed node.
const ERROR_GRACE: Duration = Duration::from_secs(2);
/// The maximum number of errors quoted in a message.
const MAX_QUOTED_ERRORS: usize = 2;

/// The result of an all-reduce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed {
        bandwidth: u64,
        gpus: u32,
    },
    Failed(String),
    /// The all-reduce did not run, which says nothing about any node's network or GPUs.
    Unknown(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Tcp,
    /// NCCL, after TCP.
    Nccl,
}

/// An all-reduce after its first round.
pub(super) struct Ring<'a> {
    check: &'a Check,
    evidence: &'a Mutex<Evidence>,
    token: Uid,
    /// The nodes in ring order, without those whose GPUs have failed on their own.
    nodes: Vec<NodeId>,
    listeners: BTreeMap<NodeId, Listening>,
    /// The errors in the order of their arrival, in which a cause precedes its effects.
    errors: Vec<String>,
    /// Why the errors cannot be held against the nodes.
    excuse: Option<String>,
}

impl<'a> Ring<'a> {
    /// Runs the first round. It waits for all nodes, so that it finds all faulty GPUs.
    pub(super) async fn listen(
        check: &'a Check,
        evidence: &'a Mutex<Evidence>,
        nodes: &[NodeId],
    ) -> Self {
        let token = Uid(uuid::Uuid::new_v4().to_string());
        let with_job_variables = !check.ignores_job_variables;
        let round = Round::Listen { token: token.clone(), job: check.job, with_job_variables };
        let mut replies = FuturesUnordered::new();
        for node in nodes {
            replies.push(ask::<Listening>(check, *node, round.clone(), NCCL_TIMEOUT));
        }
        let mut ring = Self {
            check,
            evidence,
            token,
            nodes: nodes.to_vec(),
            listeners: BTreeMap::new(),
            errors: Vec::new(),
            excuse: None,
        };
        while let Some((node, reply)) = replies.next().await {
            if let Some(listener) = ring.record(node, reply) {
                ring.listeners.insert(node, listener);
            }
        }
        ring
    }

    pub(super) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    pub(super) fn evidence(&self) -> &'a Mutex<Evidence> {
        self.evidence
    }

    pub(super) fn nccl_version(&self) -> Option<u32> {
        self.listeners.values().find_map(|listener| listener.nccl_version)
    }

    /// Returns each reason why GPUs do not take part, with the nodes to which it applies.
    pub(super) fn notes(&self) -> BTreeMap<String, Vec<NodeId>> {
        let mut notes = BTreeMap::<_, Vec<_>>::new();
        for (node, listener) in &self.listeners {
            if let Some(note) = &listener.note {
                notes.entry(note.clone()).or_default().push(*node);
            }
        }
        notes
    }

    /// Groups the nodes that have usable GPUs by their version of NCCL, largest group first.
    pub(super) fn nccl_groups(&self) -> Vec<Vec<NodeId>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for node in &self.nodes {
            if let Some(listener) = self.listeners.get(node).filter(|listener| listener.gpus > 0) {
                groups.entry(listener.nccl_version).or_default().push(*node);
            }
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|group| Reverse(group.len()));
        groups
    }

    /// Runs the second round. If it does not pass, the nodes' processes are ended.
    pub(super) async fn run(mut self, transport: Transport) -> Outcome {
        if !self.has_failed() {
            if transport == Transport::Nccl && self.nccl_groups().first() != Some(&self.nodes) {
                self.excuse = Some("some GPUs can no longer take part".into());
            } else if let Some(passed) = self.reduce(transport).await {
                return passed;
            }
        }
        self.cancel().await;
        self.errors.truncate(MAX_QUOTED_ERRORS);
        self.excuse.map_or_else(|| Outcome::Failed(self.errors.join("; ")), Outcome::Unknown)
    }

    fn has_failed(&self) -> bool {
        !self.errors.is_empty() || self.excuse.is_some()
    }

    async fn reduce(&mut self, transport: Transport) -> Option<Outcome> {
        let plans = self.plans(transport);
        let gpus = plans.first().and_then(|plan| plan.nccl.as_ref()).map_or(0, |nccl| nccl.ranks);
        let mut replies = FuturesUnordered::new();
        for (node, plan) in self.nodes.iter().zip(plans) {
            let limit = plan.limit();
            replies.push(ask::<u64>(self.check, *node, Round::Run(plan), limit));
        }
        let mut bandwidths = Vec::new();
        while let Some((node, reply)) = replies.next().await {
            let Some(bandwidth) = self.record(node, reply) else {
                let deadline = Instant::now() + ERROR_GRACE;
                while let Ok(Some((node, reply))) = timeout_at(deadline, replies.next()).await {
                    self.record(node, reply);
                }
                return None;
            };
            bandwidths.push(bandwidth);
        }
        Some(Outcome::Passed { bandwidth: bandwidths.into_iter().min().unwrap_or_default(), gpus })
    }

    fn plans(&self, transport: Transport) -> Vec<Plan> {
        let listeners: Vec<&Listening> =
            self.nodes.iter().map(|node| &self.listeners[node]).collect();
        let gpus_before =
            |end: usize| listeners[..end].iter().map(|listener| listener.gpus).sum::<u32>();
        let plan = |position: usize| Plan {
            token: self.token.clone(),
            position: position as u32,
            size: listeners.len() as u32,
            next: listeners[(position + 1) % listeners.len()].address,
            timeout: self.check.timeout,
            nccl: (transport == Transport::Nccl).then(|| NcclPlan {
                id: listeners[0].nccl_id.clone(),
                first_rank: gpus_before(position),
                ranks: gpus_before(listeners.len()),
                repeat: true,
            }),
        };
        (0..listeners.len()).map(plan).collect()
    }

    /// Ends the processes that hold GPUs, which the next all-reduce or the gang needs. The others
    /// end by themselves.
    async fn cancel(&self) {
        let mut cancellations = Vec::new();
        for (node, listener) in &self.listeners {
            if listener.nccl_version.is_some() {
                let round = Round::Cancel { token: self.token.clone() };
                cancellations.push(ask::<()>(self.check, *node, round, Millis(0)));
            }
        }
        join_all(cancellations).await;
    }

    /// Returns the value of a reply, or records its error.
    fn record<T>(&mut self, node: NodeId, reply: Option<Reply<T>>) -> Option<T> {
        let name = self.check.name(node);
        match reply {
            Some(Reply::Ok(value)) => return Some(value),
            Some(Reply::Err(reason)) => self.errors.push(format!("{name}: {reason}")),
            Some(Reply::FaultyGpu(reason)) => {
                self.nodes.retain(|other| *other != node);
                self.evidence.lock().faulty.insert(node, reason);
            }
            Some(Reply::WrongSums(reason)) => {
                let error = format!("{name}: {reason}");
                self.evidence.lock().wrong_sums.get_or_insert_with(|| error.clone());
                self.errors.push(error);
            }
            Some(Reply::Misconfigured(reason)) => {
                self.excuse = Some(format!("NCCL rejects the nodes' settings ({name}: {reason})"));
            }
            None => {
                self.excuse = Some(format!("the agent of {name} does not answer"));
            }
        }
        None
    }
}

/// Sends a round to a node. The reply is `None` if its agent does not answer.
async fn ask<T: DeserializeOwned>(
    check: &Check,
    node: NodeId,
    round: Round,
    timeout: Millis,
) -> (NodeId, Option<Reply<T>>) {
    let question = question::About::AllReduce(json!(round).to_string().into());
    let timeout = Duration::from_millis(timeout.0) + TIMEOUT_MARGIN;
    let answers = check.agents.ask_each(BTreeMap::from([(node, question)]), timeout).await;
    match answers.get(&node) {
        Some(answer::What::AllReduce(json)) => (node, serde_json::from_slice(json).ok()),
        _ => (node, None),
    }
}
