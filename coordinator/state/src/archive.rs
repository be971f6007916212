//! The archive: older jobs that have ended, each packed into one compressed record.
//!
//! The job, status, gang, replica and event records of an archived job are absent from their
//! tables, so a scan of those tables costs only as much as the recent jobs. Look-ups by id, such as
//! [`State::job`], unpack the job. A decision that changes an archived job moves its records back.
//! See `docs/development/adr/0038-archive.md`.

use std::borrow::Borrow;
use std::io::{Read as _, Write as _};
use std::sync::{Arc, OnceLock};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use muster_model::{
    Event, EventId, GangPhase, JobId, JobKey, JobPhase, MetaField, ObjectMeta, Timestamp, Uid,
};
use serde::{Deserialize, Serialize};

use crate::change::{Change, Write};
use crate::codec;
use crate::owners::Owned;
use crate::state::{State, Tables};
use crate::table::Index;

/// A job that has ended: what indexes and filters need to know about it, and its packed records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedJob {
    pub key: JobKey,
    pub uid: Uid,
    pub phase: JobPhase,
    /// When the job ended.
    pub completed: Timestamp,
    /// `metadata.labels` as JSON, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub labels: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) owners: Vec<Uid>,
    /// The index that last wrote the job's status.
    pub(crate) status_version: Index,
    /// The job's records with the indexes that wrote them, compressed with DEFLATE.
    #[serde(with = "codec::bytes")]
    records: Vec<u8>,
}

impl ArchivedJob {
    /// Packs a job. Returns `None` unless [`State::may_archive`] holds and its labels can be read.
    pub(crate) fn pack(state: &State, id: JobId) -> Option<Self> {
        let tables = state.tables();
        let job = tables.jobs.row(&id)?;
        if !state.may_archive(id) {
            return None;
        }

        let status = tables.statuses.row(&id)?;
        let gang = tables.gangs.row(&id)?;
        let mut rows = vec![
            (job.version, Change::Job(id, Some(Arc::clone(&job.value))).write()),
            (status.version, Change::Status(id, Some(Arc::clone(&status.value))).write()),
            (gang.version, Change::Gang(id, Some(Arc::clone(&gang.value))).write()),
        ];

        for (key, _) in state.replicas_of(id) {
            let row = tables.replicas.row(&key)?;
            rows.push((row.version, Change::Replica(key, Some(Arc::clone(&row.value))).write()));
        }

        for event in state.events_of(id) {
            let key = (id, event.id);
            let row = tables.events.row(&key)?;
            rows.push((row.version, Change::Event(key, Some(Arc::clone(&row.value))).write()));
        }

        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&codec::encode(&rows)).ok()?;
        // Without its labels, the job would match every negated selector.
        let manifest = job.value.manifest().ok()?;
        let labels = manifest.meta(MetaField::Labels);
        Some(Self {
            key: job.value.key.clone(),
            uid: job.value.uid.clone(),
            phase: status.value.phase,
            completed: status.value.completed?,
            labels: if labels.is_object() { labels.to_string() } else { String::new() },
            owners: state.owners_of(&Owned::Job(id)).to_vec(),
            status_version: status.version,
            records: encoder.finish().ok()?.as_slice().to_vec(),
        })
    }

    /// Returns a state that holds only this job.
    fn unpack(&self) -> State {
        const INTACT: &str = "`pack` wrote the records, and the state's digest covers them";
        let mut bytes = Vec::new();
        DeflateDecoder::new(self.records.as_slice()).read_to_end(&mut bytes).expect(INTACT);
        let rows: Vec<(Index, Write)> = codec::decode(&bytes).expect(INTACT);
        State::import(Index::default(), rows).expect(INTACT)
    }
}

/// The archived jobs that were read through one copy of the state. They are dropped with that copy,
/// or when it changes, so code that reads many archived jobs clones the state for each.
///
/// This is a trie of the ids' digits in base 4. Its nodes are written once, so it can grow while it
/// is borrowed.
#[derive(derive_more::Debug, Default)]
#[debug("..")]
pub(crate) struct UnpackedJobs(OnceLock<Box<UnpackedJob>>);

struct UnpackedJob {
    id: JobId,
    /// The type is hidden so that `State` does not contain itself. Otherwise rustc cannot cache its
    /// proof that the tables are `Send`, and repeats it thousands of times in the servers.
    state: Box<dyn Borrow<State> + Send + Sync>,
    children: [UnpackedJobs; 4],
}

impl UnpackedJobs {
    pub(crate) fn get_or_unpack(&self, id: JobId, archived: &ArchivedJob) -> &State {
        let mut node = self;
        let mut digits = id.0;
        loop {
            let job = node.0.get_or_init(|| {
                let state = Box::new(archived.unpack());
                Box::new(UnpackedJob { id, state, children: Default::default() })
            });
            if job.id == id {
                return (*job.state).borrow();
            }
            node = &job.children[(digits % 4) as usize];
            digits /= 4;
        }
    }
}

/// A copy starts empty.
impl Clone for UnpackedJobs {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// The cache does not distinguish states.
impl PartialEq for UnpackedJobs {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for UnpackedJobs {}

impl State {
    /// Returns the tables that hold a job's job, status, gang, replica and event records, whether
    /// it is archived or not.
    pub fn tables_of(&self, id: JobId) -> &Tables {
        self.holder_of(id).tables()
    }

    /// A job's events, oldest first.
    pub fn events_of(&self, id: JobId) -> impl DoubleEndedIterator<Item = &Event> {
        let range = (id, EventId(0))..=(id, EventId(u64::MAX));
        self.tables_of(id).events.range(range).map(|(_, event)| event)
    }

    /// Whether the job exists and is in the archive.
    pub fn is_archived(&self, id: JobId) -> bool {
        self.tables().archive.get(&id).is_some()
    }

    /// The number of jobs, including those in the archive.
    pub fn job_count(&self) -> usize {
        self.tables().jobs.len() + self.tables().archive.len()
    }

    /// Whether a job is outside the archive, has ended, holds nothing and is not being deleted.
    pub fn may_archive(&self, id: JobId) -> bool {
        let tables = self.tables();
        tables.statuses.get(&id).is_some_and(|status| status.phase.is_final())
            && tables.gangs.get(&id).is_some_and(|gang| gang.phase == GangPhase::Released)
            && tables.jobs.get(&id).is_some_and(|job| job.deleting.is_none())
    }
}
