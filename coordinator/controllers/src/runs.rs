//! The controller of pipeline runs. It starts each step as a job and reports the result.
//!
//! The uid of a step's job is derived from the run and the step's path. The controller therefore
//! keeps no list of steps: the state shows what became of each job, and that determines what starts
//! next.

mod claims;
mod error;
mod existing;
mod job;
mod parsed;
mod progress;
mod python;
mod ranks;
mod records;
mod storage;

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_kinds::pipeline::{RUNS, RunStatus, state};
use muster_kinds::{rfc3339, timestamp};
use muster_model::{Millis, ObjectKey, Timestamp, Uid};
use muster_pipelines::{Pipeline, Progress, Run, Step as PipelineStep, TaskState};
use muster_state::{CreateJob, Object, Owned, PutObject, PutOwned, Step};
use serde_json::{Value, json};

use crate::controller::{Controller, Outcome, View};
use crate::question::Question;
use parsed::ParsedRun;
pub use progress::{RunProgress, run_progress, run_spec};
pub(crate) use storage::{ARTIFACT_CLAIM, CLAIM_ROOT, SECRET as STORAGE_SECRET};

/// The API version of runs, recurring runs and step results.
pub(crate) const API_VERSION: &str = "muster.dev/v1";
/// The maximum number of steps that one command starts, so that it fits into a log entry.
const MAX_STEPS_PER_COMMAND: usize = 200;

/// The controller of pipeline runs.
#[derive(Debug, Clone, Default)]
pub struct Runs {
    /// The default pipeline root.
    root: String,
    /// Whether only the coordinator's own account can open `root`.
    is_root_private: bool,
}

impl Runs {
    /// The name of the Secret that holds a namespace's bucket endpoint and credentials.
    pub const STORAGE: &str = storage::SECRET;

    /// Creates the controller. `root` is the default pipeline root: a bucket, or a folder that all
    /// nodes share.
    #[must_use]
    pub fn new(root: String) -> Self {
        Self { root, is_root_private: false }
    }

    /// Says whether the default root is in the coordinator's private data directory.
    #[must_use]
    pub fn with_private_root(self, is_root_private: bool) -> Self {
        Self { is_root_private, ..self }
    }

    /// Returns the root of a run that names none. Jobs with accounts of their own cannot open a private one.
    fn default_root(&self, view: &View<'_>) -> &str {
        let mut nodes = view.state.tables().nodes.iter();
        let isolates = nodes.any(|(_, node)| node.label(muster_model::ISOLATION_LABEL).is_some());
        if self.is_root_private && isolates { storage::CLAIM_ROOT } else { &self.root }
    }
}

impl Controller for Runs {
    fn resource(&self) -> &'static str {
        RUNS
    }

    fn reconcile(&self, view: &View<'_>) -> Outcome {
        let mut status = RunStatus::read(view.object.status.as_deref());
        let Some(parsed) = view.spec::<ParsedRun>() else { return Outcome::finished() };
        let ParsedRun { spec, pipeline, .. } = &*parsed;
        let has_ended = state::is_final(&status.state) && status.retries == spec.retries;
        if has_ended || view.object.deleting.is_some() {
            return Outcome::finished();
        }
        if status.retries != spec.retries {
            status.retries = spec.retries;
            status.impossible.clear();
        }
        if spec.terminate {
            return stop(view, status, state::CANCELED, "the run was terminated".into());
        }
        if status.pipeline_root.is_empty() {
            let roots = [&spec.pipeline_root, &pipeline.spec().default_pipeline_root];
            let root = roots.into_iter().find(|root| !root.is_empty());
            status.pipeline_root =
                root.cloned().unwrap_or_else(|| self.default_root(view).to_owned());
        }
        let run = describe_run(view.key, view.object, &parsed, &status);
        // The deadline starts again when a run is retried.
        let running = status.history.last().filter(|last| last.state == state::RUNNING);
        let since = running.and_then(|last| timestamp(&last.since)).unwrap_or(view.now);
        let deadline = run.platform.deadline().map(|seconds| since.plus(Millis(seconds * 1000)));
        if deadline.is_some_and(|deadline| deadline <= view.now) {
            let reason = "the run exceeded the activeDeadlineSeconds of its pipeline";
            return stop(view, status, state::FAILED, reason.into());
        }
        match plan(view, pipeline, &run, &mut status) {
            Ok(plan) => {
                let wake = plan.wake.into_iter().chain(deadline).min();
                Outcome { step: apply_plan(view, status, plan), wake, ..Outcome::default() }
            }
            Err(questions) => Outcome { questions, ..Outcome::default() },
        }
    }
}

