//! The task of one lighthouse: takes reports, commits changes of the quorum, and publishes rounds.

use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};

use muster_coordinator_core::lighthouse::{Call, Lighthouse, Membership, Report, Round};
use muster_driver::Driver;
use muster_model::{Millis, QuorumId};
use muster_proto::torchft;
use muster_state::{Body, ChangeQuorum, GroupHost, Quorum};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// How often timeouts and the state are looked at.
const TICK: Duration = Duration::from_millis(50);
/// Why calls wait is logged after this time.
const EXPLAIN_AFTER: Millis = Millis(10_000);

/// What a shim has sent.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) host: GroupHost,
    pub(super) report: Report,
    /// The latest round that it knows, after it has connected.
    pub(super) recalled: Option<Round>,
}

pub(super) struct Rounds {
    key: String,
    driver: Driver,
    publish: watch::Sender<Round>,
    lighthouse: Lighthouse,
    is_explained: bool,
}

impl Rounds {
    pub(super) fn new(key: String, driver: Driver, publish: watch::Sender<Round>) -> Self {
        Self { key, driver, publish, lighthouse: Lighthouse::default(), is_explained: false }
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::Receiver<Input>) -> Result<(), Infallible> {
        let (started, mut inputs) = (Instant::now(), Vec::new());
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.driver.role().leads {
            tokio::select! {
                // Nobody counts as silent whose report waits here.
                biased;
                count = inbox.recv_many(&mut inputs, super::QUEUE) => if count == 0 { break },
                _ = tick.tick() => {}
            }
            let now = started.elapsed().into();
            for Input { host, report, recalled } in inputs.drain(..) {
                recalled.into_iter().for_each(|round| self.answer(round));
                self.lighthouse.report(now, host, report);
            }
            self.advance(now).await;
        }
        Ok(())
    }

    async fn advance(&mut self, now: Millis) {
        let state = self.driver.applied();
        let committed = state.tables().quorums.get(&self.key);
        let ready = match self.lighthouse.next(now, committed, |host| state.can_step(host)) {
            Ok(ready) => ready,
            Err(wait) => return self.explain(now, wait),
        };
        let id = match ready.membership {
            Membership::Same(id) => id,
            Membership::New(groups) => {
                let id = state.next_quorum_id();
                let change =
                    ChangeQuorum { lighthouse: self.key.clone(), quorum: Quorum { id, groups } };
                if let Err(error) = self.driver.submit(None, Body::ChangeQuorum(change)).await {
                    return self.explain(now, error);
                }
                info!(lighthouse = self.key, %id, groups = ready.calls.len(), "a new quorum");
                id
            }
        };
        self.answer(round(id, ready.calls));
    }

    fn answer(&mut self, round: Round) {
        let state = self.driver.applied();
        if self.lighthouse.answered(&round, state.tables().quorums.get(&self.key)) {
            self.publish.send_replace(round);
        }
    }

    fn explain(&mut self, now: Millis, why: impl std::fmt::Display) {
        let is_late = self.lighthouse.waited(now) >= EXPLAIN_AFTER;
        if is_late && !self.is_explained {
            warn!(lighthouse = self.key, %why, "no quorum for {EXPLAIN_AFTER}");
        }
        self.is_explained = is_late;
    }
}

fn round(quorum: QuorumId, calls: Vec<Call>) -> Round {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let created = Some(torchft::Time { seconds: now.as_secs(), nanos: now.subsec_nanos() });
    let (calls, members) = calls.into_iter().map(|call| (call.id, call.member)).unzip();
    let reply = torchft::Quorum { id: quorum.0, members, created }.encode_to_vec().into();
    Round { quorum, calls, reply }
}
