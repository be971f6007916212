//! One all-reduce: all agents listen, then each is told its neighbour and the `ncclUniqueId`.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_model::all_reduce::{Listening, NCCL_WITHIN, NcclPlan, Plan, Round};
use muster_model::{Millis, NodeId, Uid};
use muster_proto::v1::{answer, question};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Check;

/// How much longer than its own limit an agent is waited for.
const MARGIN: Duration = Duration::from_secs(10);
/// How many errors a message quotes.
const QUOTED: usize = 2;

/// What came of an all-reduce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed {
        bandwidth: u64,
        gpus: u32,
        notes: Vec<String>,
    },
    Failed(String),
    /// An agent has not answered, which says nothing about any node's network or GPUs.
    Unknown(String),
}

impl Check {
    pub(super) async fn all_reduce(&self, ring: &[NodeId]) -> Outcome {
        self.both_rounds(ring).await.unwrap_or_else(|outcome| outcome)
    }

    async fn both_rounds(&self, ring: &[NodeId]) -> Result<Outcome, Outcome> {
        let token = Uid(uuid::Uuid::new_v4().to_string());
        let listen = vec![Round::Listen { token: token.clone(), job: self.job }; ring.len()];
        let all: Vec<Listening> = self.ask(ring, listen, NCCL_WITHIN).await?;
        let count = |some: &[Listening]| some.iter().map(|one| one.gpus).sum::<u32>();
        let gpus = if all.iter().all(|one| one.gpus > 0) { count(&all) } else { 0 };
        let plan = |position: usize| Plan {
            token: token.clone(),
            position: position as u32,
            size: ring.len() as u32,
            next: all[(position + 1) % ring.len()].address,
            timeout: self.timeout,
            nccl: (gpus > 0).then(|| NcclPlan {
                id: all[0].nccl_id.clone(),
                first_rank: count(&all[..position]),
                ranks: gpus,
            }),
        };
        let run = (0..ring.len()).map(plan).map(Round::Run).collect();
        let measured: Vec<u64> = self.ask(ring, run, plan(0).limit()).await?;
        let bandwidth = measured.into_iter().min().unwrap_or_default();
        let notes = ring.iter().zip(&all).filter_map(|(node, one)| {
            Some(format!("{}: {}", self.name(*node), one.note.as_ref()?))
        });
        Ok(Outcome::Passed { bandwidth, gpus, notes: notes.collect() })
    }

    /// The answers of all nodes, in their order.
    async fn ask<T: DeserializeOwned>(
        &self,
        ring: &[NodeId],
        rounds: Vec<Round>,
        within: Millis,
    ) -> Result<Vec<T>, Outcome> {
        let rounds =
            rounds.iter().map(|round| question::About::AllReduce(json!(round).to_string().into()));
        let questions: BTreeMap<_, _> = ring.iter().copied().zip(rounds).collect();
        let answers =
            self.agents.ask_each(questions, Duration::from_millis(within.0) + MARGIN).await;
        let (mut all, mut errors) = (Vec::new(), Vec::new());
        for node in ring {
            let name = self.name(*node);
            let answer = match answers.get(node) {
                Some(answer::What::AllReduce(json)) => {
                    serde_json::from_slice::<Result<T, String>>(json).ok()
                }
                _ => None,
            };
            match answer {
                Some(Ok(one)) => all.push(one),
                Some(Err(why)) => errors.push(format!("{name}: {why}")),
                None => {
                    return Err(Outcome::Unknown(format!(
                        "the agent of {name} does not answer, or is older than 0.2"
                    )));
                }
            }
        }
        errors.truncate(QUOTED);
        if errors.is_empty() { Ok(all) } else { Err(Outcome::Failed(errors.join("; "))) }
    }
}

pub(super) fn speed(bytes_a_second: u64) -> String {
    format!("{:.1} MB/s of bus bandwidth", bytes_a_second as f64 / 1e6)
}
