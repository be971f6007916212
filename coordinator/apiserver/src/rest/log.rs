//! `pods/log`.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, Response, header};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_driver::Clock;
use muster_model::{NodeId, ObjectMeta, ReplicaPhase, Timestamp};
use muster_proto::v1::{LogCall, LogLine};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::LogReader;
use muster_state::State;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::context::{ResourceRequest, RestContext};
use super::read::{bad_request, target_entry};
use super::response::{HttpResponse, driver_status};
use crate::objects::PlacedReplica;

/// Number of chunks buffered before backpressure reaches the agent.
const CHANNEL_CAPACITY: usize = 64;

const LOG_TASK: TaskKind =
    TaskKind { name: "rest-log", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The name of Katib's metrics collector sidecar.
const KATIB_COLLECTOR: &str = "metrics-logger-and-collector";

/// The filtering and formatting options of a log request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LogOptions {
    timestamps: bool,
    /// Earlier lines are skipped. In nanoseconds since the Unix epoch.
    since_ns: u64,
    /// Maximum number of bytes to send.
    limit: Option<u64>,
}

/// The replica whose log is read, and its node.
struct LogSource {
    job_uid: String,
    replica: String,
    generation: u32,
    has_restarted: bool,
    node: NodeId,
    is_prepared: bool,
    containers: Vec<String>,
    main: String,
}

pub(super) async fn log(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let query = &request.query;
    let name = &request.target.name;
    let options = LogOptions::from_query(query)?;
    let tail = query.number("tailLines").map_err(bad_request)?;
    let entry = target_entry(context, request).await?;
    let uid = entry.object.uid().to_owned();
    let replica = entry.replica;
    let source =
        context.driver.read_linearizable(move |state| find_source(state, replica, &uid)).await;
    let source = source.map_err(|error| driver_status(&error))?;

    let containers: Vec<&str> = entry.object["spec"]["containers"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|container| container["name"].as_str())
        .collect();

    let first = containers.first().copied().unwrap_or("main").to_owned();
    let is_trial = entry.object.label("katib.kubeflow.org/trial").is_some();
    let container = match query.get("container") {
        // Katib's clients read a trial's output from this sidecar, so serve the main container's
        // log.
        Some(KATIB_COLLECTOR) if is_trial => &first,
        Some(named) => named,
        None => &first,
    };

    let waiting = |reason: &str| {
        ApiStatus::bad_request(format!(
            "container {container:?} in pod {name:?} is waiting to start: {reason}"
        ))
    };

    let source = source.ok_or_else(|| waiting("the pod has not been scheduled yet"))?;
    if !source.containers.iter().any(|candidate| candidate == container) {
        return Err(ApiStatus::bad_request(format!(
            "container {container} is not valid for pod {name}; it has: {}",
            source.containers.join(", ")
        )));
    }

    let generation = if query.flag("previous") {
        source.has_restarted.then(|| source.generation - 1).ok_or_else(|| {
            ApiStatus::bad_request(format!(
                "previous terminated container {container:?} in pod {name:?} not found"
            ))
        })?
    } else if source.is_prepared {
        source.generation
    } else {
        return Err(waiting("ContainerCreating"));
    };

    let follow = query.flag("follow");
    let call = LogCall {
        job_uid: source.job_uid,
        replica: source.replica,
        generation,
        follow,
        tail,
        // The containers of a pod share one log. An empty name selects the main container.
        container: Some(if *container == source.main {
            String::new()
        } else {
            container.to_owned()
        }),
    };

    let mut reader = context.calls.read_log(Some(source.node), call);
    // Read the first lines before responding, so that a failure becomes an error status.
    let first = reader.next().await.map_err(|error| ApiStatus {
        // Clients retry for a long time and the node may never return, so set `retry_after` only
        // when the log is being followed.
        retry_after: follow.then_some(1),
        ..ApiStatus::new(
            StatusReason::ServiceUnavailable,
            format!("the log of pod {name:?} cannot be read: {error}"),
        )
    })?;

    let (chunks, stream) = mpsc::channel(CHANNEL_CAPACITY);
    context.tasks.spawn(LOG_TASK, async move {
        send(first, reader, options, chunks).await;
        Ok::<(), Infallible>(())
    });

    let mut response =
        Response::new(Body::from_stream(ReceiverStream::new(stream).map(Ok::<_, Infallible>)));
    let content_type = HeaderValue::from_static("text/plain");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}

