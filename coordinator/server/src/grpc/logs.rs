//! The `Logs` call: merges the logs of a job's replicas into one stream.
//!
//! A log is opened as soon as its replica is ordered, so that the output of init containers is
//! visible while they run. If the agent disconnects, the log is reopened when it returns and
//! resumes at the same position.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use muster_apiserver::{IndexNumbers, with_code};
use muster_model::{ErrorCode, GangPhase, JobId, NodeId, ReplicaId};
use muster_proto::LogCursor;
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::LogReader;
use muster_state::{Job, State};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::api::ApiContext;

/// The number of chunks buffered for a client before backpressure reaches the agents.
const CHANNEL_CAPACITY: usize = 64;
const MAX_LINES_PER_CHUNK: usize = 512;
/// The delay before reopening a log that could not be read.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const LOG: TaskKind = TaskKind { name: "log-stream", on_stop: OnStop::Abort, on_end: OnEnd::Log };

type ChunkSender = mpsc::Sender<Result<wire::LogChunk, Status>>;

/// Starts streaming a job's logs for one generation or, when following, for the current and all
/// later generations.
pub(super) async fn logs(
    context: ApiContext,
    mut request: wire::LogsRequest,
) -> Result<ReceiverStream<Result<wire::LogChunk, Status>>, Status> {
    let (id, _) = context.find(&request.kind, &request.namespace, &request.name).await?;
    if !request.replicas.is_empty() {
        let wanted = std::mem::take(&mut request.replicas);
        let names = context.render(move |state| replica_names(state.job(id), wanted));
        request.replicas = names.await??;
    }
    let (chunks, stream) = mpsc::channel(CHANNEL_CAPACITY);
    let tasks = context.tasks.clone();
    tasks.spawn(LOG, async move {
        let logs = Logs {
            context,
            request,
            id,
            chunks: chunks.clone(),
            states: BTreeMap::new(),
            array: ArrayLogs::default(),
        };
        if let Err(status) = logs.run().await {
            let _ = chunks.send(Err(status)).await;
        }
        Ok::<(), Infallible>(())
    });
    Ok(ReceiverStream::new(stream))
}

/// Checks the names of replicas, turns the indexes of an array into names, and sorts the result.
fn replica_names(job: Option<&Job>, wanted: Vec<String>) -> Result<Vec<String>, Status> {
    let job = job.ok_or_else(|| Status::not_found("the job is gone"))?;
    let unknown = |message| with_code(tonic::Code::InvalidArgument, ErrorCode::NOT_FOUND, message);
    let mut known = Vec::new();
    for gang in job.gang.gangs() {
        known.extend(gang.ranks().map(|(rank, ..)| gang.rank_name(rank)));
    }
    let numbers = IndexNumbers::of_listed(job);

    let mut names = Vec::new();
    for name in wanted {
        let indexes = name.strip_prefix("index-").unwrap_or(&name);
        if known.contains(&name) {
            names.push(name);
        } else if let Some(numbers) = &numbers {
            let ranks = numbers.select(indexes).map_err(|error| unknown(error.to_string()))?;
            names.extend(ranks.iter().map(|rank| job.gang.rank_name(rank)));
        } else {
            let shown = known[..known.len().min(8)].join(", ");
            return Err(unknown(format!("there is no replica {name:?}; there are: {shown}")));
        }
    }
    names.sort_unstable();
    Ok(names)
}

struct Logs {
    context: ApiContext,
    request: wire::LogsRequest,
    id: JobId,
    chunks: ChunkSender,
    states: BTreeMap<LogKey, LogState>,
    array: ArrayLogs,
}

/// The logs of an array. It changes with each of its indexes, so only the changed ones are read.
#[derive(Default)]
struct ArrayLogs {
    /// The state that was read last.
    seen: Option<State>,
    /// The logs that have not been sent completely.
    unsent: BTreeMap<LogKey, AvailableLog>,
}

/// Identifies a log by replica name and generation.
type LogKey = (String, u32);

/// The state of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogState {
    /// The log is being sent.
    Open,
    /// Reading failed. Holds the position reached and the time of the next attempt.
    Broken(LogCursor, Instant),
    /// The log has been sent completely.
    Done,
}

/// The result of sending one log.
struct LogEnd {
    key: LogKey,
    /// The position at which reading failed, or `None` if the end of the log was reached.
    broken: Option<LogCursor>,
}

/// A log that is ready to be opened.
#[derive(Clone)]
struct AvailableLog {
    key: LogKey,
    /// See [`wire::LogChunk::index`].
    index: Option<u32>,
    node: Option<NodeId>,
    job_uid: String,
    /// Whether the gang has lost its nodes, possibly before the replica had a log.
    may_be_missing: bool,
}

/// The logs of a job at one point in time.
struct JobLogs {
    logs: Vec<AvailableLog>,
    /// Whether no further generation will start.
    is_finished: bool,
}

