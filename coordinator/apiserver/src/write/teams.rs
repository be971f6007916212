//! Checks writes to the objects of teams, so that the controller of profiles undoes none of them
//! unannounced.

use std::collections::BTreeMap;

use muster_controllers::{find_manifest, team_gpus};
use muster_kinds::Rejection;
use muster_kinds::queues::{
    CLUSTER_QUEUES, LOCAL_QUEUES, QueueChange, Team, nvidia_gpus, update_config,
};
use muster_kinds::teams::{OWNER_BINDING, TEAM_GPUS};
use muster_model::queues::{QueueName, SchedulerConfig};
use muster_model::{FieldError, FieldPath, ObjectKey, Problem, UnreadableManifest};
use muster_state::{Apply, PutObject, State, parse_manifest};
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
        let key = &put.key;
        let resource = key.resource.as_str();
        if resource == PROFILES {
            let profile = self.after_request(key)?;
            let queue = self.after_request(&cluster_key(CLUSTER_QUEUES, &key.name))?;
            let Some((profile, queue)) = profile.zip(queue) else { return Ok(Vec::new()) };
            return Ok(self
                .effects_on_queue(config, &key.name, &profile, queue)
                .unwrap_or_default());
        }

        let may_follow_profile = [CLUSTER_QUEUES, LOCAL_QUEUES, RESOURCE_QUOTAS]
            .contains(&resource)
            || resource == ROLE_BINDINGS && key.name == OWNER_BINDING;
        if !may_follow_profile {
            return Ok(Vec::new());
        }
        let Some(old) = find_manifest(self.state, key)? else { return Ok(Vec::new()) };
        let new: Value = parse_manifest(&put.json, key)?;
        if resource == CLUSTER_QUEUES
            && let Some(team) = Team::owning(&new)
            && let Some(profile) = self.after_request(&cluster_key(PROFILES, team))?
            && let Some(refusal) = gpu_conflict(&key.name, &old, &new, &profile)
        {
            return Err(refusal);
        }

        let warning = match resource {
            RESOURCE_QUOTAS => restored(&old, &new, "spec", "its resourceQuotaSpec"),
            ROLE_BINDINGS => {
                restored(&old, &new, "subjects", "its owner, or add admins with `muster team add`")
            }
            _ => detached(&old, &new),
        };
        Ok(warning.into_iter().collect())
    }

    fn after_request(&self, key: &ObjectKey) -> Result<Option<Value>, UnreadableManifest> {
        match self.planned.get(key) {
            Some(json) => parse_manifest(json, key).map(Some),
            None => find_manifest(self.state, key),
        }
    }

    /// Returns the warnings about the change that a profile's number of GPUs makes to its queue.
    fn effects_on_queue(
        &self,
        config: &SchedulerConfig,
        team: &str,
        profile: &Value,
        mut queue: Value,
    ) -> Option<Vec<String>> {
        let limit = team_gpus(&profile["spec"])?;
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
        update_config(&mut changed, &cluster_key(CLUSTER_QUEUES, team), Some(&queue.to_string()));
        Some(overuse(self.state, config, &changed, &QueueName(team.to_owned())))
    }
}

/// Refuses quotas of GPUs that do not add up to the number in the queue's profile.
fn gpu_conflict(queue: &str, old: &Value, new: &Value, profile: &Value) -> Option<Refusal> {
    let team = Team::owning(new)?;
    let limit = team_gpus(&profile["spec"])?;
    let total = nvidia_gpus(new);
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
    Some(Rejection::Invalid { object: format!("ClusterQueue {queue}"), errors }.into())
}

/// Warns if a manifest replaces a team's queue with one that has no owner.
fn detached(old: &Value, new: &Value) -> Option<String> {
    let team = Team::owning(old)?;
    Team::owning(new).is_none().then(|| {
        format!(
            "without its ownerReferences, this queue no longer follows the profile {team}, \
             which has the condition Failed until the queue is deleted; `muster team update \
             {team}` changes a queue and keeps it in its team"
        )
    })
}

/// Warns about a change to a field that follows the profile.
fn restored(old: &Value, new: &Value, field: &str, advice: &str) -> Option<String> {
    let team = Team::owning(new)?;
    (old[field] != new[field]).then(|| {
        format!("{field}: the profile {team} restores this field at once; change {advice}")
    })
}

fn cluster_key(resource: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.to_owned(), namespace: String::new(), name: name.to_owned() }
}