/// The progress of a run, and the jobs to create.
struct Plan {
    progress: Progress,
    starts: Vec<StepStart>,
    /// The end of the earliest retry backoff.
    wake: Option<Timestamp>,
}

/// A step to start, with its job and the claim that it creates, if any.
struct StepStart {
    step: PipelineStep,
    job: CreateJob,
    claim: Option<PutOwned>,
}

/// Computes the progress of a run and the jobs to create. Steps with a cached result reuse it, and
/// steps that cannot become jobs fail; both are recorded in `status`. Returns `Err` with the
/// questions that must be answered first.
fn plan(
    view: &View<'_>,
    pipeline: &Pipeline,
    run: &Run,
    status: &mut RunStatus,
) -> Result<Plan, Vec<Question>> {
    let previously_cached: BTreeSet<String> = status.cached.keys().cloned().collect();
    let mut gone = BTreeSet::new();
    loop {
        let latest_attempt = |path: &str| records::latest_attempt(view.state, run, status, path);
        let mut progress = pipeline.progress(run, &latest_attempt);
        let mut starts = Vec::new();
        let (mut reused, mut unstartable) = (Vec::new(), Vec::new());
        let (due, later): (Vec<_>, Vec<_>) =
            progress.start.drain(..).partition(|step| step.not_before <= view.now.0);
        for mut step in due.into_iter().take(MAX_STEPS_PER_COMMAND) {
            if claims::is_claim_step(&step) {
                step.fingerprint = None;
            }
            if let Some(result) = records::cached_result(view, &step)
                .filter(|result| !gone.contains(&step.path) && step.can_reuse(&result.files))
            {
                reused.push((step.path, result));
                continue;
            }
            match (job::build(view, run, &step), claims::to_create(view, &step)) {
                (Ok(job), Ok(claim)) => starts.push(StepStart { step, job, claim }),
                (Err(error), _) | (_, Err(error)) => {
                    unstartable.push((step.path, error.to_string()))
                }
            }
        }
        if reused.is_empty() && unstartable.is_empty() {
            let new = status.cached.iter().filter(|(path, _)| !previously_cached.contains(*path));
            let found = existing::check(view, &progress, &new.collect());
            if !found.questions.is_empty() {
                return Err(found.questions);
            }
            if found.gone.is_empty() {
                let wake = later.iter().map(|step| Timestamp(step.not_before)).min();
                return Ok(Plan { progress, starts, wake });
            }
            // Later steps may have been cached on the basis of a result that is gone, so their
            // inputs differ now.
            status.cached.retain(|path, _| previously_cached.contains(path));
            gone.extend(found.gone);
        }
        status.cached.extend(reused);
        status.impossible.extend(unstartable);
    }
}

