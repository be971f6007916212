//! The phases of jobs, gangs and replicas, and their transitions. `can_become` implements the
//! diagrams; an invariant of the replicated state checks every change against it.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::exit::Exit;
use crate::time::Timestamp;

/// A job's phase, as users see it.
///
/// ```text
///  Suspended --> Queued --> Starting --> Running --> Succeeded
///                  ^          |           |  ^
///                  |          v           v  |
///                  +-------- Restarting -----+
///
///  every state that is not final --> Suspended, Failed
/// ```
///
/// A job leaves a final phase only if a user reopens it, which makes it `Suspended`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{}", self.as_str())]
pub enum JobPhase {
    /// Suspended by `runPolicy.suspend`.
    Suspended,
    /// Waiting for resources for its whole gang.
    Queued,
    /// Scheduled; the nodes prepare its replicas.
    Starting,
    /// The job's ranks are running.
    Running,
    /// A rank failed, and the whole gang restarts. Ends when the ranks are running again.
    Restarting,
    Succeeded,
    Failed,
}

impl JobPhase {
    /// All phases.
    pub const ALL: [Self; 7] = [
        Self::Suspended,
        Self::Queued,
        Self::Starting,
        Self::Running,
        Self::Restarting,
        Self::Succeeded,
        Self::Failed,
    ];

    /// Returns the phase with this name, or `None` if this version has no such phase.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|phase| phase.as_str() == name)
    }

    /// Whether the job has ended.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }

    /// Whether the phase may change to `next`. It may also stay the same.
    pub fn can_become(self, next: Self) -> bool {
        use JobPhase::{Failed, Queued, Restarting, Running, Starting, Succeeded, Suspended};
        if self == next {
            return true;
        }
        match self {
            Suspended => matches!(next, Queued | Failed),
            // A queued job with nothing left to run has succeeded.
            Queued => matches!(next, Starting | Suspended | Succeeded | Failed),
            Starting => matches!(next, Running | Restarting | Queued | Suspended | Failed),
            Running => matches!(next, Succeeded | Failed | Restarting | Suspended),
            Restarting => matches!(next, Running | Queued | Suspended | Failed),
            Succeeded | Failed => false,
        }
    }

    /// Returns the name of the phase, as shown in tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Suspended => "Suspended",
            Self::Queued => "Queued",
            Self::Starting => "Starting",
            Self::Running => "Running",
            Self::Restarting => "Restarting",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }
}

/// A gang's phase. It determines the orders to its agents, and the job's phase.
///
/// ```text
///  Waiting --> Preparing --> Running --> Draining
///   ^  ^         ^  |           |  |        |  |
///   |  |         |  v           v  |        v  |
///   |  +---- Stopping <---------+--|--------+  |
///   |  |      ^  |  |              |           |
///   |  |      |  v  |              |           |
///   |  +-- Backoff  |              |           |
///   |         |     v              v           v
///   +---------+-> Released <-------+-----------+
///      (a resumed job waits again; Backoff and Stopping lead to Preparing, too;
///       Finishing takes the place of Draining)
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GangPhase {
    /// Waiting for a placement.
    Waiting,
    /// Placed; agents prepare environments, volumes and ports. The generation starts when all are
    /// ready.
    Preparing,
    /// The generation has started: all ranks were told to start.
    Running,
    /// The job has succeeded, and the remaining ranks may still exit by themselves. It replaces
    /// `Finishing` while a member cannot read that.
    Draining {
        /// When the remaining ranks are stopped.
        until: Timestamp,
    },
    /// All ranks were told to stop; waiting for the agents to confirm.
    Stopping {
        /// What happens once they have stopped.
        next: AfterStop,
    },
    /// Stopped and still placed; the next generation is prepared at the given time.
    Backoff {
        /// When the backoff ends.
        until: Timestamp,
    },
    /// The gang has no placement and holds no resources.
    Released,
    /// The replicas that decide the job's success have succeeded, and others are still at work. The
    /// job runs until those have exited, and does not restart any more.
    Finishing,
}

/// A [`GangPhase`] without its details, as the API reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GangStage {
    Waiting,
    Preparing,
    Running,
    Draining,
    Stopping,
    Backoff,
    Released,
}

impl GangStage {
    const ALL: [Self; 7] = [
        Self::Waiting,
        Self::Preparing,
        Self::Running,
        Self::Draining,
        Self::Stopping,
        Self::Backoff,
        Self::Released,
    ];

