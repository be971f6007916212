//! A shim's connection to its lighthouse on the leader, through the agent. It reconnects whenever
//! it breaks.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;

use muster_proto::{MAX_MESSAGE_BYTES, v1 as wire};
use muster_service::Backoff;
use muster_shim::LIGHTHOUSE_SOCKET;
use muster_shim::frame::{Frames, encode};
use muster_shim::machine::socket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{Instant, MissedTickBehavior};

use super::groups::Groups;

/// The longest time between reports and between connection attempts: a quarter of the minimum
/// heartbeat timeout.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const INITIAL_RECONNECT_DELAY: Duration = Duration::from_millis(20);

struct Uplink<'a> {
    replica: wire::ReplicaRef,
    groups: &'a Groups,
    reports: u64,
    latest: Option<wire::LighthouseRound>,
}

pub(super) async fn run(data_dir: &Path, replica: wire::ReplicaRef, groups: &Groups) {
    // Most replicas of a gang have no manager, and never connect.
    groups.changed.notified().await;
    let mut uplink = Uplink { replica, groups, reports: 0, latest: None };
    let mut backoff = Backoff::new(INITIAL_RECONNECT_DELAY, REPORT_INTERVAL);
    loop {
        let started = Instant::now();
        // The agent logs why it has no leader.
        let Err(_) = uplink.run_connection(data_dir).await;
        if started.elapsed() > REPORT_INTERVAL {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

impl Uplink<'_> {
    fn handle_round(&mut self, round: wire::LighthouseRound) {
        self.groups.complete_calls(&round);
        // A new leader may start from an older round that another shim has reported.
        let is_older = |known: &wire::LighthouseRound| {
            (known.quorum, &known.calls) < (round.quorum, &round.calls)
        };
        if self.latest.as_ref().is_none_or(is_older) {
            self.latest = Some(round);
        }
    }

    async fn run_connection(&mut self, data_dir: &Path) -> io::Result<Infallible> {
        let stream = socket::connect(data_dir, LIGHTHOUSE_SOCKET)?;
        stream.set_nonblocking(true)?;
        let mut stream = UnixStream::from_std(stream)?;
        let mut unsent_latest = self.latest.clone();
        let mut frames = Frames::up_to(MAX_MESSAGE_BYTES);
        let mut chunk = vec![0; 32 << 10];
        let mut tick = tokio::time::interval(REPORT_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                read = stream.read(&mut chunk) => {
                    match read? {
                        0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                        length => frames.extend(&chunk[..length]),
                    }
                    while let Some(round) = frames.take()? {
                        self.handle_round(round);
                    }
                    continue;
                }
                () = self.groups.changed.notified() => tick.reset(),
                _ = tick.tick() => {}
            }

            self.reports += 1;
            let report = wire::LighthouseReport {
                replica: Some(self.replica),
                number: self.reports,
                groups: self.groups.live(),
                latest: unsent_latest.take(),
            };

            stream.write_all(&encode(&report)).await?;
        }
    }
}
