//! What the operator remembers about a job. It is stored in an annotation, because the CRDs prune
//! unknown fields of the status.

use std::collections::BTreeMap;

use muster_model::{Failure, Generation, Millis, Rank, RestartPolicy, Streaks, Timestamp, Uid};
use serde::{Deserialize, Serialize};

/// Keeps the ledger far below the limit for the annotations of an object.
const MAX_STORED_RANGES: usize = 4096;

/// The state of a job's gang.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ledger {
    /// Rises for every new set of pods. Pods that were adopted from upstream's operator are
    /// generation 0.
    pub generation: Generation,
    /// How often the gang or one rank has been restarted after a failure or a disruption.
    pub restarts: u32,
    /// How many of the restarts followed a disruption.
    #[serde(default)]
    pub(crate) evictions: u32,
    pub(crate) phase: Phase,
    /// When the phase began.
    pub(crate) since: Timestamp,
    /// The job's uid. A copy of the manifest must not inherit the ledger.
    pub(crate) uid: Uid,
    /// When the job was started or last resumed.
    pub(crate) started: Option<Timestamp>,
    pub(crate) streaks: Streaks,
    /// The failure that ended the previous failed generation.
    pub(crate) last_failure: Option<LastFailure>,
    /// The message of the Restarting condition, until all ranks run again.
    pub(crate) restart_message: Option<String>,
    /// Whether the gang has given up a turn, and has not run since.
    pub(crate) has_yielded: bool,
    /// How often the gang has freed its nodes for another one since it last ran.
    #[serde(default)]
    pub(crate) yields: u32,
    /// Whether upstream's operator may have left an object that runs the job.
    pub(crate) may_have_predecessor: bool,
    pub(crate) run: Run,
    /// If the job runs as steps, the ledgers of the gangs that have begun, by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) steps: Option<BTreeMap<String, Ledger>>,
}

/// What belongs to the current generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Run {
    pub(crate) began: Timestamp,
    /// When all ranks were first seen running.
    pub(crate) opened: Option<Timestamp>,
    /// Whether the generation began with pods that existed already.
    pub(crate) is_adopted: bool,
    /// The number of replicas of each role.
    pub(crate) sizes: Vec<u32>,
    /// The ranks that have succeeded, so that their pods may be removed.
    pub(crate) succeeded: RankSet,
    /// The key with which the sidecars authenticate to each other; empty without sidecars.
    pub(crate) key: String,
    /// For each rank that was restarted alone, the time of its last failure that has been counted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) counted: BTreeMap<u32, Timestamp>,
    /// How many ranks were restarted alone since one of them last ran for long.
    #[serde(default)]
    pub(crate) retries: u32,
    /// The ranks whose pods are known to be gone, and are replaced alone.
    #[serde(default)]
    pub(crate) vacant: RankSet,
    /// Whether the failure of a container beside the program counts. In a generation that version
    /// 0.3 began, such a container may have failed long ago.
    #[serde(default)]
    pub(crate) watches_all_containers: bool,
    /// The names of the programs' containers, once the job has ended and has no plan any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) main_containers: Vec<String>,
}

impl Run {
    /// Whether a failure of a rank at this time has been dealt with.
    pub(crate) fn has_counted(&self, rank: Rank, at: Timestamp) -> bool {
        self.counted.get(&rank.0).is_some_and(|last| at <= *last)
    }

    /// Whether one more failure of this rank can be remembered.
    pub(crate) fn can_count(&self, rank: Rank) -> bool {
        self.counted.len() < MAX_STORED_RANGES || self.counted.contains_key(&rank.0)
    }
}

/// What starts again after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Scope {
    #[default]
    Gang,
    Rank,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all_fields = "camelCase")]
pub(crate) enum Phase {
    /// The job has no pods: it is new or suspended, or waits before a restart.
    Waiting {
        until: Timestamp,
    },
    /// The pods are being created, or wait behind their gate.
    Creating,
    /// The workers of an MPI job are released. The launcher follows once they are ready.
    Launching,
    /// All pods were created and released, so one that is missing was lost.
    Running,
    Stopping(Stop),
    /// A [`crate::Predecessor`] runs the job.
    Following,
    Ended {
        end: End,
        is_clean: bool,
    },
}