impl Logs {
    async fn run(mut self) -> Result<(), Status> {
        let watcher = self.context.hub.watch();
        let (ends, mut ended) = mpsc::channel(CHANNEL_CAPACITY);
        let mut is_finished = false;
        loop {
            let job_logs = self.available_logs().await?;
            // A broken log is reopened once more when the job ends: its agent has either just
            // reported the end or never will.
            let was_finished = is_finished;
            is_finished |= !self.request.follow
                || job_logs.as_ref().is_none_or(|job_logs| job_logs.is_finished);

            let mut next_retry = None;
            for log in job_logs.map(|job_logs| job_logs.logs).unwrap_or_default() {
                let sent = match self.states.get(&log.key) {
                    None => LogCursor::default(),
                    Some(LogState::Broken(sent, retry_at)) if !was_finished => {
                        if !is_finished && Instant::now() < *retry_at {
                            next_retry = Some(
                                next_retry.map_or(*retry_at, |next: Instant| next.min(*retry_at)),
                            );
                            continue;
                        }
                        *sent
                    }
                    Some(_) => continue,
                };
                self.open(log, sent, &ends);
            }

            if is_finished && self.states.values().all(|log_state| *log_state != LogState::Open) {
                return Ok(());
            }

            tokio::select! {
                _ = watcher.take(), if !is_finished => {}
                Some(LogEnd { key, broken }) = ended.recv() => {
                    let retry_at = Instant::now() + RETRY_INTERVAL;
                    let broken = broken.map(|sent| LogState::Broken(sent, retry_at));
                    self.states.insert(key, broken.unwrap_or(LogState::Done));
                }
                () = muster_service::sleep_until(next_retry) => {}
                () = self.chunks.closed() => return Err(Status::cancelled("the reader is gone")),
            }
        }
    }

    async fn available_logs(&mut self) -> Result<Option<JobLogs>, Status> {
        let id = self.id;
        let request = self.request.clone();
        let seen = self.array.seen.take();
        let read = self.context.read(move |state| {
            let is_array = state.job(id).is_some_and(|job| job.gang.scheduling.array.is_some());
            (available_logs(state, seen.as_ref(), id, &request), is_array.then(|| state.clone()))
        });
        let (mut job_logs, array_state) = read.await?;
        self.array.seen = array_state;
        if let Some(JobLogs { logs, .. }) = job_logs.as_mut()
            && self.array.seen.is_some()
        {
            self.array.unsent.extend(logs.drain(..).map(|log| (log.key.clone(), log)));
            self.array.unsent.retain(|key, _| self.states.get(key) != Some(&LogState::Done));
            logs.extend(self.array.unsent.values().cloned());
        }
        Ok(job_logs)
    }

    /// Sends one log to the client in its own task, so that a silent rank does not block
    /// the others.
    fn open(&mut self, log: AvailableLog, sent: LogCursor, ends: &mpsc::Sender<LogEnd>) {
        self.states.insert(log.key.clone(), LogState::Open);
        let reader = self.context.calls.read_log(
            log.node,
            wire::LogCall {
                job_uid: log.job_uid,
                replica: log.key.0.clone(),
                generation: log.key.1,
                follow: self.request.follow,
                // `tail` applies only to the first attempt, because the last lines have
                // changed since.
                tail: if sent.is_at_start() { self.request.tail } else { None },
                container: None,
            },
        );
        let forwarder = LogForwarder {
            key: log.key,
            index: log.index,
            may_be_missing: log.may_be_missing || self.request.follow,
            chunks: self.chunks.clone(),
        };
        let ends = ends.clone();
        self.context.tasks.spawn(LOG, async move {
            let key = forwarder.key.clone();
            let broken = forwarder.run(reader, sent).await;
            let _ = ends.send(LogEnd { key, broken }).await;
            Ok::<(), Infallible>(())
        });
    }
}

/// Forwards one log to the client.
struct LogForwarder {
    key: LogKey,
    index: Option<u32>,
    may_be_missing: bool,
    chunks: ChunkSender,
}

impl LogForwarder {
    /// Sends the lines after `sent`. Returns the position reached if reading failed and should
    /// be retried.
    async fn run(self, mut reader: LogReader, mut sent: LogCursor) -> Option<LogCursor> {
        sent.rewind();
        loop {
            let next = tokio::select! {
                next = reader.next() => next,
                () = self.chunks.closed() => return None,
            };
            match next {
                Ok(Some(mut lines)) => {
                    sent.advance(&mut lines);
                    for lines in lines.chunks(MAX_LINES_PER_CHUNK) {
                        if self.chunks.send(Ok(self.chunk(lines.to_vec(), false))).await.is_err() {
                            return None;
                        }
                    }
                }
                Ok(None) => {
                    let _ = self.chunks.send(Ok(self.chunk(Vec::new(), true))).await;
                    return None;
                }
                // A rank that never started has no log. That is no error while more may come.
                Err(_) if self.may_be_missing => return Some(sent),
                Err(error) => {
                    let message = format!("{}: {error}", self.key.0);
                    let _ = self.chunks.send(Err(Status::not_found(message))).await;
                    return None;
                }
            }
        }
    }

