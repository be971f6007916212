//! Checkpoints, generations and goodput of a job.

use muster_apiserver::{Caller, audit, status_of};
use muster_driver::Clock;
use muster_kinds::rfc3339;
use muster_model::{AccessRole, Checkpoint, CheckpointId, JobId, Millis, Timestamp};
use muster_proto::v1 as wire;
use muster_state::{
    Body, Ending, Goodput, OtherTraining, PinCheckpoint, RemoveCheckpoints, SaveOutcome, Span,
    State,
};
use serde_json::{Value, json};
use tonic::Status;

use super::api::ApiContext;
use super::apply::namespace;

pub(super) async fn get(
    context: &ApiContext,
    caller: &Caller,
    job: wire::TrainingRequest,
) -> Result<wire::TrainingReply, Status> {
    caller.require(AccessRole::Viewer, Some(&namespace(&job.namespace)?), "see checkpoints")?;
    let (job, _) = context.find(&job.kind, &job.namespace, &job.name).await?;
    context.read(|state| training_reply(state, job)).await
}

pub(super) async fn request(
    context: &ApiContext,
    caller: &Caller,
    job: wire::TrainingRequest,
) -> Result<wire::TrainingReply, Status> {
    let job = find_for_editor(context, caller, &job, "ask for checkpoints").await?;
    commit(context, job, Body::RequestCheckpoint(job)).await
}

pub(super) async fn remove(
    context: &ApiContext,
    caller: &Caller,
    request: wire::RemoveCheckpointsRequest,
) -> Result<wire::TrainingReply, Status> {
    let job = request.job.unwrap_or_default();
    let job = find_for_editor(context, caller, &job, "remove checkpoints").await?;
    let selected = context.read(|state| {
        let kept =
            state.tables().trainings.get(&job).into_iter().flat_map(|training| &training.kept);
        kept.map(|checkpoint| checkpoint.id)
            .filter(|id| request.names.contains(&id.to_string()))
            .collect()
    });
    let body = Body::RemoveCheckpoints(RemoveCheckpoints { job, checkpoints: selected.await? });
    commit(context, job, body).await
}

pub(super) async fn pin(
    context: &ApiContext,
    caller: &Caller,
    request: wire::PinCheckpointRequest,
) -> Result<wire::TrainingReply, Status> {
    let job = request.job.unwrap_or_default();
    let job = find_for_editor(context, caller, &job, "pin checkpoints").await?;
    let checkpoint = CheckpointId::of_folder(&request.checkpoint);
    if checkpoint.is_none() && !request.checkpoint.is_empty() {
        return Err(Status::invalid_argument("a checkpoint has a name such as step-00000100-g1"));
    }
    let body = Body::PinCheckpoint(PinCheckpoint { job, name: request.name, checkpoint });
    commit(context, job, body).await
}

async fn find_for_editor(
    context: &ApiContext,
    caller: &Caller,
    job: &wire::TrainingRequest,
    action: &str,
) -> Result<JobId, Status> {
    let namespace = namespace(&job.namespace)?;
    audit::object("jobs", namespace.as_str(), &job.name);
    caller.require(AccessRole::Editor, Some(&namespace), action)?;
    Ok(context.find(&job.kind, &job.namespace, &job.name).await?.0)
}

async fn commit(
    context: &ApiContext,
    job: JobId,
    body: Body,
) -> Result<wire::TrainingReply, Status> {
    context.driver.submit(None, body).await.map_err(|error| status_of(&error))?;
    context.read(|state| training_reply(state, job)).await
}

fn training_reply(state: &State, job: JobId) -> wire::TrainingReply {
    let training = state.tables().trainings.get(&job).cloned().unwrap_or_default();
    let timeline = state.tables().timelines.get(&job).cloned().unwrap_or_default();
    let now = Clock.now();
    let Goodput { productive, held } = timeline.goodput(now);
    let answered = |answer: &SaveOutcome| match &answer.outcome {
        Ok(checkpoint) => json!({"request": answer.request, "checkpoint": checkpoint.to_string()}),
        Err(reason) => json!({"request": answer.request, "error": reason}),
    };
    let aborted = training.order().closed.and_then(|closed| {
        Some(json!({"step": closed.checkpoint.step, "reason": closed.aborted?}))
    });
    let report = json!({
        "folder": training.settings.folder,
        "upload": training.settings.upload,
        "checkpoints": training.kept
            .iter()
            .map(|kept| checkpoint_json(kept, training.upload_error(kept.id)))
            .collect::<Value>(),
        "otherTrainings": training.others().iter().map(other_training_json).collect::<Value>(),
        "latest": training.latest().map(|latest| latest.id.to_string()),
        "lastAborted": aborted,
        "requested": training.requested,
        "answered": training.answered.as_ref().map(answered),
        "values": timeline.values,
        "goodput": seconds(productive) / seconds(held.max(Millis(1))),
        "productiveSeconds": seconds(productive),
        "heldSeconds": seconds(held),
        "generations": timeline.spans
            .iter()
            .map(|span| generation_json(span, now))
            .collect::<Value>(),
    });
    wire::TrainingReply { json: report.to_string().into_bytes() }
}

fn other_training_json(other: &OtherTraining) -> Value {
    json!({
        "command": other.command(),
        "folder": other.settings.folder,
        "checkpoints": other.kept.iter().map(|kept| checkpoint_json(kept, None)).collect::<Value>(),
    })
}

fn checkpoint_json(checkpoint: &Checkpoint, upload_error: Option<&str>) -> Value {
    json!({
        "name": checkpoint.id.to_string(),
        "step": checkpoint.id.step,
        "generation": checkpoint.id.generation,
        "shards": checkpoint.shards.count,
        "bytes": checkpoint.shards.bytes,
        "digest": format!("{:016x}", checkpoint.shards.digest),
        "committed": rfc3339(checkpoint.committed),
        "damage": checkpoint.damage,
        "pins": checkpoint.pins,
        "durability": checkpoint.durability,
        "uploadError": upload_error,
    })
}

fn generation_json(span: &Span, now: Timestamp) -> Value {
    let cause = span.end.as_ref().map(|end| match &end.reason {
        Ending::Succeeded => "succeeded",
        Ending::Stopped => "stopped",
        Ending::Failed(reason) => reason,
    });
    json!({
        "generation": span.fence.generation,
        "began": rfc3339(span.began),
        "seconds": seconds(span.until(now).since(span.began)),
        "startupSeconds": seconds(span.first_step.unwrap_or(span.until(now)).since(span.began)),
        "pausedSeconds": seconds(span.paused),
        "resumedStep": span.resumed,
        "savedStep": span.saved,
        "lastStep": span.step,
        "end": cause,
    })
}

fn seconds(span: Millis) -> f64 {
    span.0 as f64 / 1000.0
}
