//! What a node remembers about a job's use of a claim. Everything here blocks.
//!
//! The file system does not say which job has written a file. It says when, so the node records the
//! periods in which the job's replicas have run. That costs nothing at a first start, however many
//! files the claim has.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_disk::optional;
use muster_model::{Fence, Rank, Timestamp, Uid};
use muster_outputs::versions::Versions;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::ClaimDirectory;
use crate::merge::copy::{read_record, write_record};
use crate::shared::Key;

const RECORD_FILE: &str = "claim.json";
const DELIVERIES_FILE: &str = "deliveries.json";
/// Beyond this number, the oldest periods are joined.
const MAX_PERIODS: usize = 256;

/// Held while a record is changed. The lock of a merge would not do, because its holder waits for
/// other nodes.
pub(super) static CHANGING: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) claim: ClaimDirectory,
    /// `None` until the directory is known to exist.
    directory: Option<DirectoryId>,
    periods: Vec<Period>,
    /// When the job has run without this record: on the node from which the claim was moved here,
    /// or before such records were kept.
    unrecorded: Option<(SystemTime, SystemTime)>,
}

/// Tells a directory from a later one at its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DirectoryId {
    inode: u64,
    created: Option<SystemTime>,
}

/// The time in which one replica may have written.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Period {
    rank: Rank,
    fence: Fence,
    start: SystemTime,
    end: Option<SystemTime>,
}

/// A replica that is being prepared.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    pub(super) key: Key,
    /// When its gang first started, if it has.
    pub(super) first_start: Option<Timestamp>,
    /// Whether the directory may have files of the job although there is no record.
    pub(super) may_have_files: bool,
}

impl DirectoryId {
    fn of(claim: &ClaimDirectory) -> io::Result<Option<Self>> {
        let path = claim.path();
        let found = optional(&path, fs::metadata(&path))?;
        Ok(found.map(|found| Self { inode: found.ino(), created: found.created().ok() }))
    }
}

impl Record {
    /// Returns `None` if there is no record, or if its directory has been deleted or moved since.
    /// The job's files would otherwise count as deleted by the job.
    pub(crate) fn read(records: &Path) -> io::Result<Option<Self>> {
        let record: Option<Self> = read_record(&records.join(RECORD_FILE))?;
        let Some(record) = record else { return Ok(None) };
        let is_valid =
            record.directory.is_none() || record.directory == DirectoryId::of(&record.claim)?;
        Ok(is_valid.then_some(record))
    }

    fn write(&mut self, records: &Path) -> io::Result<()> {
        self.directory = DirectoryId::of(&self.claim)?;
        write_record(&records.join(RECORD_FILE), self)
    }

    /// Whether none of the job's replicas runs on this node.
    pub(super) fn has_ended(&self) -> bool {
        self.periods.iter().all(|period| period.end.is_some())
    }

    /// Whether an entry was created or modified while the job ran. A change of its mode or owner
    /// does not count, because init containers apply those to whole claims.
    pub(super) fn covers(&self, entry: &Metadata) -> bool {
        // Any job's write to a directory changes its modification time.
        let modified = if entry.is_dir() { None } else { entry.modified().ok() };
        let times = [modified, entry.created().ok()];
        let changed = UNIX_EPOCH + duration(entry.ctime(), entry.ctime_nsec());
        let is_in = |period: &Period| {
            let contains = |time: &SystemTime| {
                period.start <= *time && period.end.is_none_or(|end| *time <= end)
            };
            // A file that is older than the period may have any modification time.
            changed >= period.start && times.iter().flatten().any(contains)
        };
        // A move keeps only the modification time.
        let is_unrecorded = |((start, end), time)| (start..=end).contains(&time);
        self.periods.iter().any(is_in) || self.unrecorded.zip(modified).is_some_and(is_unrecorded)
    }
}

fn duration(seconds: i64, nanoseconds: i64) -> Duration {
    Duration::new(seconds.try_into().unwrap_or(0), nanoseconds.try_into().unwrap_or(0))
}

