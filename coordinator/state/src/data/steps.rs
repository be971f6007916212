//! Brings what the earlier steps of a job wrote to a claim to the nodes of its current step.
//!
//! Each node copies the files into its own directory before its replicas are ready. A claim that
//! belongs to the job follows the training, whose nodes an initializer must not decide.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::data::ClaimInputs;
use muster_model::{GangSpec, JobId, NodeId, Rank, RoleSpec, VolumeSource};

use super::claims::Claim;
use super::{DataKey, DataPhase, DataRecord, DataRole, Place};
use crate::draft::Draft;
use crate::record::{Gang, Job, replica_id};
use crate::state::State;

/// Whether a step before the one of `spec` may write to a claim.
pub(super) fn is_written_earlier(spec: &GangSpec, claim: &str) -> bool {
    let mut roles = spec.gangs().take(spec.step()).flat_map(|gang| &gang.roles);
    roles.any(|role| role.pod.may_write_claim(claim))
}

fn belongs_to_job(spec: &GangSpec, claim: &str) -> bool {
    spec.roles.iter().flat_map(|role| &role.pod.volumes).any(|volume| {
        matches!(&volume.source, VolumeSource::Claim { name, of_job: true, .. } if name == claim)
    })
}

/// Whether the current step has been started, which it is only once its nodes have all files.
fn has_started(gang: &Gang) -> bool {
    gang.opened.is_some() || gang.earlier_starts.is_some()
}

/// Whether a claim goes to the nodes of the job's current step, wherever that is placed.
pub(super) fn follows_step(job: &Job, gang: &Gang, claim: &str) -> bool {
    !has_started(gang) && belongs_to_job(&job.gang, claim) && is_written_earlier(&job.gang, claim)
}

/// Whether no copy of a claim is known to have what earlier steps wrote to it. A separate directory
/// has these files only once the current step has started.
pub(super) fn lacks_inputs(job: &Job, gang: &Gang, name: &str, claim: &Claim<'_>) -> bool {
    is_written_earlier(&job.gang, name)
        && claim.copies().all(|(_, copy)| copy.role == DataRole::Extra && !has_started(gang))
}

/// Whether one of a job's steps may write to a claim that a later one uses.
fn passes_files(spec: &GangSpec) -> bool {
    let mut written = BTreeSet::new();
    for gang in spec.gangs() {
        let pods = || gang.roles.iter().map(|role| &role.pod);
        if pods().flat_map(|pod| pod.claims().into_keys()).any(|claim| written.contains(claim)) {
            return true;
        }
        for pod in pods() {
            written.extend(pod.claims().into_keys().filter(|claim| pod.may_write_claim(claim)));
        }
    }
    false
}

/// Returns the nodes for a new claim that stays where `role` creates it: those that the training
/// can use too. Returns `None` if that is no limit, or if there are none.
pub(super) fn nodes_for_training(
    state: &State,
    spec: &GangSpec,
    role: &RoleSpec,
    claim: &str,
) -> Option<BTreeSet<NodeId>> {
    if spec.step() >= spec.main_step() || belongs_to_job(spec, claim) {
        return None;
    }
    let trainer = spec.main_gang().roles.iter().find(|it| it.pod.claims().contains_key(claim))?;

    let mut nodes = BTreeSet::new();
    for (id, node) in state.tables().nodes.iter() {
        let suits = |role: &RoleSpec| {
            node.obstacle(&role.pod.node_rules()).is_none()
                && node.capacity.clone().checked_sub(&role.pod.request())
        };
        if suits(role) && suits(trainer) {
            nodes.insert(*id);
        }
    }
    (!nodes.is_empty()).then_some(nodes)
}