/// Why a generation is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stop {
    Failed(Blame),
    Suspended,
    Resized,
    /// It could not be started as a whole, and is tried again after `delay`.
    Requeued {
        delay: Millis,
    },
}

/// The rank that is held responsible for a failed generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Blame {
    /// Its message is the end of the rank's log.
    pub(crate) failure: Failure,
    /// Names the pod, and says what happened to it.
    pub(crate) description: String,
    pub(crate) policy: RestartPolicy,
    /// Whether the pod was asked to stop. The other ranks then get their whole grace period too, to
    /// save a checkpoint.
    pub(crate) may_save: bool,
    /// Whether the pod was deleted, evicted or lost with its node. That does not count against
    /// `backoffLimit`.
    pub(crate) is_eviction: bool,
    /// When the container ended or the pod was asked to stop, if that is known.
    #[serde(default)]
    pub(crate) at: Option<Timestamp>,
    /// How long the container ran.
    #[serde(default)]
    pub(crate) lasted: Option<Millis>,
    #[serde(default)]
    pub(crate) scope: Scope,
}

impl Blame {
    /// Whether this is a disruption because of which the other ranks may have saved their state and
    /// exited with 0 at `finished`.
    pub(crate) fn may_explain_exit(&self, finished: Option<Timestamp>) -> bool {
        self.is_eviction && self.at.is_some_and(|at| finished.is_none_or(|end| at <= end))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastFailure {
    pub(crate) message: Option<String>,
    pub(crate) lasted: Option<Millis>,
}

/// How a job has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    Succeeded,
    Failed { message: String, rank: Option<Rank> },
    Overdue { message: String },
    Invalid { message: String },
}

impl Ledger {
    pub(crate) fn new(uid: Uid, now: Timestamp) -> Self {
        Self {
            generation: Generation(0),
            restarts: 0,
            evictions: 0,
            phase: Phase::Waiting { until: now },
            since: now,
            uid,
            started: None,
            streaks: Streaks::default(),
            last_failure: None,
            restart_message: None,
            has_yielded: false,
            yields: 0,
            may_have_predecessor: false,
            run: Run::default(),
            steps: None,
        }
    }

    /// Returns `None` for an annotation that is damaged or belongs to another job. The job's pods
    /// are then adopted.
    pub(crate) fn read(text: &str, uid: &Uid) -> Option<Self> {
        let is_usable = |ledger: &Self| {
            ledger.uid == *uid && ledger.generation.0 < u32::MAX && ledger.restarts < u32::MAX
        };
        let ledger: Self = serde_json::from_str(text).ok()?;
        let mut steps = ledger.steps.iter().flat_map(BTreeMap::values);
        (is_usable(&ledger) && steps.all(is_usable)).then_some(ledger)
    }

    /// The value of the annotation.
    pub fn to_annotation(&self) -> String {
        serde_json::to_string(self).expect("the keys of its maps are numbers or text")
    }

    pub(crate) fn enter(&mut self, phase: Phase, now: Timestamp) {
        self.phase = phase;
        self.since = now;
    }
}

/// Ranks as sorted, inclusive ranges.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct RankSet(Vec<[u32; 2]>);

impl RankSet {
    pub(crate) fn contains(&self, rank: Rank) -> bool {
        let index = self.0.partition_point(|[_, last]| *last < rank.0);
        self.0.get(index).is_some_and(|[first, _]| *first <= rank.0)
    }

    /// The part that is stored. The pods of the other ranks tell their success as long as they
    /// exist.
    pub(crate) fn stored(&self) -> Self {
        Self(self.0.iter().take(MAX_STORED_RANGES).copied().collect())
    }

    /// Collects ranks that are in ascending order.
    pub(crate) fn of_sorted(ranks: impl Iterator<Item = Rank>) -> Self {
        let mut ranges: Vec<[u32; 2]> = Vec::new();
        for Rank(rank) in ranks {
            match ranges.last_mut() {
                Some([_, last]) if *last + 1 == rank => *last = rank,
                _ => ranges.push([rank, rank]),
            }
        }
        Self(ranges)
    }
}