/// Returns the time that a file gets if it is written now. It lags behind the exact one.
pub(super) fn file_clock() -> SystemTime {
    let now = clock_gettime(ClockId::RealtimeCoarse);
    UNIX_EPOCH + duration(now.tv_sec, now.tv_nsec)
}

pub(super) fn begin_period(records: &Path, claim: ClaimDirectory, start: Start) -> io::Result<()> {
    let Start { key: (id, fence), first_start, may_have_files } = start;
    let _changing = CHANGING.lock();
    let now = file_clock();

    // Each step of a job is a gang of its own.
    let is_of_gang = |record: &Record| {
        first_start.is_some() || record.periods.iter().any(|period| period.fence == fence)
    };
    let mut record = if let Some(record) = Record::read(records)?.filter(is_of_gang) {
        Record { claim, ..record }
    } else {
        muster_disk::remove_tree(records)?;
        muster_disk::create_private_dir(records)?;
        let since = if may_have_files { first_start } else { None };
        let unrecorded = since.map(|since| (UNIX_EPOCH + Duration::from_millis(since.0), now));
        Record { claim, directory: None, periods: Vec::new(), unrecorded }
    };

    let periods = &mut record.periods;
    if !periods.iter().any(|period| period.rank == id.rank && period.fence == fence) {
        periods.push(Period { rank: id.rank, fence, start: now, end: None });
    }
    if periods.len() > MAX_PERIODS {
        let oldest = periods.remove(0);
        let next = &mut periods[0];
        next.start = next.start.min(oldest.start);
        next.end = next.end.zip(oldest.end).map(|(one, other)| one.max(other));
    }
    record.write(records)
}

pub(super) fn end_period(records: &Path, (id, fence): Key, end: SystemTime) -> io::Result<()> {
    let _changing = CHANGING.lock();
    let Some(mut record) = Record::read(records)? else { return Ok(()) };
    let is_own = |period: &&mut Period| period.rank == id.rank && period.fence == fence;
    match record.periods.iter_mut().find(is_own) {
        Some(period) if period.end.is_none() => period.end = Some(end),
        _ => return Ok(()),
    }
    record.write(records)
}

/// Returns the files that merges have put into the claim, and that the job's own last merge does
/// not account for. The job has not written them on this node, although they arrived while it ran.
pub(super) fn deliveries(records: &Path) -> io::Result<Versions> {
    read_record(&records.join(DELIVERIES_FILE))
}

pub(super) fn change_deliveries(
    records: &Path,
    change: impl FnOnce(&mut Versions),
) -> io::Result<()> {
    let _changing = CHANGING.lock();
    let before = deliveries(records)?;
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        return Ok(());
    }
    match write_record(&records.join(DELIVERIES_FILE), &after) {
        // The job has been deleted.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        written => written,
    }
}

/// Tells all jobs that use a claim on this node about files that a merge is about to deliver.
/// `all_records` has the records of all jobs.
pub(super) fn announce(
    all_records: &Path,
    claim: &ClaimDirectory,
    files: &Versions,
) -> io::Result<()> {
    for (job, _) in users(all_records, &claim.parent, &claim.name)? {
        let records = all_records.join(job.0).join(&claim.name);
        change_deliveries(&records, |known| known.0.extend(files.0.clone()))?;
    }
    Ok(())
}

/// Returns the jobs that have used the claim `name` in the directory `parent` on this node.
pub(super) fn users(
    all_records: &Path,
    parent: &Path,
    name: &str,
) -> io::Result<Vec<(Uid, Record)>> {
    let mut users = Vec::new();
    for job in muster_disk::entries(all_records)? {
        // A damaged record fails the merges of its own job.
        if let Ok(Some(record)) = Record::read(&job.path().join(name))
            && record.claim.parent == parent
        {
            users.push((Uid(job.file_name().to_string_lossy().into_owned()), record));
        }
    }
    Ok(users)
}