/// Turns a plan into the reconcile [`Step`] to commit, which is not a step of the pipeline.
fn apply_plan(view: &View<'_>, mut status: RunStatus, Plan { progress, starts, .. }: Plan) -> Step {
    let mut step = Step::default();
    let message = view.refused.map(|reason| format!("the next step cannot start yet: {reason}"));
    if let Some(message) = message.filter(|message| !starts.is_empty() && *message != status.error)
    {
        status.error = message;
    } else {
        let now = rfc3339(view.now);
        let (state, error) = match progress.state {
            TaskState::Succeeded | TaskState::Cached | TaskState::Skipped => {
                (state::SUCCEEDED, None)
            }
            TaskState::Failed => (state::FAILED, progress.error),
            TaskState::Canceled => (state::CANCELED, progress.error),
            TaskState::Pending | TaskState::Running => (state::RUNNING, None),
        };
        status.error = error.unwrap_or_default();
        status.enter(state, &now);
        for StepStart { step: started, job, claim } in starts {
            for new in step_result(view, &started).into_iter().chain(claim) {
                // Iterations of a loop can have the same cache key. They start together, and one
                // result is enough.
                if step.put.iter().all(|put| put.object.key != new.object.key) {
                    step.put.push(new);
                }
            }
            step.delete.extend(claims::to_delete(view, &started));
            step.create.push(job);
        }
    }
    step.phase.clone_from(&status.state);
    step.status = serde_json::to_string(&status)
        .ok()
        .filter(|text| view.object.status.as_ref() != Some(text));
    step
}

/// Ends the run and deletes its active jobs. Nothing else starts, not even exit tasks.
fn stop(view: &View<'_>, mut status: RunStatus, state: &str, reason: String) -> Outcome {
    let delete = active_jobs(view);
    status.error = reason;
    status.enter(state, &rfc3339(view.now));
    let text = serde_json::to_string(&status).ok();
    let step = Step { delete, status: text, phase: status.state, ..Step::default() };
    Outcome { step, ..Outcome::default() }
}

/// Returns the jobs that have not ended.
fn active_jobs(view: &View<'_>) -> Vec<Owned> {
    let owned = view.owned.into_iter().flat_map(muster_state::OwnedIndex::iter);
    let is_active = |dependent: &Owned| match dependent {
        Owned::Job(id) => view.state.status(*id).is_some_and(|status| !status.phase.is_final()),
        Owned::Object(_) => false,
    };
    owned.filter(is_active).collect()
}

/// Builds the description of a run that the pipeline is evaluated against.
fn describe_run(key: &ObjectKey, object: &Object, parsed: &ParsedRun, status: &RunStatus) -> Run {
    let ParsedRun { spec, pipeline, platform } = parsed;
    let created = rfc3339(object.created);
    Run {
        id: object.uid.0.clone(),
        name: match &*spec.display_name {
            "" => key.name.clone(),
            name => name.to_owned(),
        },
        resource_name: key.name.clone(),
        pipeline: pipeline.spec().pipeline_info.name.clone(),
        root: status.pipeline_root.clone(),
        scheduled: match &*spec.scheduled_time {
            "" => created.clone(),
            time => time.to_owned(),
        },
        created,
        retries: spec.retries,
        platform: Arc::clone(platform),
        // The parameters were validated at admission.
        parameters: pipeline.parameters(&spec.parameters).unwrap_or_default(),
    }
}

/// Builds the StepResult object through which later runs find the result of a step.
fn step_result(view: &View<'_>, step: &PipelineStep) -> Option<PutOwned> {
    let key = records::result_key(view.key, step.fingerprint.as_deref()?);
    let manifest = json!({
        "apiVersion": API_VERSION,
        "kind": "StepResult",
        "metadata": {
            "name": key.name,
            "namespace": key.namespace,
            "ownerReferences": owned_by_run(view),
        },
        "spec": {"step": step.id.0, "folder": step.folder, "path": step.path},
    });
    let put = PutObject {
        based_on: view.state.tables().objects.version(&key),
        uid: Uid(format!("{}-result", step.id.0)),
        json: manifest.to_string(),
        held: false,
        quota: None,
        key,
        owner: None,
    };
    Some(PutOwned { object: put, status: None })
}

/// Returns `metadata.ownerReferences` for a dependent of the run.
fn owned_by_run(view: &View<'_>) -> Value {
    view.owner_references(API_VERSION, "PipelineRun")
}
