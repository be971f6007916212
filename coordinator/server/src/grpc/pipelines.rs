//! The `FollowPipelineRun` and `LocateArtifacts` calls: the progress of a pipeline run, and where
//! its artifacts are.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_apiserver::{Caller, LeaderView, job_summary, status_of};
use muster_controllers::{RunProgress, run_progress};
use muster_kinds::pipelines::{RUNS, RunState};
use muster_model::{ObjectKey, Timestamp, Uid};
use muster_pipelines::{StepFolder, TaskProgress, TaskState};
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::FolderSurvey;
use muster_state::State;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::api::ApiContext;
use super::apply;
use super::objects::ObjectType;

const FOLLOW: TaskKind =
    TaskKind { name: "pipeline run", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// Each update renders the whole run. To bound the CPU cost, it is followed by a pause of this many
/// times its duration, and at least [`MIN_PAUSE`].
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// The reasons why steps wait change without a commit, so progress is also refreshed at
/// this interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

type ProgressResult = Result<wire::PipelineRunProgress, Status>;

pub(super) async fn follow(
    context: &ApiContext,
    caller: &Caller,
    request: wire::FollowPipelineRunRequest,
) -> Result<ReceiverStream<ProgressResult>, Status> {
    let wire::FollowPipelineRunRequest { namespace, run: name, once } = request;
    let namespace = apply::namespace(&namespace)?;
    ObjectType::named("pipelineruns")?.authorize(caller, "get", &name, Some(&namespace))?;
    let key = ObjectKey { resource: RUNS.into(), namespace: namespace.to_string(), name };
    // A linearizable read, so that a run just created through another member is found.
    context.driver.snapshot().await.map_err(|error| status_of(&error))?;
    let (sender, stream) = mpsc::channel(1);
    let context = context.clone();
    context.tasks.clone().spawn(FOLLOW, async move {
        if let Err(status) = send_progress(&context, key, once, &sender).await {
            let _ = sender.send(Err(status)).await;
        }
        Ok::<(), Infallible>(())
    });
    Ok(ReceiverStream::new(stream))
}

pub(super) async fn locate_artifacts(
    context: &ApiContext,
    caller: &Caller,
    request: wire::LocateArtifactsRequest,
) -> Result<wire::LocateArtifactsReply, Status> {
    let wire::LocateArtifactsRequest { namespace, run: name } = request;
    let namespace = apply::namespace(&namespace)?;
    ObjectType::named("pipelineruns")?.authorize(caller, "get", &name, Some(&namespace))?;
    let key = ObjectKey { resource: RUNS.into(), namespace: namespace.to_string(), name };
    let run = context.render(move |state| find_run(state, &key)).await??;

    let outputs = run.progress.tasks.iter().flat_map(|task| task.outputs.artifacts.values());
    let mut folders = BTreeMap::new();
    for artifact in outputs.flatten().filter(|artifact| !artifact.no_file) {
        folders
            .extend(StepFolder::of_artifact(&artifact.uri).map(|folder| (&artifact.uri, folder)));
    }

    let state = Arc::clone(&context.driver.states().borrow());
    let mut survey =
        FolderSurvey::new(&context.calls, &state, namespace.as_str(), folders.values().copied());
    survey.ask_all().await;
    let places = folders.into_iter().map(|(uri, folder)| (uri.clone(), survey.place(folder)));
    Ok(wire::LocateArtifactsReply { artifacts: places.collect() })
}

async fn send_progress(
    context: &ApiContext,
    key: ObjectKey,
    once: bool,
    sender: &mpsc::Sender<ProgressResult>,
) -> Result<(), Status> {
    let mut states = context.driver.states();
    let mut last_sent = None;
    loop {
        states.borrow_and_update();
        let run_key = key.clone();
        let owned_context = context.clone();
        let started_at = Instant::now();

        let progress = context
            .render(move |state| {
                progress(
                    state,
                    LeaderView {
                        waits: &owned_context.pending_reasons,
                        details: &owned_context.preparation,
                    },
                    &run_key,
                )
            })
            .await?;

        let pause = (started_at.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, REFRESH_INTERVAL);
        let progress = progress?;
        let is_last = once || RunState::named(&progress.state).is_some_and(RunState::is_final);

        if last_sent.as_ref() != Some(&progress) {
            if sender.send(Ok(progress.clone())).await.is_err() {
                return Ok(());
            }
            last_sent = Some(progress);
        }

        if is_last {
            return Ok(());
        }
        tokio::time::sleep(pause).await;
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return Ok(()) },
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
            () = sender.closed() => return Ok(()),
        }
    }
}

fn find_run(state: &State, key: &ObjectKey) -> Result<RunProgress, Status> {
    let run = run_progress(state, key).map_err(|error| Status::internal(error.to_string()))?;
    run.ok_or_else(|| Status::not_found(format!("there is no pipeline run {}", key.name)))
}

fn progress(state: &State, leader: LeaderView<'_>, key: &ObjectKey) -> ProgressResult {
    let run = find_run(state, key)?;
    let RunProgress { spec, status, progress, .. } = &run;
    Ok(wire::PipelineRunProgress {
        state: status.state_after(spec.retries).as_str().into(),
        error: status.error.clone(),
        tasks: progress.tasks.iter().map(|task| task_to_wire(state, leader, &run, task)).collect(),
        outputs: json!(progress.outputs).to_string().into_bytes(),
        warnings: run.warnings(state),
    })
}

fn task_to_wire(
    state: &State,
    leader: LeaderView<'_>,
    run: &RunProgress,
    task: &TaskProgress,
) -> wire::PipelineTask {
    let job = task.step.as_ref().and_then(|step| state.job_by_uid(&Uid(step.0.clone())));
    let status =
        if task.state != TaskState::Cached { job.and_then(|job| state.status(job)) } else { None };

    // A job counts as started while it still waits for a node.
    let placed_at = job.and_then(|job| state.gang(job)?.placed_at);
    let at = |time: Option<Timestamp>| time.map_or(0, |time| time.0);
    let wait_reason = match job {
        _ if task.state != TaskState::Running || task.step.is_none() => None,
        None => Some("it failed and will be retried".into()),
        Some(job) => {
            let is_new = state.is_queued(job) && leader.waits.get(job).is_none();
            if is_new {
                None
            } else {
                job_summary(state, leader, job).map(|summary| summary.detail)
            }
        }
    };

    let job_name = |job| state.job(job).map_or_else(String::new, |job| job.key.name.to_string());
    let earlier_attempts =
        run.earlier_attempts(state, task).into_iter().map(|attempt| wire::PipelineAttempt {
            job: job_name(attempt.job),
            error: attempt.error.unwrap_or_default(),
        });

    wire::PipelineTask {
        path: task.path.clone(),
        name: task.name.clone(),
        state: task.state.as_str().into(),
        error: task.error.clone().or(wait_reason).unwrap_or_default(),
        job: job.map(job_name).unwrap_or_default(),
        started_ms: at(status.and_then(|status| placed_at.or(status.started))),
        ended_ms: at(status.and_then(|status| status.completed)),
        inputs: task.inputs.to_string().into_bytes(),
        outputs: json!(task.outputs).to_string().into_bytes(),
        earlier_attempts: earlier_attempts.collect(),
    }
}