    /// Returns the stage with this name, or `None` if this version has no such stage.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|stage| stage.as_str() == name)
    }

    /// Returns the name of the stage in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "Waiting",
            Self::Preparing => "Preparing",
            Self::Running => "Running",
            Self::Draining => "Draining",
            Self::Stopping => "Stopping",
            Self::Backoff => "Backoff",
            Self::Released => "Released",
        }
    }
}

/// What happens to a gang once all its ranks have stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AfterStop {
    /// The failure is evaluated: the job fails, or the next generation is prepared after a delay.
    #[serde(rename = "Judge")]
    EvaluateFailure,
    /// The placement is released, and the gang waits for another.
    Requeue,
    /// The placement is released: the job has ended, is suspended or deleted.
    Release,
    /// The next generation is prepared with a different size, reusing the current nodes where
    /// possible.
    Resize,
}

impl GangPhase {
    /// Returns the phase without its details.
    pub fn stage(self) -> GangStage {
        match self {
            Self::Waiting => GangStage::Waiting,
            Self::Preparing => GangStage::Preparing,
            Self::Running => GangStage::Running,
            Self::Draining { .. } | Self::Finishing => GangStage::Draining,
            Self::Stopping { .. } => GangStage::Stopping,
            Self::Backoff { .. } => GangStage::Backoff,
            Self::Released => GangStage::Released,
        }
    }

    /// Whether the gang has a placement with reserved resources.
    pub fn is_placed(self) -> bool {
        !matches!(self, Self::Waiting | Self::Released)
    }

    /// Whether the phase may change to `next`. It may also stay the same.
    pub fn can_become(self, next: Self) -> bool {
        use GangPhase::{
            Backoff, Draining, Finishing, Preparing, Released, Running, Stopping, Waiting,
        };
        if self == next {
            return true;
        }
        match self {
            // The indexes of an array prepare one by one while it runs.
            Waiting => matches!(next, Preparing | Running | Released),
            Preparing => matches!(next, Running | Stopping { .. }),
            Running => matches!(next, Draining { .. } | Finishing | Stopping { .. } | Released),
            Draining { .. } | Finishing => matches!(next, Stopping { .. } | Released),
            Stopping { .. } => {
                matches!(next, Stopping { .. } | Backoff { .. } | Waiting | Released)
            }
            Backoff { .. } => matches!(next, Preparing | Waiting | Released),
            Released => matches!(next, Waiting),
        }
    }
}

/// A replica's phase in its generation.
///
/// ```text
///  Assigned --> Ready --> Running --> Exited
///     |           |                     ^
///     +-----------+---------------------+
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaPhase {
    /// The agent is preparing the replica.
    Assigned,
    /// Prepared; waiting for the generation to start.
    Ready {
        /// The rendezvous store's port, if this replica runs it.
        store_port: Option<u16>,
        /// A port that is reserved for the program, if there is one.
        free_port: Option<u16>,
    },
    /// The replica's process is running.
    Running { since: Timestamp },
    /// The replica has exited.
    Exited {
        exit: Exit,
        /// When the coordinator received the report.
        at: Timestamp,
    },
}

impl ReplicaPhase {
    /// Whether the replica has ended.
    pub fn is_exited(&self) -> bool {
        matches!(self, Self::Exited { .. })
    }

    /// Whether the replica exited successfully by itself, rather than after a stop order.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Exited { exit, .. } if exit.status.is_success() && !exit.after_stop)
    }

    /// Returns how the replica exited, or `None` if it has not.
    pub fn exit(&self) -> Option<&Exit> {
        match self {
            Self::Exited { exit, .. } => Some(exit),
            _ => None,
        }
    }

    /// Whether the phase may change to `next` within one generation. It may also stay the same.
    pub fn can_become(&self, next: &Self) -> bool {
        let step = |phase: &Self| match phase {
            Self::Assigned => 0,
            Self::Ready { .. } => 1,
            Self::Running { .. } => 2,
            Self::Exited { .. } => 3,
        };
        match (self, next) {
            (Self::Exited { .. }, next) => self == next,
            (Self::Assigned, Self::Running { .. }) => false,
            _ => step(next) >= step(self),
        }
    }

    /// Returns the name of the phase, as shown in tables.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Assigned => "Preparing",
            Self::Ready { .. } => "Ready",
            Self::Running { .. } => "Running",
            Self::Exited { exit, .. } if exit.status.is_success() => "Succeeded",
            Self::Exited { .. } => "Failed",
        }
    }
}
