//! The log of a rank in any generation, with all its containers: its end and what follows, or all of it.

use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::answer::{self, Answer, driver_status};
use muster_apiserver::{Caller, RestContext};
use muster_model::{Rank, ReplicaId};
use muster_proto::v1::{LogCall, LogLine};
use muster_state::Job;
use serde_json::Value;

use super::subject::{Result, Subject, not_found};
use super::view::{MAX_STREAM_DURATION, View};

/// How many lines a page begins with.
const TAIL: u64 = 300;
/// Separates the output from the reason why the log broke off (ASCII record separator). `log.js` has it, too.
const FAILURE_MARK: u8 = 0x1e;

pub(super) async fn open(context: &RestContext, caller: &Caller, query: &Query) -> Result<Answer> {
    let subject = Subject::of(query)?;
    subject.require_logs(caller)?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let (is_whole, name) = (query.flag("whole"), query.get("rank").unwrap_or_default());
    let empty = answer::bytes(200, "text/plain; charset=utf-8", Vec::new());
    let job = match subject.job(&state) {
        // The page is about to hear that the job is gone.
        Err(_) if !is_whole => return Ok(empty),
        job => job?,
    };
    let rank =
        job.gang.ranks().map(|(rank, ..)| rank).find(|rank| job.gang.rank_name(*rank) == name);
    let rank = rank.ok_or_else(|| not_found(format!("{} has no rank {name:?}", job.key)))?;
    let generation = query.get("generation").and_then(|text| text.parse().ok());
    let generation =
        generation.ok_or_else(|| ApiStatus::bad_request("generation must be a number"))?;
    // Where an earlier generation ran is not known, so all nodes are asked.
    let replica = state.replica(ReplicaId { job: job.id, rank }).filter(|replica| {
        (replica.fence.generation.0..=replica.current_fence().generation.0).contains(&generation)
    });
    let generation = replica.map_or(generation, |replica| replica.fence.generation.0);

    let follow = !is_whole && replica.is_some_and(|replica| !replica.phase.is_exited());
    let request = LogCall {
        job_uid: job.uid.to_string(),
        replica: name.to_owned(),
        generation,
        follow,
        tail: (!is_whole).then_some(TAIL),
        container: None,
    };
    let reader = context.calls.read_log(replica.map(|replica| replica.node), request);
    let pieces = stream::unfold(Some(reader), move |reader| async move {
        let mut reader = reader?;
        Some(match reader.next().await {
            Ok(lines) => {
                let mut text = text(&lines?);
                text.retain(|byte| is_whole || *byte != FAILURE_MARK);
                (Ok(text), Some(reader))
            }
            // A part must not be saved as if it were all.
            Err(why) if is_whole => (Err(why), None),
            Err(why) => (Ok([&[FAILURE_MARK], why.to_string().as_bytes()].concat()), None),
        })
    });
    // A page opens its log again whenever it has opened its stream again.
    let longest = if follow { MAX_STREAM_DURATION } else { Duration::MAX };
    let pieces = pieces.take_until(tokio::time::sleep(longest));
    Ok(empty.map(|_| Body::from_stream(pieces)))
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

/// The log that says most about a job that has run: that of the rank that is blamed, or else of the first.
pub(super) fn of_interest(view: View<'_>, job: &Job) -> Option<Value> {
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
