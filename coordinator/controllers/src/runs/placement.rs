//! Places steps where their data is: near their input artifacts, and on the node of the run's
//! workspace, which cannot travel because steps change it.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use muster_model::annotations::STEP_NODE;
use muster_model::{
    GangSpec, HostPathKind, JobId, JobPhase, NameRule, NodeId, NodeTerm, Rank, ReplicaId,
    TopologyRequest, Uid, VolumeSource,
};
use muster_pipelines::{CLAIM_ROOT, Run, Step, StepFolder, WORKSPACE};
use muster_state::{Owned, OwnedIndex, State};

use super::error::StepError;
use super::storage::WORKSPACE_VOLUME;
use crate::controller::View;

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// What earlier steps have done with the workspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workspace {
    Unused,
    /// The first step that uses it has no node yet.
    Unplaced,
    Placed {
        node: NodeId,
        has_succeeded: bool,
    },
}

/// The placement of the steps that a run starts in one command.
pub(super) struct Placement<'v> {
    view: &'v View<'v>,
    /// Whether each node is known to have a workspace of its own.
    is_workspace_local: bool,
    workspace: OnceCell<Workspace>,
}

impl<'v> Placement<'v> {
    /// `is_root_private` says whether the run's root is in the coordinator's data directory.
    pub(super) fn new(view: &'v View<'v>, run: &Run, is_root_private: bool) -> Self {
        let mut nodes = view.state.tables().nodes.iter();
        let is_workspace_local = if run.folder().starts_with(CLAIM_ROOT) {
            nodes.any(|(id, _)| !view.state.shares_claims(*id))
        } else {
            is_root_private
        };
        Self { view, is_workspace_local, workspace: OnceCell::new() }
    }

    /// Returns whether a step must wait until the workspace has a node.
    pub(super) fn must_wait(&self, step: &Step) -> bool {
        step.uses_workspace
            && self.is_workspace_local
            && has_several_nodes(self.view.state)
            && self.workspace() == Workspace::Unplaced
    }

    /// Adds the constraints of a step to its gang.
    pub(super) fn apply(&mut self, step: &Step, gang: &mut GangSpec) -> Result<(), StepError> {
        let state = self.view.state;
        if has_several_nodes(state)
            && let Some(node) = node_with_inputs(state, step).and_then(|node| state.node(node))
        {
            for role in &mut gang.roles {
                role.pod.annotations.insert(STEP_NODE.into(), node.name.to_string());
            }
        }
        if !step.uses_workspace {
            return Ok(());
        }

        match self.workspace() {
            Workspace::Placed { node, .. } if self.is_workspace_local => {
                let node = state.node(node).ok_or(StepError::WorkspaceLost)?;
                for role in &mut gang.roles {
                    let any_node = || vec![NodeTerm::default()];
                    for term in role.pod.node_affinity.get_or_insert_with(any_node) {
                        term.names.push(NameRule::Is(node.name.to_string()));
                    }
                }
            }
            Workspace::Placed { has_succeeded: true, .. } => require_existing_workspace(gang),
            Workspace::Unused | Workspace::Unplaced if self.is_workspace_local => {
                if gang.size() > 1 {
                    gang.scheduling.topology =
                        Some(TopologyRequest::Required(HOSTNAME_LABEL.into()));
                }
                self.workspace = OnceCell::from(Workspace::Unplaced);
            }
            _ => {}
        }
        Ok(())
    }

    fn workspace(&self) -> Workspace {
        *self.workspace.get_or_init(|| find_workspace(self.view))
    }
}

fn has_several_nodes(state: &State) -> bool {
    state.tables().nodes.iter().nth(1).is_some()
}

fn first_node(state: &State, job: JobId) -> Option<NodeId> {
    Some(state.replica(ReplicaId { job, rank: Rank(0) })?.node)
}

/// Returns the node on which most bytes of a step's inputs were written.
fn node_with_inputs(state: &State, step: &Step) -> Option<NodeId> {
    let mut bytes: BTreeMap<NodeId, u64> = BTreeMap::new();
    for artifact in step.artifacts.values().flatten().filter(|artifact| !artifact.no_file) {
        if let Some(folder) = StepFolder::of_artifact(&artifact.uri)
            && let Some(job) = state.job_by_uid(&Uid(folder.step.to_owned()))
            && let Some(node) = first_node(state, job)
        {
            let total = bytes.entry(node).or_default();
            *total = total.saturating_add(artifact.size.unwrap_or(1));
        }
    }
    bytes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(node, _)| node)
}

fn find_workspace(view: &View<'_>) -> Workspace {
    let state = view.state;
    let mut found = Workspace::Unused;
    for dependent in view.owned.into_iter().flat_map(OwnedIndex::iter) {
        let Owned::Job(id) = dependent else { continue };
        let (Some(job), Some(status)) = (state.job(id), state.status(id)) else { continue };
        let containers = job.gang.roles.iter().flat_map(|role| &role.pod.containers);
        if containers.flat_map(|container| &container.mounts).all(|mount| mount.path != WORKSPACE) {
            continue;
        }

        let has_succeeded = status.phase == JobPhase::Succeeded;
        match first_node(state, id) {
            Some(node) if has_succeeded => return Workspace::Placed { node, has_succeeded },
            Some(node) => found = Workspace::Placed { node, has_succeeded },
            None if found == Workspace::Unused && !status.phase.is_final() => {
                found = Workspace::Unplaced;
            }
            None => {}
        }
    }
    found
}

/// Makes a step fail on a node that does not share the root, instead of seeing an empty workspace.
fn require_existing_workspace(gang: &mut GangSpec) {
    for volume in gang.roles.iter_mut().flat_map(|role| &mut role.pod.volumes) {
        if volume.name == WORKSPACE_VOLUME
            && let VolumeSource::HostPath { kind, .. } = &mut volume.source
        {
            *kind = HostPathKind::Directory;
        }
    }
}
