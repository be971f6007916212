//! Makes cluster time, which the Raft thread keeps, readable everywhere in the coordinator.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_coordinator_core::{ClockReading, are_far_apart};
use muster_model::{Millis, Timestamp};
use parking_lot::RwLock;
use rustix::time::{ClockId, clock_gettime};

/// The wall clock is more precise than an extrapolation, so it is used while they agree this well.
const AGREEMENT: Millis = Millis(1000);

/// Cluster time as the Raft thread last saw it. A process has at most one member.
static PUBLISHED: RwLock<Option<Published>> = RwLock::new(None);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Published {
    pub(crate) time: Timestamp,
    pub(crate) uptime: Millis,
    /// Whether the member has known a leader.
    pub(crate) is_established: bool,
}

/// Reads the time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Clock;

impl Clock {
    /// Returns cluster time, which is comparable with the times in the state. It ignores large
    /// steps of the wall clock. In a process without a member, it is the wall clock's time.
    pub fn now(self) -> Timestamp {
        let ClockReading { wall, uptime } = self.read();
        let Some(published) = *PUBLISHED.read() else { return wall };
        let time = published.time.plus(Millis(uptime.0.saturating_sub(published.uptime.0)));
        if time.0.abs_diff(wall.0) <= AGREEMENT.0 { wall } else { time }
    }

    /// Returns the cluster time that other members may adopt, if this member has known a leader.
    pub fn established_time(self) -> Option<Timestamp> {
        let is_established = PUBLISHED.read().is_some_and(|published| published.is_established);
        is_established.then(|| self.now())
    }

    /// Returns the wall clock's time, which is comparable with certificates and the logs of nodes.
    /// A clock before 1970 reads as 1970.
    pub fn wall(self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(Millis::from(since).0)
    }

    /// Returns by how many milliseconds the wall clock is ahead of cluster time, if it is so far
    /// off that it is ignored.
    pub fn large_offset(self) -> Option<i64> {
        let wall = self.wall();
        let now = self.now();
        are_far_apart(wall, now).then(|| wall.0.wrapping_sub(now.0).cast_signed())
    }

    pub(crate) fn read(self) -> ClockReading {
        let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
        ClockReading { wall: self.wall(), uptime: uptime.into() }
    }

    pub(crate) fn publish(self, published: Published) {
        *PUBLISHED.write() = Some(published);
    }
}
