//! Who keeps a gang from being placed by halves, and the PodGroups of Volcano and
//! scheduler-plugins.

use muster_kinds::QUEUE_LABEL;
use muster_model::{MetaField, ObjectMeta, Resources, RoleSpec};
use serde_json::{Map, Value, json};

use crate::dependents::{Dependent, IfExists};
use crate::job::Job;
use crate::plan::Plan;
use crate::pod::{items, nonempty};
use crate::settings::Settings;

/// The name of Volcano's scheduler.
pub const VOLCANO: &str = "volcano";
const DEFAULT_SCHEDULER: &str = "default-scheduler";
const QUEUE_ANNOTATION: &str = "scheduling.volcano.sh/queue-name";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// How a gang gets its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Placement {
    /// The scheduler knows nothing of gangs, so the operator keeps them from blocking each other.
    Operator,
    /// Kueue, another scheduler or the job's author decides.
    External,
    Volcano,
    /// The coscheduling plugin, in the scheduler of this name or else in the one that the pods
    /// name.
    Coscheduling {
        scheduler: Option<String>,
    },
}

impl Placement {
    pub(crate) fn of(job: &Job, templates: &[Value], runtime: &Value, settings: &Settings) -> Self {
        let specs = || templates.iter().map(|template| &template["spec"]);
        let own_scheduler = specs()
            .filter_map(|spec| nonempty(&spec["schedulerName"]))
            .find(|name| *name != DEFAULT_SCHEDULER);
        let has_queue = job.manifest.label(QUEUE_LABEL).is_some_and(|queue| !queue.is_empty());
        let configured = settings.gang_scheduler.as_deref();
        let gang_scheduler =
            configured.filter(|name| own_scheduler.map_or(!has_queue, |own| own == *name));
        let is_directed = |spec: &Value| {
            nonempty(&spec["nodeName"]).is_some()
                || items(&spec["schedulingGates"]).next().is_some()
                || spec["schedulingGroup"].is_object()
        };
        let policy = &runtime["podGroupPolicy"];
        match gang_scheduler {
            _ if policy[VOLCANO].is_object() => Self::Volcano,
            _ if policy["coscheduling"].is_object() => Self::Coscheduling {
                scheduler: configured.filter(|name| *name != VOLCANO).map(str::to_owned),
            },
            Some(VOLCANO) => Self::Volcano,
            Some(name) => Self::Coscheduling { scheduler: Some(name.to_owned()) },
            None if own_scheduler.is_some() || has_queue || specs().any(is_directed) => {
                Self::External
            }
            None => Self::Operator,
        }
    }

    /// Warns about the fields of `schedulingPolicy` that this placement has no use for.
    pub(crate) fn unused_fields(&self, job: &Job) -> Vec<String> {
        let (used, advice): (&[&str], _) = match self {
            Self::Volcano => (
                &["minAvailable", "minResources", "priorityClass", "queue"],
                "Volcano's PodGroup has no such field",
            ),
            Self::Coscheduling { .. } => (
                &["minAvailable", "minResources", "scheduleTimeoutSeconds"],
                "the PodGroup of scheduler-plugins has no such field",
            ),
            Self::Operator | Self::External => {
                (&[], "the job has no PodGroup; see the operator's --gang-scheduler-name")
            }
        };
        let fields = job.policy_field("schedulingPolicy").as_object().into_iter().flatten();
        fields
            .filter(|(name, value)| !value.is_null() && !used.contains(&name.as_str()))
            .map(|(name, _)| {
                format!("spec.runPolicy.schedulingPolicy.{name}: has no effect; {advice}")
            })
            .collect()
    }

    /// Whether this placement reads the field at `path`, which the job's kind ignores.
    pub(crate) fn reads(&self, job: &Job, path: &str) -> bool {
        *self == Self::Volcano && queue_overrides(job).iter().any(|(field, _)| field == path)
    }

    /// Makes a pod a member of the job's PodGroup.
    pub(crate) fn add_to(&self, pod: &mut Value, group: &str, role: &RoleSpec) {
        let scheduler = match self {
            Self::Operator | Self::External => None,
            Self::Volcano => {
                pod.set_annotation("scheduling.k8s.io/group-name", group);
                pod.set_annotation("volcano.sh/task-spec", role.name.lower());
                Some(VOLCANO)
            }
            Self::Coscheduling { scheduler } => {
                pod.set_label("scheduling.x-k8s.io/pod-group", group);
                scheduler.as_deref()
            }
        };
        let is_open =
            nonempty(&pod["spec"]["schedulerName"]).is_none_or(|name| name == DEFAULT_SCHEDULER);
        if let Some(scheduler) = scheduler
            && is_open
        {
            pod["spec"]["schedulerName"] = json!(scheduler);
        }
    }
}