    fn chunk(&self, lines: Vec<wire::LogLine>, ended: bool) -> wire::LogChunk {
        wire::LogChunk {
            replica: self.key.0.clone(),
            generation: self.key.1,
            lines,
            ended,
            index: self.index,
        }
    }
}

/// Returns the logs of an array's indexes, or of those that have changed since `seen`. Each index
/// has generations of its own.
fn index_logs(
    state: &State,
    seen: Option<&State>,
    job: &Job,
    request: &wire::LogsRequest,
) -> Vec<AvailableLog> {
    let replicas = &state.tables_of(job.id).replicas;
    let ids: Vec<ReplicaId> = match seen {
        Some(seen) => replicas
            .changed_since(&seen.tables_of(job.id).replicas)
            .filter(|id| id.job == job.id)
            .copied()
            .collect(),
        None => state.replicas_of(job.id).map(|(id, _)| id).collect(),
    };
    let listed = job.gang.roles.first().and_then(|role| role.pod.options().array_indexes());
    let logs = ids.into_iter().filter_map(|id| {
        let replica = state.replica(id)?;
        let latest = replica.fence.generation.0;
        let generation = if request.generation == 0 { latest } else { request.generation };
        (generation <= latest).then(|| AvailableLog {
            key: (job.gang.rank_name(id.rank), generation),
            index: listed.as_ref().and_then(|listed| listed.get(id.rank.0)),
            node: (generation == latest).then(|| state.node_with_logs(job, replica.node)),
            job_uid: job.uid.to_string(),
            may_be_missing: false,
        })
    });
    let names = &request.replicas;
    logs.filter(|log| names.is_empty() || names.binary_search(&log.key.0).is_ok()).collect()
}

/// Returns the logs of the steps that have succeeded: their last ones, or those of `wanted` if it
/// is not 0.
fn finished_logs(state: &State, job: &Job, wanted: u32) -> Vec<AvailableLog> {
    let mut logs = Vec::new();
    for finished in job.finished_ranks().filter_map(|rank| job.finished_replica(rank)) {
        let last = finished.replica.fence.generation.0;
        let generation = if wanted == 0 { last } else { wanted };
        if job.generation_before(finished.position).0 < generation && generation <= last {
            let node = state.node_with_logs(job, finished.replica.node);
            logs.push(AvailableLog {
                key: (finished.gang.rank_name(finished.rank), generation),
                index: None,
                node: (generation == last).then_some(node),
                job_uid: job.uid.to_string(),
                // The loss of an initializer's node must not hide the output of the training.
                may_be_missing: state.node(node).is_none_or(|node| !node.phase.is_ready()),
            });
        }
    }
    logs
}

fn available_logs(
    state: &State,
    seen: Option<&State>,
    id: JobId,
    request: &wire::LogsRequest,
) -> Option<JobLogs> {
    let job = state.job(id)?;
    let status = state.status(id)?;
    let gang = state.gang(id)?;
    let ended = status.phase.is_final() || job.deleting.is_some();
    let is_finished = ended && gang.phase == GangPhase::Released;
    if job.gang.scheduling.array.is_some() {
        let is_finished = is_finished || request.generation != 0;
        return Some(JobLogs { logs: index_logs(state, seen, job, request), is_finished });
    }

    let generation = match request.generation {
        0 => gang.generation.0,
        wanted => wanted,
    };
    let current = generation == gang.generation.0;
    let before_step = job.generation_before(job.gang.step()).0;

    // A job that is suspended or queued again keeps its output. A client that follows it waits for
    // the next generation.
    let is_idle = !request.follow && matches!(gang.phase, GangPhase::Released | GangPhase::Waiting);
    let logs = job.gang.ranks().filter_map(|(rank, ..)| {
        let replica = state.replica(ReplicaId { job: id, rank });
        // A replica has a log from the moment it is ordered; its init containers write to it
        // first. The agent receives the order before the request for the log.
        let ordered =
            replica.is_some_and(|replica| replica.current_fence().generation.0 == generation);

        // A replica that has succeeded may not run again in later generations, and one that
        // survives a restart continues its old log.
        let generation = match replica.filter(|replica| replica.phase.is_success() || ordered) {
            Some(done) if current => done.fence.generation.0,
            _ => generation,
        };
        (generation > before_step && (ordered || !current || is_finished || is_idle)).then(|| {
            AvailableLog {
                key: (job.gang.rank_name(rank), generation),
                index: None,
                node: replica.map(|replica| state.node_with_logs(job, replica.node)),
                job_uid: job.uid.to_string(),
                may_be_missing: current && gang.phase == GangPhase::Waiting,
            }
        })
    });
    let logs = finished_logs(state, job, request.generation).into_iter().chain(logs);
    let logs =
        logs.filter(|log| request.replicas.is_empty() || request.replicas.contains(&log.key.0));

    Some(JobLogs { logs: logs.collect(), is_finished: is_finished || request.generation != 0 })
}
