//! Runs one all-reduce in two rounds: all agents start listening, then each receives its
//! neighbour's address and the `ncclUniqueId`.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_model::all_reduce::{Listening, NCCL_TIMEOUT, NcclPlan, Plan, Round};
use muster_model::{Millis, NodeId, Uid};
use muster_proto::v1::{answer, question};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Check;

/// How much longer than the agent's own timeout the coordinator waits for its response.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// The maximum number of errors quoted in a message.
const MAX_QUOTED_ERRORS: usize = 2;

/// The result of an all-reduce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed {
        bandwidth: u64,
        gpus: u32,
        notes: Vec<String>,
    },
    Failed(String),
    /// An agent did not respond, which says nothing about any node's network or GPUs.
    Unknown(String),
}

impl Check {
    pub(super) async fn all_reduce(&self, ring: &[NodeId]) -> Outcome {
        self.run_rounds(ring).await.unwrap_or_else(|outcome| outcome)
    }

    async fn run_rounds(&self, ring: &[NodeId]) -> Result<Outcome, Outcome> {
        let token = Uid(uuid::Uuid::new_v4().to_string());
        let listen = vec![Round::Listen { token: token.clone(), job: self.job }; ring.len()];
        let listeners: Vec<Listening> = self.send_round(ring, listen, NCCL_TIMEOUT).await?;
        let count =
            |listeners: &[Listening]| listeners.iter().map(|listener| listener.gpus).sum::<u32>();
        let gpus =
            if listeners.iter().all(|listener| listener.gpus > 0) { count(&listeners) } else { 0 };
        let plan = |position: usize| Plan {
            token: token.clone(),
            position: position as u32,
            size: ring.len() as u32,
            next: listeners[(position + 1) % ring.len()].address,
            timeout: self.timeout,
            nccl: (gpus > 0).then(|| NcclPlan {
                id: listeners[0].nccl_id.clone(),
                first_rank: count(&listeners[..position]),
                ranks: gpus,
            }),
        };
        let run = (0..ring.len()).map(plan).map(Round::Run).collect();
        let measured: Vec<u64> = self.send_round(ring, run, plan(0).limit()).await?;
        let bandwidth = measured.into_iter().min().unwrap_or_default();
        let notes = ring.iter().zip(&listeners).filter_map(|(node, listener)| {
            Some(format!("{}: {}", self.name(*node), listener.note.as_ref()?))
        });
        Ok(Outcome::Passed { bandwidth, gpus, notes: notes.collect() })
    }

    /// Sends one round to each node, and returns the responses in ring order.
    async fn send_round<T: DeserializeOwned>(
        &self,
        ring: &[NodeId],
        rounds: Vec<Round>,
        timeout: Millis,
    ) -> Result<Vec<T>, Outcome> {
        let rounds =
            rounds.iter().map(|round| question::About::AllReduce(json!(round).to_string().into()));
        let questions: BTreeMap<_, _> = ring.iter().copied().zip(rounds).collect();
        let answers = self
            .agents
            .ask_each(questions, Duration::from_millis(timeout.0) + TIMEOUT_MARGIN)
            .await;
        let (mut responses, mut errors) = (Vec::new(), Vec::new());
        for node in ring {
            let name = self.name(*node);
            let answer = match answers.get(node) {
                Some(answer::What::AllReduce(json)) => {
                    serde_json::from_slice::<Result<T, String>>(json).ok()
                }
                _ => None,
            };
            match answer {
                Some(Ok(response)) => responses.push(response),
                Some(Err(reason)) => errors.push(format!("{name}: {reason}")),
                None => {
                    return Err(Outcome::Unknown(format!(
                        "the agent of {name} does not answer, or is older than 0.2"
                    )));
                }
            }
        }
        errors.truncate(MAX_QUOTED_ERRORS);
        if errors.is_empty() { Ok(responses) } else { Err(Outcome::Failed(errors.join("; "))) }
    }
}

pub(super) fn format_bandwidth(bytes_per_second: u64) -> String {
    format!("{:.1} MB/s of bus bandwidth", bytes_per_second as f64 / 1e6)
}
