//! Decides whether an update makes its author the owner of a job or an object.
//!
//! A job runs with its owner's rights, so whoever changes what it runs takes it over. Suspending,
//! resuming, scaling and moving it leave the owner as it is.

use std::collections::BTreeMap;

use muster_apimachinery::selects;
use muster_kinds::notebooks::NotebookPod;
use muster_kinds::pipelines::{RECURRING, RecurringStatus};
use muster_model::{GangSpec, MetaField, ObjectMeta, PodSpec, Resources, RoleSpec, UserName};
use muster_state::{PutObject, State, charged_user, is_stand_in};
use serde_json::{Map, Value, json};

use crate::access::is_notebook_user;

/// The fields of experiments, pipeline runs and recurring runs that control only when and how often
/// they start jobs.
const CONTROL_FIELDS: [&str; 16] = [
    "archived",
    "cron",
    "description",
    "disabled",
    "displayName",
    "endTime",
    "intervalSeconds",
    "maxConcurrency",
    "maxFailedTrialCount",
    "maxTrialCount",
    "noCatchup",
    "parallelTrialCount",
    "retries",
    "startTime",
    "suspend",
    "terminate",
];

/// Whether two gangs differ in more than their size, resources, placement and policies.
pub(super) fn changes_programs(old: &GangSpec, new: &GangSpec) -> bool {
    let programs = |spec: &GangSpec| -> Vec<RoleSpec> { spec.all_roles().map(program).collect() };
    old.main_gang().metrics != new.main_gang().metrics || programs(old) != programs(new)
}

/// Clears the fields of a role that do not affect what it runs.
fn program(role: &RoleSpec) -> RoleSpec {
    let PodSpec { labels, node_selector, node_affinity, tolerations, .. } = PodSpec::default();
    let mut pod = PodSpec { labels, node_selector, node_affinity, tolerations, ..role.pod.clone() };
    for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
        (container.requests, container.limits) = (Resources::new(), Resources::new());
    }
    RoleSpec { replicas: 0, pod, ..role.clone() }
}

/// Whether two versions of an object may make its controller run different programs.
pub(super) fn changes_work(old: &Value, new: &Value) -> bool {
    work(old) != work(new)
}

/// Whether something outside the spec has changed that the object's programs or readers depend on.
pub(super) fn changes_inputs(old: &Value, new: &Value, pod_defaults: &[Value]) -> bool {
    match new["kind"].as_str() {
        Some("Notebook") => changes_pod_inputs(old, new, pod_defaults),
        // Its pod gets them, and they choose its packages and PodDefaults.
        Some("Tensorboard") => [MetaField::Labels, MetaField::Annotations]
            .into_iter()
            .any(|field| old.meta(field) != new.meta(field)),
        // The coordinator trusts the endpoint of a bucket according to who has set it.
        Some("Secret") => old["data"] != new["data"],
        Some("RecurringRun") => {
            let spec = &new["spec"];
            // A pipeline that is only referred to is not known here.
            let may_read_name =
                spec["pipelineSpec"].is_null() || spec.to_string().contains("pipeline_job_name");
            old["spec"]["displayName"] != spec["displayName"] && may_read_name
        }
        _ => false,
    }
}

/// A notebook passes its labels and annotations to its pod, where they select PodDefaults and can
/// be read into variables and files.
fn changes_pod_inputs(old: &Value, new: &Value, pod_defaults: &[Value]) -> bool {
    let old = NotebookPod::of(old).template;
    let new = NotebookPod::of(new).template;
    let applied = |pod: &Value| -> Vec<&Value> {
        pod_defaults.iter().filter(|default| applies_to(default, pod)).collect()
    };
    let additions = applied(&new);
    if applied(&old) != additions {
        return true;
    }

    let specs = json!([new["spec"], additions]).to_string();
    [MetaField::Labels, MetaField::Annotations].into_iter().any(|field| {
        let old = old.meta(field);
        let new = new.meta(field);
        let field = field.key();
        let reads_all = specs.contains(&format!("\"metadata.{field}\""));
        let is_read = |key: &str| reads_all || specs.contains(&format!("{field}['{key}']"));
        let mut keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
        keys.any(|key| old[key] != new[key] && is_read(key))
    })
}

fn applies_to(pod_default: &Value, pod: &Value) -> bool {
    pod.annotation("poddefault.admission.kubeflow.org/exclude") != Some("true")
        && selects(&pod_default["spec"]["selector"], pod.meta(MetaField::Labels))
}

/// Returns a warning if a notebook submits something without its owner's privileges.
pub(super) fn notebook_warning(owner: &UserName) -> Option<String> {
    if is_stand_in(owner) {
        return Some(format!(
            "this counts as the work of {} but has only the team's account and rights, because \
             other users can run programs in the notebook; a notebook that is started as its \
             owner's own account (`muster account map`) on a node that isolates users passes that \
             account on",
            charged_user(owner)
        ));
    }
    is_notebook_user(&owner.0).then(|| {
        format!(
            "this belongs to {owner} and not to the notebook's owner, because the notebook has \
             no recorded owner; create the notebook again"
        )
    })
}

/// Whether a write resumes a recurring run that was suspended when its owner was removed or left
/// the team. Its new runs have to count against somebody's limits.
pub(super) fn resumes_for_former_owner(state: &State, put: &PutObject) -> bool {
    if put.key.resource != RECURRING {
        return false;
    }
    let Some(old) = state.tables().objects.get(&put.key) else { return false };
    let is_removed =
        old.owner.as_ref().is_some_and(|owner| state.people().is_removed(&charged_user(owner)));
    let has_left = old.status.as_deref().is_some_and(|status| {
        serde_json::from_str::<RecurringStatus>(status).is_ok_and(|status| status.owner_left)
    });
    let new: Value = serde_json::from_str(&put.json).unwrap_or_default();
    (is_removed || has_left) && new["spec"]["disabled"] != true
}

/// The fields of an object's spec and Muster's annotations, from which its controller derives jobs.
fn work(manifest: &Value) -> BTreeMap<&String, &Value> {
    let spec = manifest["spec"].as_object().into_iter().flatten();
    let annotations = manifest.annotations().iter();
    let spec = spec.filter(|(name, _)| !CONTROL_FIELDS.contains(&name.as_str()));
    spec.chain(annotations.filter(|(name, _)| name.starts_with("muster.dev/"))).collect()
}
