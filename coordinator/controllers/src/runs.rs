//! A run of a pipeline starts its steps, each as a job, and says what came of them.
//!
//! Jobs have uids that follow from the run and their place in it. So nothing has to be remembered of them: the state says what
//! has become of each, and what is to begin follows from that.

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

/// The API version of runs, recurring runs and step results.
pub(crate) const API_VERSION: &str = "muster.dev/v1";
/// So many steps begin with one command, so that it fits into an entry.
const TOGETHER: usize = 200;

/// See the module.
#[derive(Debug, Default)]
pub struct Runs {
    /// Where artifacts go unless a run says otherwise.
    root: String,
}

impl Runs {
    /// The Secret of a namespace that says where buckets are, and with which keys.
    pub const STORAGE: &str = storage::SECRET;

    /// `root` is where artifacts go unless a run says otherwise: a bucket, or a folder that all nodes see.
    #[must_use]
    pub fn new(root: String) -> Self {
        Self { root }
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
        let is_over = state::is_final(&status.state) && status.retries == spec.retries;
        if is_over || view.object.deleting.is_some() {
            return Outcome::finished();
        }
        if status.retries != spec.retries {
            status.retries = spec.retries;
            status.impossible.clear();
        }
        if spec.terminate {
            return stop(view, status, state::CANCELED, "it was terminated".into());
        }
        if status.pipeline_root.is_empty() {
            let roots = [&spec.pipeline_root, &pipeline.spec().default_pipeline_root, &self.root];
            let root = roots.into_iter().find(|root| !root.is_empty());
            status.pipeline_root = root.cloned().unwrap_or_default();
        }
        let run = facts(view.key, view.object, &parsed, &status);
        // A run that is tried again has all of its time again.
        let running = status.history.last().filter(|last| last.state == state::RUNNING);
        let since = running.and_then(|last| timestamp(&last.since)).unwrap_or(view.now);
        let ends = run.platform.deadline().map(|seconds| since.plus(Millis(seconds * 1000)));
        if ends.is_some_and(|ends| ends <= view.now) {
            let why = "it took longer than activeDeadlineSeconds of its pipeline allows";
            return stop(view, status, state::FAILED, why.into());
        }
        match next(view, pipeline, &run, &mut status) {
            Ok(next) => {
                let wake = next.wake.into_iter().chain(ends).min();
                Outcome { step: follow(view, status, next), wake, ..Outcome::default() }
            }
            Err(questions) => Outcome { questions, ..Outcome::default() },
        }
    }
}

/// How far a run is, with the jobs of the steps that begin.
struct Next {
    progress: Progress,
    begin: Vec<Begin>,
    /// When the next backoff is over.
    wake: Option<Timestamp>,
}

/// A step that begins, and what comes with it.
struct Begin {
    step: PipelineStep,
    job: CreateJob,
    claim: Option<PutOwned>,
}

/// Looks how far the run is. Steps that an earlier run had, too, take its results, and those that cannot be jobs have failed.
/// Answers what has to be asked before.
fn next(
    view: &View<'_>,
    pipeline: &Pipeline,
    run: &Run,
    status: &mut RunStatus,
) -> Result<Next, Vec<Question>> {
    let before: BTreeSet<String> = status.cached.keys().cloned().collect();
    let mut gone = BTreeSet::new();
    loop {
        let look = |path: &str| records::of(view.state, run, status, path);
        let mut progress = pipeline.progress(run, &look);
        let mut begin = Vec::new();
        let (mut taken, mut impossible) = (Vec::new(), Vec::new());
        let (due, later): (Vec<_>, Vec<_>) =
            progress.start.drain(..).partition(|step| step.not_before <= view.now.0);
        for mut step in due.into_iter().take(TOGETHER) {
            if claims::is_one(&step) {
                step.fingerprint = None;
            }
            if let Some(result) = records::earlier(view, &step)
                .filter(|result| !gone.contains(&step.path) && step.can_take(&result.files))
            {
                taken.push((step.path, result));
                continue;
            }
            match (job::of(view, run, &step), claims::created(view, &step)) {
                (Ok(job), Ok(claim)) => begin.push(Begin { step, job, claim }),
                (Err(error), _) | (_, Err(error)) => {
                    impossible.push((step.path, error.to_string()))
                }
            }
        }
        if taken.is_empty() && impossible.is_empty() {
            let new = status.cached.iter().filter(|(path, _)| !before.contains(*path));
            let found = existing::check(view, &progress, &new.collect());
            if !found.questions.is_empty() {
                return Err(found.questions);
            }
            if found.gone.is_empty() {
                let wake = later.iter().map(|step| Timestamp(step.not_before)).min();
                return Ok(Next { progress, begin, wake });
            }
            // What was taken because of a result that is gone has other inputs now.
            status.cached.retain(|path, _| before.contains(path));
            gone.extend(found.gone);
        }
        status.cached.extend(taken);
        status.impossible.extend(impossible);
    }
}

/// What follows from it.
fn follow(view: &View<'_>, mut status: RunStatus, Next { progress, begin, .. }: Next) -> Step {
    let mut step = Step::default();
    let waits = view.refused.map(|why| format!("it waits: {why}"));
    if let Some(waits) = waits.filter(|waits| !begin.is_empty() && *waits != status.error) {
        status.error = waits;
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
        for Begin { step: one, job, claim } in begin {
            for new in result(view, &one).into_iter().chain(claim) {
                // Steps of a loop may be the same. They begin together, and one result is enough.
                if step.put.iter().all(|known| known.object.key != new.object.key) {
                    step.put.push(new);
                }
            }
            step.delete.extend(claims::deleted(view, &one));
            step.create.push(job);
        }
    }
    step.phase.clone_from(&status.state);
    step.status = serde_json::to_string(&status)
        .ok()
        .filter(|text| view.object.status.as_ref() != Some(text));
    step
}

/// Stops what runs. Nothing else begins, exit tasks neither.
fn stop(view: &View<'_>, mut status: RunStatus, state: &str, why: String) -> Outcome {
    let delete = active(view);
    status.error = why;
    status.enter(state, &rfc3339(view.now));
    let text = serde_json::to_string(&status).ok();
    let step = Step { delete, status: text, phase: status.state, ..Step::default() };
    Outcome { step, ..Outcome::default() }
}

/// The jobs that have not ended.
fn active(view: &View<'_>) -> Vec<Owned> {
    let owned = view.owned.into_iter().flat_map(muster_state::Possessions::iter);
    let is_active = |thing: &Owned| match thing {
        Owned::Job(id) => view.state.status(*id).is_some_and(|status| !status.phase.is_final()),
        Owned::Object(_) => false,
    };
    owned.filter(is_active).collect()
}

/// What is known of a run from its beginning.
fn facts(key: &ObjectKey, object: &Object, parsed: &ParsedRun, status: &RunStatus) -> Run {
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
        // They were checked when the run came.
        parameters: pipeline.parameters(&spec.parameters).unwrap_or_default(),
    }
}

/// Notes where the result of a step will be, for later runs.
fn result(view: &View<'_>, step: &PipelineStep) -> Option<PutOwned> {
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
    };
    Some(PutOwned { object: put, status: None })
}

/// Returns `metadata.ownerReferences` for a dependent of the run.
fn owned_by_run(view: &View<'_>) -> Value {
    view.owner_references(API_VERSION, "PipelineRun")
}