/// Makes the directory of a step's first replica the primary copy of each claim that follows the
/// step. Called just before the step starts.
pub(crate) fn adopt_claims(draft: &mut Draft<'_>, id: JobId) {
    let state = draft.base;
    let Some((job, gang)) = state.job(id).zip(state.gang(id)) else { return };
    if job.finished_steps.is_empty() {
        return;
    }
    let namespace = job.key.namespace.as_str();

    let mut seen = BTreeSet::new();
    for (rank, role, _) in job.gang.ranks().filter(|(_, _, index)| *index == 0) {
        let Some(node) = draft.replica(replica_id(id, rank)).map(|replica| replica.node) else {
            continue;
        };
        for claim in job.gang.role(role).pod.claims().into_keys() {
            if !seen.insert(claim) || !follows_step(job, gang, claim) {
                continue;
            }
            let own = state.claim_key_on(namespace, claim, node);
            for (key, record) in state.copies_of_claim(namespace, claim) {
                let role = match record.role {
                    _ if *key == own => DataRole::Primary,
                    DataRole::Primary => DataRole::Extra,
                    other => other,
                };
                draft.set_data(key.clone(), Some(DataRecord { role, ..record.clone() }));
            }
        }
    }
}

impl State {
    /// Says why some node cannot get the files that the steps of a job pass on.
    pub(crate) fn copy_obstacle(&self, spec: &GangSpec) -> Option<String> {
        if spec.steps.is_none() || !passes_files(spec) {
            return None;
        }
        let nodes = &self.tables().nodes;
        for (id, node) in nodes.iter() {
            if nodes.len() > 1 && !node.serves_files() && !self.shares_claims(*id) {
                return Some(format!("node {} may not serve its files to others", node.name));
            }
        }
        None
    }

    /// Returns what a node must copy into its directory of a claim for the job's current step.
    pub(super) fn claim_inputs(&self, job: &Job, claim: &str, node: NodeId) -> Option<ClaimInputs> {
        if !is_written_earlier(&job.gang, claim) {
            return None;
        }
        let namespace = job.key.namespace.as_str();
        let own = self.claim_key_on(namespace, claim, node);
        let is_first_start = !has_started(self.gang(job.id)?);
        let needs_writers = is_first_start || self.is_per_node(namespace, claim);
        let writers = if needs_writers { last_writers(job, claim) } else { BTreeSet::new() };
        let written: BTreeSet<DataKey> =
            writers.into_iter().map(|node| self.claim_key_on(namespace, claim, node)).collect();

        let mut sources = BTreeMap::new();
        for (key, record) in self.copies_of_claim(namespace, claim) {
            let is_source = record.role == DataRole::Primary || written.contains(key);
            if !is_source || *key == own || record.phase == DataPhase::Discarded {
                continue;
            }
            let holder = match key.place {
                Place::Node(id) => self.node(id),
                Place::Shared => {
                    let mut nodes = self.tables().nodes.iter();
                    let found =
                        nodes.find(|(id, node)| self.shares_claims(**id) && node.phase.is_ready());
                    found.map(|(_, node)| node)
                }
            };
            let name = holder.map_or_else(|| record.node.clone(), |node| node.name.to_string());
            sources.insert(name, holder.map(|node| node.peer_address.clone()).unwrap_or_default());
        }

        let account = self.tables().namespace_accounts.get(&namespace.to_owned());
        let group = account.map(|account| account.id);
        // What is left of an earlier job may look newer: programs can keep the times of files.
        let is_leftover = |record: &DataRecord| record.role != DataRole::Primary;
        let replaces = is_first_start
            && sources.len() == 1
            && !written.contains(&own)
            && self.tables().data.get(&own).is_none_or(is_leftover);
        let after = job.generation_before(job.gang.step());
        (!sources.is_empty()).then_some(ClaimInputs { after, replaces, sources, group })
    }
}

/// Returns the nodes of the first replica of each role that wrote to a claim, in the latest step
/// that did. These nodes have got the files of the steps before it.
fn last_writers(job: &Job, claim: &str) -> BTreeSet<NodeId> {
    let mut last = BTreeSet::new();
    for (step, gang) in job.finished_steps.iter().zip(job.gang.gangs()) {
        let mut nodes = BTreeSet::new();
        for (Rank(rank), role, index) in gang.ranks() {
            if index == 0 && gang.role(role).pod.may_write_claim(claim) {
                nodes.extend(step.replicas.get(rank as usize).map(|replica| replica.node));
            }
        }
        if !nodes.is_empty() {
            last = nodes;
        }
    }
    last
}