/// Returns the fields with which a TrainJob overrides the queue of its runtime, each with its path.
/// The last one counts.
fn queue_overrides(job: &Job) -> Vec<(String, &Value)> {
    let spec = &job.manifest["spec"];
    let mut queues = vec![("spec.annotations".to_owned(), &spec["annotations"][QUEUE_ANNOTATION])];
    for (index, patch) in items(&spec["runtimePatches"]).enumerate() {
        let annotations = patch["trainingRuntimeSpec"]["template"].meta(MetaField::Annotations);
        let path = format!("spec.runtimePatches[{index}].trainingRuntimeSpec.template.metadata");
        queues.push((path, &annotations[QUEUE_ANNOTATION]));
    }
    queues.retain(|(_, queue)| nonempty(queue).is_some());
    queues
}

impl Plan {
    /// The job's PodGroup, if it has one.
    pub(crate) fn pod_group(&self) -> Option<Dependent> {
        let api_version = match self.placement {
            Placement::Operator | Placement::External => return None,
            Placement::Volcano => "scheduling.volcano.sh/v1beta1",
            Placement::Coscheduling { .. } => "scheduling.x-k8s.io/v1alpha1",
        };

        let policy = self.job.policy_field("schedulingPolicy");
        let size = u64::from(self.gang.size());
        let wanted = policy["minAvailable"].as_u64().unwrap_or(size);

        // The scheduler must not wait for a launcher that waits for the workers.
        let omits_launcher = self.has_late_launcher() && !self.groups_launcher();
        let members = wanted.min(size - u64::from(omits_launcher));
        let resources = match &policy["minResources"] {
            Value::Null => self.requests_of_first(wanted),
            given => given.clone(),
        };
        let mut spec = json!({"minMember": members, "minResources": resources});

        // A queue that somebody else has set in the PodGroup stays.
        let if_exists = IfExists::Patch(json!({"spec": spec}));
        let of_runtime = &self.runtime["podGroupPolicy"];
        let mut set = |field: &str, choices: &[&Value]| {
            if let Some(value) = choices.iter().find(|value| !value.is_null()) {
                spec[field] = (*value).clone();
            }
        };

        if self.placement == Placement::Volcano {
            let of_patch = queue_overrides(&self.job).pop().map_or(&Value::Null, |(_, name)| name);
            let of_job = &self.job.manifest.meta(MetaField::Annotations)[QUEUE_ANNOTATION];
            let of_job_set =
                &self.runtime["template"].meta(MetaField::Annotations)[QUEUE_ANNOTATION];
            set("queue", &[&policy["queue"], of_patch, of_job, of_job_set, &json!("default")]);
            let of_pods = &self.templates[0]["spec"]["priorityClassName"];
            set("priorityClassName", &[&policy["priorityClass"], of_pods]);
            set("networkTopology", &[&of_runtime[VOLCANO]["networkTopology"]]);
        } else {
            let timeout = "scheduleTimeoutSeconds";
            set(timeout, &[&policy[timeout], &of_runtime["coscheduling"][timeout]]);
        }

        let mut object = json!({"apiVersion": api_version, "kind": "PodGroup", "spec": spec});
        // Volcano's plugins read annotations such as `sla-waiting-time` there. Of upstream's
        // operators, only that of the v1 kinds passes them on.
        if self.job.resource.info().version == "v1" {
            let mut annotations = self.job.manifest.annotations().clone();
            annotations.shift_remove(LAST_APPLIED);
            object.set_meta(MetaField::Annotations, annotations);
        }
        Some(Dependent::new(&self.job, &self.group_name, object, if_exists))
    }

    /// The sum of the requests of the first `count` ranks.
    fn requests_of_first(&self, mut count: u64) -> Value {
        let mut sum = Resources::new();
        for role in &self.gang.roles {
            let replicas = count.min(role.replicas.into());
            count -= replicas;
            for (name, amount) in role.pod.request().iter() {
                sum.set(
                    name.clone(),
                    sum.get(name).saturating_add(amount.saturating_mul(replicas)),
                );
            }
        }
        let quantities =
            sum.iter().map(|(name, amount)| (name.0.clone(), json!(name.quantity(amount))));
        Value::Object(quantities.collect::<Map<_, _>>())
    }
}
