//! Serves the log of a rank in any generation, with all its containers: either its tail and new
//! output, or the whole log.

use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::response::{self, HttpResponse, driver_status};
use muster_apiserver::{Caller, RestContext};
use muster_model::{Rank, ReplicaId};
use muster_proto::v1::{LogCall, LogLine};
use muster_state::Job;
use serde_json::Value;

use super::subject::{Result, Subject, not_found};
use super::view::{MAX_STREAM_DURATION, View};

/// Number of existing lines that a page receives first.
const TAIL_LINES: u64 = 300;
/// Separates the output from the reason why the log failed (ASCII record separator). Must match
/// `log.js`.
const FAILURE_MARK: u8 = 0x1e;

pub(super) async fn open(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
) -> Result<HttpResponse> {
    let subject = Subject::from_query(query)?;
    subject.require_logs(caller)?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let is_whole = query.flag("whole");
    let name = query.get("rank").unwrap_or_default();
    let empty = response::bytes(200, "text/plain; charset=utf-8", Vec::new());
    let job = match subject.job(&state) {
        // The page's stream will soon report that the job is gone.
        Err(_) if !is_whole => return Ok(empty),
        job => job?,
    };
    let rank =
        job.gang.ranks().map(|(rank, ..)| rank).find(|rank| job.gang.rank_name(*rank) == name);
    let rank = rank.ok_or_else(|| not_found(format!("{} has no rank {name:?}", job.key)))?;
    let generation = query.get("generation").and_then(|text| text.parse().ok());
    let generation =
        generation.ok_or_else(|| ApiStatus::bad_request("generation must be a number"))?;
    // The node of an earlier generation is unknown, so all nodes are queried.
    let replica = state.replica(ReplicaId { job: job.id, rank }).filter(|replica| {
        // The page knows only the gang's generation, and shows the latest run of an array's index.
        replica.index.is_some()
            || (replica.fence.generation.0..=replica.current_fence().generation.0)
                .contains(&generation)
    });
    let generation = replica.map_or(generation, |replica| replica.fence.generation.0);

    let follow = !is_whole && replica.is_some_and(|replica| !replica.phase.is_exited());
    let request = LogCall {
        job_uid: job.uid.to_string(),
        replica: name.to_owned(),
        generation,
        follow,
        tail: (!is_whole).then_some(TAIL_LINES),
        container: None,
    };
    let node = replica.map(|replica| state.node_with_logs(job, replica.node));
    let reader = context.calls.read_log(node, request);
    let chunks = stream::unfold(Some(reader), move |reader| async move {
        let mut reader = reader?;
        Some(match reader.next().await {
            Ok(lines) => {
                let mut text = text(&lines?);
                text.retain(|byte| is_whole || *byte != FAILURE_MARK);
                (Ok(text), Some(reader))
            }
            // Fail the download, so that a partial log is not saved as complete.
            Err(error) if is_whole => (Err(error), None),
            Err(error) => (Ok([&[FAILURE_MARK], error.to_string().as_bytes()].concat()), None),
        })
    });
    // A page reopens its log whenever it reopens its stream.
    let max_duration = if follow { MAX_STREAM_DURATION } else { Duration::MAX };
    let chunks = chunks.take_until(tokio::time::sleep(max_duration));
    Ok(empty.map(|_| Body::from_stream(chunks)))
}

fn text(lines: &[LogLine]) -> Vec<u8> {
    let mut text = Vec::new();
    for line in lines {
        text.extend_from_slice(&line.text);
        if !line.partial {
            text.push(b'\n');
        }
    }
    text
}

/// Returns the most relevant log of a job that has run: that of the rank that failed, or else of
/// the first rank.
pub(super) fn most_relevant(view: View<'_>, job: &Job) -> Option<Value> {
    let subject =
        Subject::new(&job.key.kind.0, job.key.namespace.as_str(), job.key.name.as_str()).ok()?;
    subject.require_logs(view.caller).ok()?;
    let gang =
        view.state.gang(job.id).filter(|gang| gang.opened.is_some() || gang.failure.is_some())?;
    let mut log = subject.reference();
    log["rank"] =
        job.gang.rank_name(gang.failure.as_ref().map_or(Rank(0), |failure| failure.rank)).into();
    log["generation"] = gang.generation.0.into();
    Some(log)
}
