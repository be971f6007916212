//! Creates and renders jobs, for both the API server and the controllers.

mod steps;

use muster_kinds::{Admitted, JobView, PodGroups, RoleCounts, Runtimes, api_version_of, show};
use muster_model::{GangPhase, JobId, ObjectMeta, RoleSpec, Uid};
use muster_state::{CreateJob, Gang, Job, RoleTally, State};
use serde_json::{Value, json};

use crate::stored_manifest::{outline_error, unreadable_outline};

/// The resources of training runtimes.
const RUNTIME_RESOURCES: [&str; 2] =
    ["clustertrainingruntimes.trainer.kubeflow.org", "trainingruntimes.trainer.kubeflow.org"];

/// Returns the runtimes that a TrainJob may refer to: the built-in ones and those that users
/// created.
pub fn known_runtimes(state: &State) -> Runtimes {
    let created = RUNTIME_RESOURCES.into_iter().flat_map(|resource| state.objects_of(resource));
    // An unreadable runtime must not stop the jobs that use others. The API reports it.
    Runtimes::with(created.filter_map(|(_, object)| serde_json::from_str(&object.json).ok()))
}

/// Returns the PodGroups that the jobs of a namespace may refer to.
pub fn known_pod_groups(state: &State, namespace: &str) -> PodGroups {
    let groups = state.objects_in("podgroups.scheduling.k8s.io", namespace);
    // A job that refers to an unreadable group is treated like one whose group is missing.
    let readable = groups.filter_map(|(key, group)| {
        let spec: Option<Value> = group.spec(key).ok()?;
        Some((key.name.clone(), spec.unwrap_or_default()))
    });
    readable.collect()
}

/// Returns the manifests of the PodDefaults of a namespace.
pub fn known_pod_defaults(state: &State, namespace: &str) -> Vec<Value> {
    let defaults = state.objects_in(muster_kinds::pod_default::POD_DEFAULTS, namespace);
    defaults.filter_map(|(_, default)| serde_json::from_str(&default.json).ok()).collect()
}

/// Whether a namespace has the LocalQueue to which jobs go if they name none.
pub fn has_default_queue(state: &State, namespace: &str) -> bool {
    state.objects_in("localqueues.kueue.x-k8s.io", namespace).any(|(key, _)| key.name == "default")
}

/// Returns the command that creates an admitted job. `managed` holds its managed fields.
pub fn creation(job: Admitted, uid: Uid, managed: String, warnings: Vec<String>) -> CreateJob {
    CreateJob {
        key: job.key,
        uid,
        held: is_held(&job.manifest),
        manifest: job.manifest.to_string(),
        managed,
        gang: job.gang,
        runtime: job.runtime,
        submit_dir: job.submit_dir,
        external: job.managed_by_other,
        warnings,
        owner: None,
    }
}

/// Returns whether a manifest has finalizers.
pub fn is_held(manifest: &Value) -> bool {
    !manifest.finalizers().is_empty()
}

/// Renders a job with its status. `version` is shown as its resource version, and `ready` is the
/// readiness of its only replica.
pub fn shown_job(state: &State, id: JobId, version: u64, ready: Option<bool>) -> Option<Value> {
    let job = state.job(id)?;
    let status = state.status(id)?;
    let gang = state.gang(id)?;
    let manifest = job.manifest().unwrap_or_else(|error| {
        let metadata = json!({"namespace": job.key.namespace, "name": job.key.name});
        unreadable_outline(api_version_of(&job.key.kind), &job.key.kind.0, &metadata, &error)
    });
    let mut shown = show(&JobView {
        key: &job.key,
        manifest: &manifest,
        uid: &job.uid,
        created: job.created,
        deleting: job.deleting,
        resource_version: version,
        spec_generation: job.spec_generation,
        conditions: &status.conditions,
        started: status.started,
        completed: status.completed,
        ready,
        is_queued: state.is_queued(id),
        progress: status.progress.as_ref().map(|progress| progress.json.as_str()),
        roles: if job.external { Vec::new() } else { role_counts(job, gang) },
    });
    if outline_error(&manifest).is_some() {
        shown["status"] = manifest["status"].clone();
    } else if job.gang.steps.is_some() && !job.external {
        steps::add_steps(&mut shown["status"], job, status, gang);
    }
    Some(shown)
}

fn role_counts(job: &Job, gang: &Gang) -> Vec<RoleCounts> {
    let roles = job.gang.roles.iter().zip(&gang.tally);
    let pending = |role: &RoleSpec, tally: &RoleTally| match gang.phase {
        GangPhase::Waiting => role.replicas.min(job.gang.places(tally.succeeded)),
        _ => tally.assigned + tally.ready,
    };
    roles
        .map(|(role, tally)| RoleCounts {
            role: role.name.clone(),
            pending: pending(role, tally),
            active: tally.running,
            succeeded: tally.succeeded,
            failed: tally.failed,
        })
        .collect()
}
