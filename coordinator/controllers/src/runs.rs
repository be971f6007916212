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
mod placement;
mod progress;
mod python;
mod ranks;
mod records;
mod room;
mod settings;
mod shell;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_kinds::pipelines::{RUNS, RunState, RunStatus};
use muster_kinds::{Admission, rfc3339, timestamp};
use muster_model::{GangPhase, JobPhase, Millis, ObjectKey, Timestamp, Uid};
use muster_pipelines::{
    DEADLINE_EXCEEDED, Lineage, Pipeline, Progress, Run, Step as PipelineStep, TaskState,
};
use muster_state::{CreateJob, FailJob, Object, Owned, PutObject, PutOwned, Step};
use serde_json::{Value, json};

use crate::admission::admit;
use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::question::Question;
use crate::warnings::{self, MAX_WARNINGS};
use parsed::ParsedRun;
use placement::Placement;
pub use progress::{EarlierAttempt, RunProgress, run_progress, run_spec};
use room::Room;
pub(crate) use storage::{ARTIFACT_CLAIM, CLAIM_ROOT, SECRET as STORAGE_SECRET};

/// The API version of runs, recurring runs and step results.
pub(crate) const API_VERSION: &str = "muster.dev/v1";
/// The maximum number of steps that one command starts, so that it fits into a log entry.
const MAX_STEPS_PER_COMMAND: usize = 200;
/// The maximum number of metrics in a run's status.
const MAX_STATUS_METRICS: usize = 20;
/// How often a run past its deadline checks whether its stopped steps have exited.
const STOP_POLL_INTERVAL: Millis = Millis(200);
/// How often a run checks whether the first step that uses its workspace has a node.
const PLACEMENT_POLL_INTERVAL: Millis = Millis(500);

/// The controller of pipeline runs.
#[derive(Debug, Clone, Default)]
pub struct Runs {
    /// The default pipeline root.
    root: String,
    /// Whether only the coordinator's own account can open `root`.
    is_root_private: bool,
    /// `root`, by each of the paths that it had before.
    moved_roots: BTreeMap<String, String>,
}

impl Runs {
    /// The pipeline root that stands for the claim with a namespace's artifacts, where users are
    /// isolated.
    pub const CLAIM_ROOT: &str = storage::CLAIM_ROOT;

    /// Creates the controller. `root` is the default pipeline root: a bucket or a folder.
    pub fn new(root: String) -> Self {
        Self { root, ..Self::default() }
    }

    /// Says whether the default root is in the coordinator's private data directory.
    #[must_use]
    pub fn with_private_root(self, is_root_private: bool) -> Self {
        Self { is_root_private, ..self }
    }

    /// Names the paths that the default root had before the data directory was moved.
    #[must_use]
    pub fn with_former_roots(self, former_roots: Vec<String>) -> Self {
        let moves = former_roots.into_iter().map(|former| (former, self.root.clone()));
        Self { moved_roots: moves.collect(), ..self }
    }

    /// Records in a run's status where the default root has moved.
    fn follow_moves(&self, status: &mut RunStatus) {
        if !self.moved_roots.is_empty() {
            status.moved_roots.clone_from(&self.moved_roots);
        }
        if self.moved_roots.contains_key(&status.pipeline_root) {
            status.pipeline_root.clone_from(&self.root);
        }
    }

    /// Returns the warning for a run with this root, if it needs one.
    fn root_warning(&self, view: &View<'_>, root: &str) -> Option<String> {
        if !self.is_root_private || root != self.root || view.state.tables().members.len() < 2 {
            return None;
        }
        Some(format!(
            "the run's artifacts go to {root}, the data directory of the member that leads now. \
             They are not replicated and are in no backup; start the coordinators with \
             --pipeline-root, naming a bucket or a shared folder"
        ))
    }

    /// Returns the root of a run that names none. Jobs with accounts of their own cannot open a
    /// private one.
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

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let mut status = view.status::<RunStatus>()?;

        let parsed = view.spec::<ParsedRun>()?;
        let ParsedRun { spec, pipeline, .. } = &*parsed;
        let has_ended = status.state.is_final() && status.retries == spec.retries;
        if view.object.deleting.is_some() {
            return Ok(Outcome::finished());
        }

        let has_moved = !self.moved_roots.is_empty() && status.moved_roots != self.moved_roots;
        self.follow_moves(&mut status);
        if has_ended {
            let step = if has_moved { status_step(view, &status) } else { Step::default() };
            return Ok(Outcome { step, ..Outcome::finished() });
        }

