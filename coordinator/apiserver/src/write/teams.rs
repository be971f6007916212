//! Checks writes to the objects of teams, so that the controller of profiles undoes none of them
//! unannounced.

use std::collections::BTreeMap;

use muster_controllers::{OWNER_BINDING, TEAM_GPUS, team_gpus};
use muster_kinds::Rejection;
use muster_kinds::queues::{
    CLUSTER_QUEUES, LOCAL_QUEUES, QueueChange, Team, nvidia_gpus, update_config,
};
use muster_model::queues::{QueueName, SchedulerConfig};
use muster_model::{FieldError, FieldPath, ObjectKey, Problem};
use muster_state::{Apply, PutObject, State};
use serde_json::Value;

use super::plan::Planned;
use super::refusal::Refusal;
use crate::queues::overuse;

const PROFILES: &str = "profiles.kubeflow.org";
const RESOURCE_QUOTAS: &str = "resourcequotas";
const ROLE_BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";

/// The profiles and ClusterQueues as they will be after a request.
pub(super) struct Teams<'s> {
    state: &'s State,
    planned: BTreeMap<ObjectKey, String>,
}

impl<'s> Teams<'s> {
    pub(super) fn new(state: &'s State, plan: &[Planned]) -> Self {
        let mut planned = BTreeMap::new();
        for item in plan {
            if let Some(Apply::PutObject(put)) = &item.command
                && [PROFILES, CLUSTER_QUEUES].contains(&put.key.resource.as_str())
            {
                planned.insert(put.key.clone(), put.json.clone());
            }
        }
        Self { state, planned }
    }

    /// Returns the warnings about a write, or refuses it.
    pub(super) fn review(
        &self,
        config: &SchedulerConfig,
        put: &PutObject,
    ) -> Result<Vec<String>, Refusal> {
        let warning = match put.key.resource.as_str() {
            PROFILES => {
                return Ok(self.effects_on_queue(config, &put.key.name).unwrap_or_default());
            }
            CLUSTER_QUEUES => match self.gpu_conflict(put) {
                Some(refusal) => return Err(refusal),
                None => self.detached(put),
            },
            LOCAL_QUEUES => self.detached(put),
            RESOURCE_QUOTAS => self.restored(put, "spec", "its resourceQuotaSpec"),
            ROLE_BINDINGS if put.key.name == OWNER_BINDING => {
                self.restored(put, "subjects", "its owner, or add admins with `muster team add`")
            }
            _ => None,
        };
        Ok(warning.into_iter().collect())
    }

    fn stored(&self, key: &ObjectKey) -> Option<Value> {
        serde_json::from_str(&self.state.tables().objects.get(key)?.json).ok()
    }

    fn after_request(&self, key: &ObjectKey) -> Option<Value> {
        match self.planned.get(key) {
            Some(json) => serde_json::from_str(json).ok(),
            None => self.stored(key),
        }
    }

    /// Refuses quotas of GPUs that do not add up to the number in the queue's profile.
    fn gpu_conflict(&self, put: &PutObject) -> Option<Refusal> {
        let new: Value = serde_json::from_str(&put.json).ok()?;
        let team = Team::owning(&new)?;
        let limit = team_gpus(&self.after_request(&cluster_key(PROFILES, team))?["spec"])?;
        let total = nvidia_gpus(&new);
        let old = self.stored(&put.key)?;
        if total == limit || old["spec"]["resourceGroups"] == new["spec"]["resourceGroups"] {
            return None;
        }

        let advice = format!(
            "these quotas add up to {total} GPUs, but the profile of the team {team} has {limit}; \
             change both with `muster team update {team} --gpus`, or first change {TEAM_GPUS} in \
             the profile"
        );
        let path = FieldPath::root().field("spec").field("resourceGroups");
        let errors = vec![FieldError::new(path, Problem::Forbidden, advice)];
        Some(Rejection::Invalid { object: format!("ClusterQueue {}", put.key.name), errors }.into())
    }

    /// Returns the warnings about the change that a profile's number of GPUs makes to its queue.
    fn effects_on_queue(&self, config: &SchedulerConfig, team: &str) -> Option<Vec<String>> {
        let limit = team_gpus(&self.after_request(&cluster_key(PROFILES, team))?["spec"])?;
        let key = cluster_key(CLUSTER_QUEUES, team);
        let mut queue = self.after_request(&key)?;
        if Team::owning(&queue) != Some(team) || nvidia_gpus(&queue) == limit {
            return None;
        }

        if let Err(error) = QueueChange::of_nvidia_gpus(limit).apply(&mut queue) {
            return Some(vec![format!(
                "the queue {team} keeps its quotas until you use `muster team update {team}`, \
                 because {error}"
            )]);
        }
        let mut changed = config.clone();
        update_config(&mut changed, &key, Some(&queue.to_string()));
        Some(overuse(self.state, config, &changed, &QueueName(team.to_owned())))
    }

    /// Warns if a manifest replaces a team's queue with one that has no owner.
    fn detached(&self, put: &PutObject) -> Option<String> {
        let old = self.stored(&put.key)?;
        let team = Team::owning(&old)?;
        let new: Value = serde_json::from_str(&put.json).ok()?;
        Team::owning(&new).is_none().then(|| {
            format!(
                "without its ownerReferences, this queue no longer follows the profile {team}, \
                 which has the condition Failed until the queue is deleted; `muster team update \
                 {team}` changes a queue and keeps it in its team"
            )
        })
    }

    /// Warns about a change to a field that follows the profile.
    fn restored(&self, put: &PutObject, field: &str, advice: &str) -> Option<String> {
        let new: Value = serde_json::from_str(&put.json).ok()?;
        let team = Team::owning(&new)?;
        (self.stored(&put.key)?[field] != new[field]).then(|| {
            format!("{field}: the profile {team} restores this field at once; change {advice}")
        })
    }
}

fn cluster_key(resource: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.to_owned(), namespace: String::new(), name: name.to_owned() }
}
