//! Fixes the threads of a job's processes when it is first placed (ADR 85).

use std::collections::BTreeMap;

use muster_model::run_record::THREADS_VARIABLE;
use muster_model::threads::{RESUME_THREADS_VARIABLE, ThreadRequest};
use muster_model::{
    EnvSource, EnvTemplate, GangSpec, JobId, NodeId, ResourceName, RoleIndex, RoleSpec, Template,
    UsageRate, Variable,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::draft::Draft;
use crate::owners::Owned;
use crate::record::Gang;
use crate::state::State;

/// The threads of each process, by the name of its role.
pub(crate) type GangThreads = BTreeMap<String, FixedThreads>;

/// A number of threads, which holds until the user changes the request or the gang's size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedThreads {
    request: ThreadRequest,
    max_size: u32,
    count: u64,
}

/// Fixes the threads of the roles that have none yet, after their replicas were assigned.
pub(crate) fn fix(draft: &mut Draft<'_>, id: JobId) {
    let known = draft.expect_gang(id).threads.clone().unwrap_or_default();
    let spec = &draft.expect_job(id).gang;
    let max_size = *spec.sizes().end();
    let mut threads = known.clone();
    for (index, role) in (0..).map(RoleIndex).zip(&spec.roles) {
        if !role.env.iter().any(is_derived) {
            continue;
        }
        let name = role.name.to_string();
        let request = ThreadRequest::of(role);
        if known.get(&name).is_some_and(|old| old.request == request && old.max_size == max_size) {
            continue;
        }
        let resumed = if known.contains_key(&name) { None } else { resumed_count(role) };
        if let Some(count) = resumed.or_else(|| derive(draft, id, spec, index)) {
            threads.insert(name, FixedThreads { request, max_size, count });
        }
    }

    if threads != known {
        let gang = Gang { threads: Some(threads), ..draft.expect_gang(id).clone() };
        draft.set_gang(id, Some(gang));
    }
}

fn is_derived(variable: &EnvTemplate) -> bool {
    variable.name == THREADS_VARIABLE && variable.value == Template::hole(Variable::Threads)
}

fn resumed_count(role: &RoleSpec) -> Option<u64> {
    let mut variables = role.pod.main_container().env.iter();
    match &variables.find(|variable| variable.name == RESUME_THREADS_VARIABLE)?.source {
        EnvSource::Value(text) => text.parse().ok().filter(|count| *count > 0),
        _ => None,
    }
}

/// Returns a role's smallest share of a node. If it has all its nodes to itself, that is the number
/// for the largest, which [`State::set_threads`] lowers for the others.
fn derive(draft: &Draft<'_>, id: JobId, spec: &GangSpec, role: RoleIndex) -> Option<u64> {
    let mut roles_by_node: BTreeMap<NodeId, Vec<RoleIndex>> = BTreeMap::new();
    for replica in draft.replica_ids(id).into_iter().filter_map(|id| draft.replica(id)) {
        roles_by_node.entry(replica.node).or_default().push(replica.role);
    }
    roles_by_node.retain(|_, roles| roles.contains(&role));

    let request = ThreadRequest::of(spec.role(role));
    let trials = draft.base.parallel_trials(id).map_or(1, |trials| {
        // Trials without requests spread over the nodes that they may use.
        let rules = draft.expect_gang(id).node_rules(spec.role(role));
        let nodes = draft.base.tables().nodes.iter();
        let usable = nodes.filter(|(_, node)| node.obstacle(&rules).is_none());
        // Further nodes do not change the result.
        trials.div_ceil(usable.take(trials as usize).count().max(1) as u32)
    });

    let mut parts = Vec::new();
    let mut whole = None;
    for (node, roles) in roles_by_node {
        let node = UsageRate::of(&draft.node(node)?.capacity, 0);
        let replicas = roles.len() as u32;
        let count = request.shared(node, replicas, trials);
        if count < request.alone(node.milli_cpus, replicas) {
            parts.push(count);
        } else {
            whole = whole.max(Some(count));
        }
    }
    parts.into_iter().min().or(whole)
}

impl State {
    /// Fills in the fixed threads of a role, as far as the node has cores for its `replicas` there.
    pub(crate) fn set_threads(&self, job: JobId, node: NodeId, replicas: u32, role: &mut RoleSpec) {
        let threads = self.gang(job).and_then(|gang| gang.threads.as_ref());
        let fixed = threads.and_then(|threads| threads.get(&role.name.0));
        let Some((fixed, node)) = fixed.zip(self.node(node)) else { return };
        let limit = fixed.request.alone(node.capacity.get(&ResourceName::cpu()), replicas);
        for variable in role.env.iter_mut().filter(|variable| is_derived(variable)) {
            variable.value = Template::text(fixed.count.min(limit).to_string());
        }
    }

    /// How many trials run at a time in the experiment that a job belongs to.
    fn parallel_trials(&self, job: JobId) -> Option<u32> {
        let owner = |owned: Owned, resource: &str| {
            let owners = self.owners_of(&owned).iter();
            owners.filter_map(|uid| self.object_by_uid(uid)).find(|key| key.resource == resource)
        };
        let trial = owner(Owned::Job(job), "trials.kubeflow.org")?;
        let key = owner(Owned::Object(trial.clone()), "experiments.kubeflow.org")?;
        // This only affects speed, so the trial of an unreadable experiment counts as alone.
        let experiment: Value = self.tables().objects.get(key)?.manifest(key).ok()?;
        experiment["spec"]["parallelTrialCount"].as_u64()?.try_into().ok()
    }
}