fn find_source(
    state: &State,
    replica: Option<muster_model::ReplicaId>,
    uid: &str,
) -> Option<LogSource> {
    // A standalone pod has exactly one replica.
    let replica = replica.or_else(|| {
        let job = state.job_by_uid(&muster_model::Uid(uid.to_owned()))?;
        state.replicas_of(job).next().map(|(id, _)| id)
    })?;
    let job = state.job(replica.job)?;
    let PlacedReplica { gang, rank, replica: record, restarts, .. } =
        PlacedReplica::find(state, replica)?;
    let pod = &gang.role(record.role).pod;
    let containers = pod.init_containers.iter().chain(&pod.containers);
    Some(LogSource {
        job_uid: job.uid.to_string(),
        replica: gang.rank_name(rank),
        has_restarted: restarts > 0,
        generation: record.fence.generation.0,
        node: state.node_with_logs(job, record.node),
        is_prepared: !matches!(record.phase, ReplicaPhase::Assigned),
        containers: containers.map(|container| container.name.clone()).collect(),
        main: pod.containers.get(pod.main).map(|main| main.name.clone()).unwrap_or_default(),
    })
}

async fn send(
    mut lines: Option<Vec<LogLine>>,
    mut reader: LogReader,
    options: LogOptions,
    chunks: mpsc::Sender<Bytes>,
) {
    let mut remaining = options.limit.unwrap_or(u64::MAX);
    while let Some(batch) = lines {
        let mut text = Vec::new();
        for line in batch.iter() {
            options.write(line, &mut text);
        }
        let max_len = usize::try_from(remaining).unwrap_or(usize::MAX);
        text.truncate(max_len);
        remaining -= text.len() as u64;
        if !text.is_empty() && chunks.send(text.into()).await.is_err() {
            return;
        }
        if remaining == 0 {
            return;
        }
        let next = tokio::select! {
            next = reader.next() => next,
            () = chunks.closed() => return,
        };
        // If the stream fails, end the log, as Kubernetes does when a node disappears. Clients
        // reconnect.
        lines = next.unwrap_or_default();
    }
}

impl LogOptions {
    fn from_query(query: &Query) -> Result<Self, ApiStatus> {
        let now_ns = Clock.wall().0.saturating_mul(1_000_000);
        let seconds = query.number("sinceSeconds").map_err(bad_request)?;
        let from_seconds =
            seconds.map(|seconds| now_ns.saturating_sub(seconds.saturating_mul(1_000_000_000)));
        let from_time = match query.get("sinceTime") {
            None => None,
            Some(text) => Some(time_ns(text).ok_or_else(|| {
                ApiStatus::bad_request(format!(
                    "sinceTime must be a time such as 2026-11-23T09:35:06Z, but is {text:?}"
                ))
            })?),
        };
        if from_seconds.is_some() && from_time.is_some() {
            let message = "at most one of sinceTime or sinceSeconds may be specified";
            return Err(ApiStatus::bad_request(message));
        }
        Ok(Self {
            timestamps: query.flag("timestamps"),
            since_ns: from_seconds.or(from_time).unwrap_or(0),
            limit: query.number("limitBytes").map_err(bad_request)?,
        })
    }

    fn write(&self, line: &LogLine, text: &mut Vec<u8>) {
        if line.time_ns < self.since_ns {
            return;
        }
        if self.timestamps {
            let whole = muster_kinds::rfc3339(Timestamp(line.time_ns / 1_000_000));
            let seconds = whole.trim_end_matches('Z');
            let fraction = line.time_ns % 1_000_000_000;
            text.extend_from_slice(format!("{seconds}.{fraction:09}Z ").as_bytes());
        }
        text.extend_from_slice(&line.text);
        if !line.partial {
            text.push(b'\n');
        }
    }
}

/// Parses an RFC 3339 time into nanoseconds since the Unix epoch.
fn time_ns(text: &str) -> Option<u64> {
    let seconds = muster_apimachinery::parse_time(text)?;
    seconds.checked_mul(1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_written_as_asked_for() {
        let line = |time_ns, text: &str, source: &str| LogLine {
            time_ns,
            text: text.as_bytes().to_vec().into(),
            source: source.into(),
            ..LogLine::default()
        };

        let second = 1_700_000_000_000_000_000;
        let lines = [
            line(second - 1, "early", ""),
            line(second, "rank", "1"),
            LogLine { partial: true, ..line(second + 6, "half ", "") },
            line(second + 7, "whole", ""),
        ];

        let options = LogOptions { timestamps: false, since_ns: second, limit: None };

        let written = |options: &LogOptions| {
            let mut text = Vec::new();
            for line in lines.iter() {
                options.write(line, &mut text);
            }
            String::from_utf8(text).unwrap()
        };
        assert_eq!(written(&options), "rank\nhalf whole\n");
        let dated = LogOptions { timestamps: true, ..options };
        assert!(written(&dated).starts_with("2023-11-14T22:13:20.000000000Z rank\n"));
    }
}
