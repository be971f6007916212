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

/// How often timeouts and the state are checked.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// When calls have waited this long for a quorum, the reason is logged.
const WAIT_WARNING_DELAY: Millis = Millis(10_000);

/// A report from a shim.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) host: GroupHost,
    pub(super) report: Report,
    /// The latest round that the shim has seen. It is sent after connecting.
    pub(super) last_round: Option<Round>,
}

pub(super) struct Rounds {
    key: String,
    driver: Driver,
    publish: watch::Sender<Round>,
    lighthouse: Lighthouse,
    has_warned: bool,
}

impl Rounds {
    pub(super) fn new(key: String, driver: Driver, publish: watch::Sender<Round>) -> Self {
        Self { key, driver, publish, lighthouse: Lighthouse::default(), has_warned: false }
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::Receiver<Input>) -> Result<(), Infallible> {
        let started = Instant::now();
        let mut inputs = Vec::new();
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.driver.role().leads {
            tokio::select! {
                // Drain reports first, so that a shim with a queued report does not time out.
                biased;
                count = inbox.recv_many(&mut inputs, super::CHANNEL_CAPACITY) => {
                    if count == 0 {
                        break;
                    }
                }
                _ = tick.tick() => {}
            }
            let now = started.elapsed().into();
            for Input { host, report, last_round } in inputs.drain(..) {
                if let Some(round) = last_round {
                    self.publish_round(round);
                }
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
            Err(wait) => return self.warn_if_late(now, wait),
        };
        let id = match ready.membership {
            Membership::Same(id) => id,
            Membership::New(groups) => {
                let id = state.next_quorum_id();
                let change =
                    ChangeQuorum { lighthouse: self.key.clone(), quorum: Quorum { id, groups } };
                if let Err(error) = self.driver.submit(None, Body::ChangeQuorum(change)).await {
                    return self.warn_if_late(now, error);
                }
                info!(lighthouse = self.key, %id, groups = ready.calls.len(), "a new quorum");
                id
            }
        };
        self.publish_round(round(id, ready.calls));
    }

    fn publish_round(&mut self, round: Round) {
        let state = self.driver.applied();
        if self.lighthouse.record_round(&round, state.tables().quorums.get(&self.key)) {
            self.publish.send_replace(round);
        }
    }

    fn warn_if_late(&mut self, now: Millis, reason: impl std::fmt::Display) {
        let is_late = self.lighthouse.waited(now) >= WAIT_WARNING_DELAY;
        if is_late && !self.has_warned {
            warn!(lighthouse = self.key, %reason, "no quorum for {WAIT_WARNING_DELAY}");
        }
        self.has_warned = is_late;
    }
}

fn round(quorum: QuorumId, calls: Vec<Call>) -> Round {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let created = Some(torchft::Time { seconds: now.as_secs(), nanos: now.subsec_nanos() });
    let (calls, members) = calls.into_iter().map(|call| (call.id, call.member)).unzip();
    let reply = torchft::Quorum { id: quorum.0, members, created }.encode_to_vec().into();
    Round { quorum, calls, reply }
}