        if status.retries != spec.retries {
            status.retries = spec.retries;
            status.impossible.clear();
            status.metrics.clear();
            status.overdue = false;
        }

        if spec.terminate {
            return Ok(terminate(view, status));
        }
        if status.pipeline_root.is_empty() {
            let roots = [&spec.pipeline_root, &pipeline.spec().default_pipeline_root];
            let root = roots.into_iter().find(|root| !root.is_empty());
            status.pipeline_root =
                root.cloned().unwrap_or_else(|| self.default_root(view).to_owned());
            status.warnings.extend(self.root_warning(view, &status.pipeline_root));
            status.warnings.extend(manifest_warnings(view, &view.object.manifest(view.key)?));
        }

        // The deadline starts again when a run is retried.
        let running = status.history.last().filter(|last| last.state == RunState::Running);
        let since = running.and_then(|last| timestamp(&last.since)).unwrap_or(view.now);
        let deadline = parsed.platform.deadline().map(|seconds| since.plus(Millis(seconds * 1000)));
        status.overdue |= deadline.is_some_and(|deadline| deadline <= view.now);

        // An exit task must not clean up while a stopped step is still at work.
        if status.overdue && has_exiting_jobs(view) {
            let wake = Some(view.now.plus(STOP_POLL_INTERVAL));
            return Ok(Outcome { wake, ..Outcome::default() });
        }

        let deadline = if status.overdue { None } else { deadline };
        let run = describe_run(view.key, view.object, &parsed, &status);
        let max_cache_age = spec.max_cache_age_seconds.map(|age| Millis(age.saturating_mul(1000)));
        let is_root_private = self.is_root_private && run.root == self.root;
        Ok(match plan(view, pipeline, &run, max_cache_age, is_root_private, &mut status) {
            Ok(plan) => {
                let wake = plan.wake.into_iter().chain(deadline).min();
                Outcome { step: apply_plan(view, status, plan), wake, ..Outcome::default() }
            }
            Err(questions) => Outcome { questions, ..Outcome::default() },
        })
    }
}

