//! The fields that all pods of a role have in common. A job may have thousands of replicas and a
//! large template, so the template is rendered and kept only once.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_model::{JobId, MetaField, ObjectMeta, ReplicaId, RoleSpec};
use muster_state::{Index, Job, State};
use serde_json::{Value, json};

use super::pod::{own_fields, spec};
use crate::pending::PendingReasons;

/// The labels, annotations and spec of a role's pods.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PodTemplate {
    labels: Value,
    annotations: Value,
    spec: Value,
}

impl PodTemplate {
    pub(super) fn of(job: &Job, role: &RoleSpec) -> Self {
        Self {
            labels: json!(role.pod.labels),
            annotations: json!(role.pod.annotations),
            spec: spec(role, job),
        }
    }

    /// Adds the template to the own fields of a pod.
    pub(crate) fn complete(&self, mut pod: Value) -> Value {
        let labels = pod.meta_mut(MetaField::Labels);
        *labels = self.labels_with(labels.take());
        let annotations = pod.meta_mut(MetaField::Annotations);
        *annotations = merge(&self.annotations, annotations.take());
        annotations.sort_all_objects();
        pod["spec"] = merge(&self.spec, pod["spec"].take());
        pod
    }

    /// Returns all labels of a pod, given its own.
    pub(crate) fn labels_with(&self, own: Value) -> Value {
        let mut labels = merge(&self.labels, own);
        labels.sort_all_objects();
        labels
    }
}

/// Returns the fields of both objects. Those of `own` take precedence.
fn merge(shared: &Value, own: Value) -> Value {
    let mut merged = shared.clone();
    if let (Some(fields), Value::Object(own)) = (merged.as_object_mut(), own) {
        fields.extend(own);
    }
    merged
}

/// A cache of the templates of jobs.
#[derive(Debug, Default)]
pub struct PodTemplates(BTreeMap<JobId, JobTemplates>);

#[derive(Debug, Default)]
struct JobTemplates {
    /// The version of the job from which the templates were rendered.
    version: Option<Index>,
    roles: Vec<Arc<PodTemplate>>,
}

impl PodTemplates {
    /// Renders the pod of a replica, like [`super::replica_pod`].
    pub fn pod(&mut self, state: &State, waits: &PendingReasons, id: ReplicaId) -> Option<Value> {
        let own = own_fields(state, waits, id)?;
        Some(self.template(state, id)?.complete(own))
    }

    pub(crate) fn template(&mut self, state: &State, id: ReplicaId) -> Option<Arc<PodTemplate>> {
        let job = state.job(id.job)?;
        if let Some(finished) = job.finished_replica(id.rank) {
            let role = finished.gang.role(finished.replica.role);
            return Some(Arc::new(PodTemplate::of(job, role)));
        }

        let version = state.tables_of(id.job).jobs.version(&id.job);
        let cached = self.0.entry(id.job).or_default();
        if cached.roles.is_empty() || cached.version != version {
            let render = |(index, role)| {
                let template = PodTemplate::of(job, role);
                // Pods that were rendered earlier keep sharing a template that has not changed.
                let old: Option<&Arc<PodTemplate>> = cached.roles.get(index);
                old.filter(|old| ***old == template).cloned().unwrap_or_else(|| Arc::new(template))
            };
            let roles = job.gang.roles.iter().enumerate().map(render).collect();
            *cached = JobTemplates { version, roles };
        }

        let placed_role = state.replica(id).map(|replica| replica.role);
        let role = placed_role.or_else(|| Some(job.gang.place(id.rank)?.0))?;
        cached.roles.get(role.0).cloned()
    }

    pub(crate) fn remove(&mut self, job: JobId) {
        self.0.remove(&job);
    }
}
