//! The controller of Kubeflow's Tensorboards. It keeps one server running where the event files
//! are.

use muster_kinds::notebooks::NotebookPhase;
use muster_kinds::tensorboards::{
    self, API_VERSION, ConditionType, LOGS_DIR, LogsPath, ROUTE_PREFIX, TENSORBOARDS,
    TensorboardStatus,
};
use muster_kinds::{Condition, rfc3339};
use muster_model::routes::{NotebookRoute, Routing, notebook};
use muster_model::{Millis, Namespace};
use serde_json::json;

use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::models::mount_job_folder;
use crate::notebooks::describe_unready;
use crate::replica_set::{self, Replacement, ReplicaSet, SetStatus};

/// How often a Tensorboard that waits looks at things that do not wake it, such as jobs and claims.
const RETRY_INTERVAL: Millis = Millis(3_000);
/// How often a running server is checked for a job that has moved, or was replaced or deleted.
const FOLLOW_INTERVAL: Millis = Millis(30_000);

/// The controller of Tensorboards.
#[derive(Debug)]
pub struct Tensorboards;

impl Controller for Tensorboards {
    fn resource(&self) -> &'static str {
        TENSORBOARDS
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let manifest = view.manifest()?;
        let logspath = manifest.0["spec"]["logspath"].as_str().unwrap_or_default();
        let Ok(logs) = LogsPath::parse(logspath) else { return Ok(Outcome::finished()) };
        let Ok(namespace) = Namespace::new(&*view.key.namespace) else {
            return Ok(Outcome::finished());
        };
        let before = view.status::<TensorboardStatus>()?;
        let mut outcome = Outcome::default();

        let mut mounts = Vec::new();
        let mut missing_logs = None;
        if let LogsPath::Job { name, path } = logs {
            match mount_job_folder(view.state, &namespace, name, path, LOGS_DIR) {
                Ok(mount) => mounts.push(mount),
                Err(error) => missing_logs = Some(format!("The logs cannot be found: {error}.")),
            }
            outcome.wake_by(view.now.plus(FOLLOW_INTERVAL));
        }

        let set = ReplicaSet {
            // The pods of a notebook or a service with the same name are named after it alone.
            name: &format!("tensorboard-{}", view.key.name),
            replicas: u32::from(missing_logs.is_none() && view.object.deleting.is_none()),
            template: &tensorboards::pod_template(&manifest.0, logs),
            new_template: None,
            endpoints: &[tensorboards::endpoint()],
            upstreams: &[],
            models: &mounts,
            model_pins: &[],
            owner_references: &view.owner_references(API_VERSION, "Tensorboard"),
            replacement: Replacement::StopFirst,
        };
        let replicas = replica_set::reconcile(view, &[set], &mut outcome).into_values().next();
        let replicas = replicas.unwrap_or_default();

        let (phase, message) = match missing_logs {
            Some(message) => (NotebookPhase::Waiting, message),
            None => describe(view, &replicas),
        };
        if phase == NotebookPhase::Waiting {
            outcome.wake_by(view.now.plus(RETRY_INTERVAL));
        }

        let route = NotebookRoute {
            job: replicas.jobs.first().copied(),
            message: message.clone(),
            ..NotebookRoute::default()
        };
        outcome.step.routing = Some(Routing { notebook: Some(route), ..Routing::default() });
        outcome.step.phase = format!("{phase:?}");
        outcome.step.status = Some(json!(status(view, &before, phase, message)).to_string());
        Ok(outcome)
    }
}

/// Returns the phase of the server, and why it is not ready.
fn describe(view: &View<'_>, replicas: &SetStatus) -> (NotebookPhase, String) {
    if replicas.updated_ready > 0 {
        return (NotebookPhase::Ready, String::new());
    }
    describe_unready(view, replicas, "TensorBoard", None)
}

fn status(
    view: &View<'_>,
    before: &TensorboardStatus,
    phase: NotebookPhase,
    message: String,
) -> TensorboardStatus {
    let is_ready = phase == NotebookPhase::Ready;
    let unchanged = before.conditions.iter().find(|old| old.status == is_ready.into());
    let since = unchanged.map_or_else(|| rfc3339(view.now), |old| old.last_transition_time.clone());
    let ready = Condition {
        reason: if is_ready { String::new() } else { format!("{phase:?}") },
        message: message.clone(),
        last_transition_time: since,
        ..Condition::new(ConditionType::Ready, is_ready.into())
    };

    let path = notebook::path(&view.key.namespace, &format!("{ROUTE_PREFIX}{}", view.key.name));
    TensorboardStatus {
        conditions: vec![ready],
        ready_replicas: u32::from(is_ready),
        phase,
        message,
        path: format!("{path}/"),
    }
}
