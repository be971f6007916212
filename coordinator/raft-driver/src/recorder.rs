//! Writes the applied records in batches on a background thread.
//!
//! No caller waits for them, because they are a cache of the log and the snapshot. After a crash
//! the records may be some entries behind; those entries are applied again from the log.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use muster_state::State;
use muster_store::{Applied, RebuildTarget, RecordError, RecordStore, RecordWrite, TableId};
use tracing::warn;

use crate::request_batches::{RequestBatches, is_batched};
use crate::snapshot;

/// Maximum number of queued entries. The Raft thread blocks when the queue is full.
const QUEUE_CAPACITY: usize = 64;
/// A batch is written once it has this many writes.
const MAX_BATCH_WRITES: usize = 4096;
/// A batch is written once it has this many bytes.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// A batch is written at the latest this long after its first write.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(100);

/// The handle of the thread that writes the applied records.
pub(crate) struct Recorder {
    jobs: SyncSender<RecorderTask>,
    /// Returns the record store when it ends.
    thread: JoinHandle<Option<RecordStore>>,
}

enum RecorderTask {
    Write(Vec<RecordWrite>, Applied),
    Flush,
}

impl Recorder {
    /// Starts the thread.
    pub(crate) fn start(store: RecordStore, batches: RequestBatches) -> std::io::Result<Self> {
        Self::spawn(move || Some(store), batches)
    }

    /// Starts the thread, which first writes the records of `state`. A leader must not wait for it.
    pub(crate) fn start_rebuilding(target: RebuildTarget, state: State) -> std::io::Result<Self> {
        let open = move || rebuild(target, &state).inspect_err(warn_unwritable).ok();
        Self::spawn(open, RequestBatches::default())
    }

    fn spawn(
        open: impl FnOnce() -> Option<RecordStore> + Send + 'static,
        batches: RequestBatches,
    ) -> std::io::Result<Self> {
        let (jobs, queue) = sync_channel(QUEUE_CAPACITY);
        let thread = std::thread::Builder::new().name("records".into()).spawn(move || {
            let store = open()?;
            write(&store, batches, &queue);
            Some(store)
        })?;
        Ok(Self { jobs, thread })
    }

    /// Queues the writes of an entry. Returns whether the thread is still running.
    pub(crate) fn record(&self, writes: Vec<RecordWrite>, applied: Applied) -> bool {
        self.jobs.send(RecorderTask::Write(writes, applied)).is_ok()
    }

    /// Queues a flush to disk.
    pub(crate) fn flush(&self) {
        // If the thread has ended, it has already logged the reason.
        let _ = self.jobs.send(RecorderTask::Flush);
    }

    /// Writes everything that is queued and returns the store, or `None` if the thread has none.
    pub(crate) fn finish(self) -> Option<RecordStore> {
        drop(self.jobs);
        self.thread.join().ok().flatten()
    }
}

/// Replaces the records in a folder with those of `state`.
pub(crate) fn rebuild(target: RebuildTarget, state: &State) -> Result<RecordStore, RecordError> {
    let records = state.export().map(|(version, write)| snapshot::record(version, &write));
    let index = muster_store::Index(state.applied().0);
    let applied = Applied { index, digest: Bytes::from(state.digest().to_string()) };
    target.rebuild(records, &applied)
}

fn warn_unwritable(error: &RecordError) {
    warn!(%error, "the applied records cannot be written; they are rebuilt at the next start");
}

fn write(store: &RecordStore, mut batches: RequestBatches, queue: &Receiver<RecorderTask>) {
    let mut buffer = WriteBuffer::default();
    let mut write_out = |buffer: &mut WriteBuffer| buffer.write_out(store, &mut batches);
    loop {
        let job = match buffer.due {
            None => queue.recv().map_err(RecvTimeoutError::from),
            Some(due) => queue.recv_timeout(due.saturating_duration_since(Instant::now())),
        };
        let is_closed = matches!(job, Err(RecvTimeoutError::Disconnected));
        let result = match job {
            Ok(RecorderTask::Write(writes, applied)) => {
                buffer.add(writes, applied);
                if buffer.is_full() { write_out(&mut buffer) } else { Ok(()) }
            }
            Ok(RecorderTask::Flush) => write_out(&mut buffer).and_then(|()| store.flush()),
            Err(_) => write_out(&mut buffer),
        };
        if let Err(error) = result {
            warn_unwritable(&error);
            return;
        }
        if is_closed {
            return;
        }
    }
}

/// Buffered writes. Only the last value of each key is kept.
#[derive(Default)]
struct WriteBuffer {
    writes: BTreeMap<(TableId, Bytes), Option<Bytes>>,
    /// Request outcomes, which are written only once.
    outcomes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    applied: Option<Applied>,
    /// The deadline for writing the buffer.
    due: Option<Instant>,
}

impl WriteBuffer {
    fn add(&mut self, writes: Vec<RecordWrite>, applied: Applied) {
        for RecordWrite { table, key, value } in writes {
            self.bytes += value.as_ref().map_or(0, Bytes::len);
            if is_batched(table, &key) {
                self.outcomes.push((key, value));
            } else {
                self.writes.insert((table, key), value);
            }
        }
        self.applied = Some(applied);
        self.due.get_or_insert_with(|| Instant::now() + MAX_BATCH_DELAY);
    }

    fn is_full(&self) -> bool {
        self.writes.len() + self.outcomes.len() >= MAX_BATCH_WRITES || self.bytes >= MAX_BATCH_BYTES
    }

    fn write_out(
        &mut self,
        store: &RecordStore,
        batches: &mut RequestBatches,
    ) -> Result<(), RecordError> {
        let Self { writes, outcomes, applied, .. } = std::mem::take(self);
        let Some(applied) = applied else { return Ok(()) };
        let writes = writes.into_iter();
        let writes = writes.map(|((table, key), value)| RecordWrite { table, key, value });
        store.apply(&writes.chain(batches.batch(outcomes)).collect::<Vec<_>>(), &applied)
    }
}
