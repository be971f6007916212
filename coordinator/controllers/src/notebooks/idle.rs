//! Tracks when a notebook was last used, and stops it after its idle timeout.

use muster_kinds::notebooks::{NOTEBOOKS, NotebookStatus, STOPPED_ANNOTATION};
use muster_kinds::{ResourceStatus, rfc3339, timestamp};
use muster_model::annotations::{IDLE_TIMEOUT, duration};
use muster_model::{JobId, Millis, ObjectKey, ObjectMeta, Severity, Timestamp};
use muster_state::{Job, Notice, PutObject, PutOwned, State, Step};
use serde_json::Value;

use crate::controller::{Outcome, View};
use crate::question::{Answer, Question};
use crate::stored_manifest::find_manifest;

/// The time between two checks, unless the timeout is shorter.
const CHECK_INTERVAL: Millis = Millis(60_000);
/// After this long without activity, `muster explain` calls a notebook idle.
const IDLE_THRESHOLD: Millis = Millis(600_000);

/// What a notebook's server and its node report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Activity {
    /// Whether a kernel is working, or the notebook's programs use its cores or GPUs.
    pub is_busy: bool,
    /// The latest activity of a kernel or terminal.
    pub latest: Option<Timestamp>,
}

impl Activity {
    /// Reads the items that Jupyter lists at `api/kernels` and `api/terminals`. Its `api/status` is
    /// of no use, because an untouched browser tab keeps that fresh.
    pub fn of(items: &[Value]) -> Self {
        let time = |item: &Value| {
            let seconds = item["last_activity"].as_str()?.get(..19)?;
            timestamp(&format!("{seconds}Z"))
        };
        Self {
            is_busy: items.iter().any(|item| item["execution_state"] == "busy"),
            latest: items.iter().filter_map(time).max(),
        }
    }
}

/// A notebook that holds GPUs without using them.
#[derive(Debug, Clone, Copy)]
pub struct IdleNotebook<'s> {
    pub key: &'s ObjectKey,
    pub job: &'s Job,
    pub idle_for: Millis,
}

/// Returns the idle notebooks that hold GPUs.
pub fn idle_notebooks(state: &State) -> impl Iterator<Item = IdleNotebook<'_>> {
    state.objects_of(NOTEBOOKS).filter_map(move |(key, object)| {
        // A notebook with an unreadable status is not known to be idle.
        let status = NotebookStatus::read(key, object.status.as_deref()).ok()?;
        let checked = timestamp(&status.last_activity_check?)?;
        let idle_for = checked.since(timestamp(&status.last_activity?)?);
        let job = state.service_replicas(&object.uid).next()?.job;
        (idle_for >= IDLE_THRESHOLD && holds_gpus(job)).then_some(IdleNotebook {
            key,
            job,
            idle_for,
        })
    })
}

fn holds_gpus(job: &Job) -> bool {
    job.gang.roles.iter().any(|role| role.uses_gpus())
}

/// Asks the server of a ready notebook for its activity when that is due, and records the answer.
/// Returns the timeout if the notebook has been idle for that long.
pub(super) fn check(
    view: &View<'_>,
    id: JobId,
    base_path: String,
    status: &mut NotebookStatus,
    outcome: &mut Outcome,
) -> Option<Millis> {
    let job = view.state.job(id)?;
    let timeout = timeout(view, job);
    let previous = status.last_activity_check.as_deref().and_then(timestamp);
    let interval = timeout.map_or(CHECK_INTERVAL, |timeout| timeout.min(CHECK_INTERVAL));
    let due = previous.map_or(view.now, |at| at.plus(interval));

    // A timeout may be set at any time, and that does not wake the notebook.
    outcome.wake = Some(if view.now < due { due } else { view.now.plus(interval) });
    if view.now < due || timeout.is_none() && !holds_gpus(job) {
        return None;
    }

    let question = Question::Activity { job: id, base_path, previous };
    let Some(answer) = view.answers.get(&question) else {
        outcome.questions.push(question);
        return None;
    };

    status.last_activity_check = Some(rfc3339(view.now));
    if let (Answer::Unavailable(cause), Some(timeout)) = (answer, timeout) {
        outcome.step.events.push(Notice {
            severity: Severity::Warning,
            reason: "ActivityUnknown".into(),
            message: format!(
                "The notebook counts as busy, so its idle timeout of {timeout} starts again, \
                 because {cause}."
            ),
        });
    }

    // Without an answer, the notebook may well be in use.
    let latest = match answer {
        Answer::Activity(Activity { is_busy: false, latest }) => latest.map(|at| at.min(view.now)),
        _ => Some(view.now),
    };
    let latest = latest.max(status.last_activity.as_deref().and_then(timestamp))?;
    status.last_activity = Some(rfc3339(latest));
    timeout.filter(|timeout| view.now.since(latest) >= *timeout)
}

/// Returns the shortest timeout of the notebook, its namespace and its queues. There is none while
/// one of them is unreadable.
fn timeout(view: &View<'_>, job: &Job) -> Option<Millis> {
    let find = |resource: &str, namespace: &str, name: &str| {
        let key =
            ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() };
        find_manifest(view.state, &key).ok()
    };
    let namespace = &view.key.namespace;
    let queue = job.gang.scheduling.queue.as_deref().unwrap_or("default");
    let local_queue = find("localqueues.kueue.x-k8s.io", namespace, queue)?;
    // A job may also name the ClusterQueue.
    let cluster_queue =
        local_queue.as_ref().and_then(|local| local["spec"]["clusterQueue"].as_str());
    let cluster_queue = find("clusterqueues.kueue.x-k8s.io", "", cluster_queue.unwrap_or(queue))?;
    let objects = [
        find(NOTEBOOKS, namespace, &view.key.name)?,
        find("namespaces", "", namespace)?,
        local_queue,
        cluster_queue,
    ];
    let timeout_of =
        |object: Value| duration(&object.annotation(IDLE_TIMEOUT)?.trim().to_lowercase());
    objects.into_iter().flatten().filter_map(timeout_of).min()
}

/// Returns the step that stops a notebook as a user would.
pub(super) fn stop(view: &View<'_>, manifest: &Value, timeout: Millis) -> Outcome {
    let mut manifest = manifest.clone();
    manifest.set_annotation(STOPPED_ANNOTATION, rfc3339(view.now));
    let object = PutObject {
        key: view.key.clone(),
        based_on: view.state.tables().objects.version(view.key),
        uid: view.object.uid.clone(),
        json: manifest.to_string(),
        held: view.object.held,
        quota: None,
        owner: None,
    };
    let event = Notice {
        severity: Severity::Normal,
        reason: "Culled".into(),
        message: format!(
            "No kernel, terminal, core or GPU was busy for {timeout}, so the notebook is stopped."
        ),
    };
    let step = Step {
        put: vec![PutOwned { object, status: None }],
        events: vec![event],
        ..Step::default()
    };
    Outcome { step, ..Outcome::default() }
}