/// Returns the warnings about a run's manifest. Nobody has seen them if `kfp.Client` or a schedule
/// has created the run.
fn manifest_warnings(view: &View<'_>, manifest: &Value) -> Vec<String> {
    match admit(view, manifest) {
        Ok(Admission::Object(run)) => {
            run.warnings.iter().take(MAX_WARNINGS).map(ToString::to_string).collect()
        }
        _ => Vec::new(),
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
    max_cache_age: Option<Millis>,
    is_root_private: bool,
    status: &mut RunStatus,
) -> Result<Plan, Vec<Question>> {
    let previously_cached: BTreeSet<String> = status.cached.keys().cloned().collect();
    let mut gone = BTreeSet::new();
    loop {
        let latest_attempt = |path: &str| records::latest_attempt(view.state, run, status, path);
        let mut progress = pipeline.progress(run, &latest_attempt);
        let mut starts = Vec::new();
        let mut reused = Vec::new();
        let mut unstartable = Vec::new();
        let mut placement = Placement::new(view, run, is_root_private);
        let mut poll = None;

        let (due, later): (Vec<_>, Vec<_>) =
            progress.start.drain(..).partition(|step| step.not_before <= view.now.0);
        let mut room = if due.is_empty() { Room::default() } else { Room::of(view) };
        for step in due.into_iter().take(MAX_STEPS_PER_COMMAND) {
            if room.is_full() {
                break;
            }
            // A retry has made the result that this step had taken from the cache obsolete.
            status.cached.remove(&step.path);
            if let Some(result) =
                records::cached_result(view, run, &step, max_cache_age).filter(|result| {
                    !gone.contains(&step.path) && step.can_reuse(&result.step, &result.files)
                })
            {
                reused.push((step.path, result));
                continue;
            }
            if let Some(reason) = room.exhaustion() {
                unstartable.push((step.path, reason));
                continue;
            }
            if placement.must_wait(&step) {
                poll = Some(view.now.plus(PLACEMENT_POLL_INTERVAL));
                continue;
            }

            let job = job::build(view, run, &step)
                .and_then(|mut job| placement.apply(&step, &mut job.gang).map(|()| job));
            match (job, claims::to_create(view, &step)) {
                (Ok(job), Ok(claim)) => {
                    room.add(&job);
                    starts.push(StepStart { step, job, claim });
                }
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
                let wake = later.iter().map(|step| Timestamp(step.not_before)).chain(poll).min();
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
    let overdue = progress.stop.iter().filter_map(|id| view.state.job_by_uid(&Uid(id.0.clone())));
    let fail = overdue.map(|job| FailJob { job, message: DEADLINE_EXCEEDED.into() }).collect();
    let mut step = Step { fail, ..Step::default() };
    let message = view.refused.map(|reason| format!("the next step cannot start yet: {reason}"));
    if let Some(message) = message.filter(|message| !starts.is_empty() && *message != status.error)
    {
        status.error = message;
    } else {
        let now = rfc3339(view.now);
        if progress.state.is_final() {
            let lineage = Lineage::new(progress.tasks.iter().map(Into::into));
            let metrics = lineage.metrics().into_iter().take(MAX_STATUS_METRICS);
            status.metrics = metrics.map(|(name, value)| (name, value.clone())).collect();
        }

        let (state, error) = match progress.state {
            TaskState::Succeeded | TaskState::Cached | TaskState::Skipped => {
                (RunState::Succeeded, None)
            }
            TaskState::Failed => (RunState::Failed, progress.error),
            TaskState::Canceled => (RunState::Canceled, progress.error),
            TaskState::Pending | TaskState::Running => (RunState::Running, None),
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
            for warning in &job.warnings {
                warnings::add(&mut status.warnings, format!("{}: {warning}", started.task));
            }
            step.create.push(job);
        }
    }

    let Step { status, phase, .. } = status_step(view, &status);
    Step { status, phase, ..step }
}

/// Returns the reconcile [`Step`] that stores a status, if it has changed.
fn status_step(view: &View<'_>, status: &RunStatus) -> Step {
    let text = serde_json::to_string(status).ok();
    let text = text.filter(|text| view.object.status.as_ref() != Some(text));
    Step { status: text, phase: status.state.as_str().into(), ..Step::default() }
}

/// Ends the run and its active jobs, which keep their logs. Nothing else starts, not even exit
/// tasks.
fn terminate(view: &View<'_>, mut status: RunStatus) -> Outcome {
    status.error = "the run was terminated".into();
    status.enter(RunState::Canceled, &rfc3339(view.now));
    let owned = view.owned.into_iter().flat_map(muster_state::OwnedIndex::iter);
    let fail = owned.filter_map(|dependent| {
        let Owned::Job(job) = dependent else { return None };
        let is_active = !view.state.status(job)?.phase.is_final();
        is_active.then(|| FailJob { job, message: status.error.clone() })
    });
    let step = Step { fail: fail.collect(), ..status_step(view, &status) };
    Outcome { step, ..Outcome::default() }
}

/// Returns whether a failed job still has replicas that have not exited.
fn has_exiting_jobs(view: &View<'_>) -> bool {
    let mut failed = view.owned.into_iter().flat_map(|owned| owned.jobs(JobPhase::Failed));
    failed.any(|job| view.state.gang(job).is_some_and(|gang| gang.phase != GangPhase::Released))
}

/// Builds the description of a run that the pipeline is evaluated against.
fn describe_run(key: &ObjectKey, object: &Object, parsed: &ParsedRun, status: &RunStatus) -> Run {
    let ParsedRun { spec, pipeline, platform } = parsed;
    let created = rfc3339(object.created);
    let parameters = spec.expanded_parameters(&object.uid.0, object.created);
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
        keep_going: spec.keep_going,
        is_overdue: status.overdue,
        has_succeeded: status.state_after(spec.retries) == RunState::Succeeded,
        moved_roots: status.moved_roots.clone(),
        // The parameters were validated at admission.
        parameters: pipeline.parameters(&parameters).unwrap_or_default(),
    }
}

/// Builds the StepResult object through which later runs find the result of a step. A step that
/// does not use the cache still renews it.
fn step_result(view: &View<'_>, step: &PipelineStep) -> Option<PutOwned> {
    let key = records::result_key(view.key, &step.fingerprint);
    // Runs that start together would otherwise keep replacing each other's entries.
    let is_superfluous = records::pending_since(view.state, &key)
        .is_some_and(|since| step.uses_cache || since >= view.object.created);
    if claims::is_claim_step(step) || is_superfluous {
        return None;
    }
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
        ..PutObject::new(key, Uid(format!("{}-result", step.id.0)), manifest.to_string())
    };
    Some(PutOwned { object: put, status: None })
}

/// Returns `metadata.ownerReferences` for a dependent of the run.
fn owned_by_run(view: &View<'_>) -> Value {
    view.owner_references(API_VERSION, "PipelineRun")
}
