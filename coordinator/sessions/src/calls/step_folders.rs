//! Finds the nodes that have the output folders of pipeline steps.
//!
//! The state says on which nodes a step ran, and the agents say what they have now. That a node has
//! a directory at the folder's path does not prove much: it may hold only what one rank wrote, or
//! what is left of a start before the job moved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_kinds::ResourceStatus as _;
use muster_kinds::pipelines::{RUNS, RunStatus};
use muster_model::{ISOLATION_LABEL, NodeId, Uid};
use muster_pipelines::StepFolder;
use muster_proto::v1::{self as wire, answer, question};
use muster_state::{Job, State};

use super::AgentCalls;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// An agent gives up by itself when a transfer stalls.
const COPY_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Where the folder of a step is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Whereabouts {
    /// Each of these nodes has all of it.
    Whole(Vec<NodeId>),
    /// Each of these nodes has what its ranks wrote. The node of the first rank comes first.
    Spread(Vec<NodeId>),
    Missing(Missing),
}

/// Why the folder of a step is missing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Missing {
    #[error("it is on node {0}, which does not respond, and no other node has a copy")]
    Unreachable(String),
    #[error("it is no longer on node {0}, and no other node has a copy")]
    Deleted(String),
    #[error("it was on a node that has been removed, and no other node has a copy")]
    NodeRemoved,
    #[error("its run has been deleted, and the nodes {0} each have a different part of it")]
    Scattered(String),
    #[error(
        "its run has been deleted, and node {0}, which does not respond, may have a part of it"
    )]
    Unconfirmed(String),
    #[error("no node has it")]
    Unknown,
}

/// What nodes have answered about the step folders of one namespace.
pub struct FolderSurvey<'s> {
    calls: &'s Arc<AgentCalls>,
    state: &'s State,
    namespace: &'s str,
    folders: BTreeSet<StepFolder<'s>>,
    asked: BTreeSet<NodeId>,
    answers: BTreeMap<NodeId, wire::StepFolderStates>,
    /// The writers of the results that the namespace's runs have reused, by the ids of their steps.
    reused: OnceLock<BTreeMap<String, Vec<NodeId>>>,
}

impl<'s> FolderSurvey<'s> {
    /// Starts a survey in which no node has been asked.
    pub fn new(
        calls: &'s Arc<AgentCalls>,
        state: &'s State,
        namespace: &'s str,
        folders: impl IntoIterator<Item = StepFolder<'s>>,
    ) -> Self {
        Self {
            calls,
            state,
            namespace,
            folders: folders.into_iter().collect(),
            asked: BTreeSet::new(),
            answers: BTreeMap::new(),
            reused: OnceLock::new(),
        }
    }

    /// Adds what a node has reported without being asked.
    pub fn insert(&mut self, node: NodeId, states: wire::StepFolderStates) {
        self.asked.insert(node);
        self.answers.insert(node, states);
    }

    /// Asks the nodes on which the steps ran, and the others only if a folder is still missing.
    pub async fn search(&mut self) {
        let producers = self.folders.iter().flat_map(|folder| self.writers(*folder)).collect();
        self.ask(producers).await;

        let is_missing =
            |folder: &StepFolder<'_>| matches!(self.locate(*folder), Whereabouts::Missing(_));
        if self.folders.iter().any(is_missing) {
            self.ask_all().await;
        }
    }

    /// Asks every node that has not been asked yet.
    pub async fn ask_all(&mut self) {
        self.ask(self.state.tables().nodes.iter().map(|(id, _)| *id).collect()).await;
    }

    async fn ask(&mut self, nodes: BTreeSet<NodeId>) {
        if self.folders.is_empty() {
            return;
        }
        let about = question::About::StepFolders(wire::StepFolders {
            namespace: self.namespace.to_owned(),
            paths: self.folders.iter().map(|folder| folder.path.to_owned()).collect(),
        });
        let mut questions = BTreeMap::new();
        for node in self.calls.hub.connected() {
            if nodes.contains(&node) && self.asked.insert(node) {
                questions.insert(node, about.clone());
            }
        }

        for (node, answer) in self.calls.ask_each(questions, ANSWER_TIMEOUT).await {
            if let answer::What::StepFolders(states) = answer {
                self.answers.insert(node, states);
            }
        }
    }

    /// Returns the job that wrote a folder, if it still exists in this namespace.
    pub fn producer(&self, folder: StepFolder<'_>) -> Option<&'s Job> {
        let job = self.state.job(self.state.job_by_uid(&Uid(folder.step.to_owned()))?)?;
        (job.key.namespace.as_str() == self.namespace).then_some(job)
    }

    /// Returns the nodes on which a step last ran, by rank, or none if they are unknown.
    pub fn writers(&self, folder: StepFolder<'_>) -> Vec<NodeId> {
        if let Some(job) = self.producer(folder) {
            return self.state.nodes_by_rank(job.id);
        }
        let reused = self.reused.get_or_init(|| {
            let runs = self.state.objects_in(RUNS, self.namespace);
            let statuses = runs.flat_map(|(key, run)| RunStatus::read(key, run.status.as_deref()));
            let results = statuses.flat_map(|status| status.cached.into_values());
            results.filter(|it| !it.writers.is_empty()).map(|it| (it.step, it.writers)).collect()
        });
        reused.get(folder.step).cloned().unwrap_or_default()
    }

    /// Returns whether a step has only ever run on one node. Its folder can then be on another node
    /// only if both share it.
    pub fn has_one_writer(&self, folder: StepFolder<'_>) -> bool {
        let gang = self.producer(folder).and_then(|job| self.state.gang(job.id));
        gang.is_some_and(|gang| gang.attempt.0 <= 1) && self.writers(folder).len() == 1
    }

    fn folder_on(&self, node: NodeId, folder: StepFolder<'_>) -> Option<&wire::StepFolderState> {
        self.answers.get(&node)?.folders.get(folder.path)
    }

    fn original(&self, node: NodeId, folder: StepFolder<'_>) -> Option<&wire::OriginalFolder> {
        // Root must not tell users which other files exist.
        if folder.in_claim().is_none()
            && self.producer(folder).is_none()
            && self.state.node(node)?.label(ISOLATION_LABEL).is_some()
        {
            return None;
        }
        self.folder_on(node, folder)?.original.as_ref()
    }

    /// Returns whether a node has a copy of a folder.
    pub fn has_copy(&self, node: NodeId, folder: StepFolder<'_>) -> bool {
        self.folder_on(node, folder).is_some_and(|found| found.has_copy)
    }

    /// Returns the uid that owns what a node has of a folder.
    pub fn owner(&self, node: NodeId, folder: StepFolder<'_>) -> Option<u32> {
        self.folder_on(node, folder)?.owner
    }

    /// Returns a node that has not answered.
    fn silent_node(&self) -> Option<NodeId> {
        let mut nodes = self.state.tables().nodes.iter().map(|(id, _)| *id);
        nodes.find(|node| !self.answers.contains_key(node))
    }

    /// Returns whether the directory at the folder's own path on a node is the whole folder.
    pub fn has_original(&self, node: NodeId, folder: StepFolder<'_>) -> bool {
        let Some(original) = self.original(node, folder) else { return false };
        if original.is_shared || self.has_one_writer(folder) {
            return true;
        }

        let writers = self.writers(folder);
        let adds_nothing = |writer: &NodeId| {
            self.original(*writer, folder).is_some_and(|other| {
                other.identity == original.identity || other.is_empty && writers.contains(&node)
            })
        };
        if writers.is_empty() {
            // The step's nodes are unknown, so any node may have files of another rank.
            return self.silent_node().is_none()
                && !original.is_empty
                && self.holders(folder).iter().all(adds_nothing);
        }
        writers.iter().all(adds_nothing)
    }

    /// Returns the nodes that have files at the folder's own path.
    fn holders(&self, folder: StepFolder<'_>) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.answers.keys().copied().collect();
        nodes.retain(|node| self.original(*node, folder).is_some_and(|found| !found.is_empty));
        nodes
    }

    /// Returns where a folder is, as far as the nodes that were asked know.
    pub fn locate(&self, folder: StepFolder<'_>) -> Whereabouts {
        let writers = self.writers(folder);
        let mut whole: Vec<NodeId> = self.answers.keys().copied().collect();
        whole.retain(|node| self.has_copy(*node, folder) || self.has_original(*node, folder));
        whole.sort_by_key(|node| !writers.contains(node));
        if !whole.is_empty() {
            return Whereabouts::Whole(whole);
        }
        if writers.is_empty() {
            // Nothing says any more which parts belong to the step's last attempt.
            let names: Vec<String> =
                self.holders(folder).into_iter().map(|node| self.node_name(node)).collect();
            if names.len() > 1 {
                return Whereabouts::Missing(Missing::Scattered(names.join(", ")));
            }
            return Whereabouts::Missing(match self.silent_node() {
                Some(node) if !names.is_empty() => Missing::Unconfirmed(self.node_name(node)),
                _ => Missing::Unknown,
            });
        }

        let Some(absent) = writers.iter().find(|node| self.original(**node, folder).is_none())
        else {
            return Whereabouts::Spread(writers);
        };
        Whereabouts::Missing(match self.state.node(*absent) {
            None => Missing::NodeRemoved,
            Some(node) if self.answers.contains_key(absent) => {
                Missing::Deleted(node.name.to_string())
            }
            Some(node) => Missing::Unreachable(node.name.to_string()),
        })
    }

    /// Returns the instructions with which a node makes a copy of a folder.
    ///
    /// # Errors
    /// If the folder is missing.
    pub fn transfer(&self, folder: StepFolder<'_>) -> Result<wire::StepTransfer, Missing> {
        let source = |nodes: &[NodeId]| {
            let part = |node: &NodeId| wire::StepPart {
                node: self.node_name(*node),
                address: self.answers[node].address.clone(),
            };
            wire::StepSource { parts: nodes.iter().map(part).collect() }
        };
        let sources = match self.locate(folder) {
            Whereabouts::Whole(nodes) => nodes.chunks(1).map(source).collect(),
            Whereabouts::Spread(nodes) => vec![source(&nodes)],
            Whereabouts::Missing(missing) => return Err(missing),
        };
        Ok(wire::StepTransfer { folder: Some(self.to_wire(folder)), sources })
    }

    /// Makes a node keep a copy of a folder.
    ///
    /// # Errors
    /// Says why the node has none.
    pub async fn copy_to(&self, node: NodeId, folder: StepFolder<'_>) -> Result<(), String> {
        let transfer = self.transfer(folder).map_err(|missing| missing.to_string())?;
        let questions = [(node, question::About::CopyStep(transfer))].into();
        match self.calls.ask_each(questions, COPY_TIMEOUT).await.remove(&node) {
            Some(answer::What::CopyError(error)) if error.is_empty() => Ok(()),
            Some(answer::What::CopyError(error)) => Err(error),
            _ => Err(format!("node {} does not respond", self.node_name(node))),
        }
    }

    /// Returns the name by which agents know a folder.
    pub fn to_wire(&self, folder: StepFolder<'_>) -> wire::StepFolder {
        wire::StepFolder { namespace: self.namespace.to_owned(), path: folder.path.to_owned() }
    }

    /// Describes where a folder is, for users.
    pub fn place(&self, folder: StepFolder<'_>) -> wire::ArtifactPlace {
        match self.locate(folder) {
            Whereabouts::Whole(nodes) | Whereabouts::Spread(nodes) => wire::ArtifactPlace {
                nodes: nodes.into_iter().map(|node| self.node_name(node)).collect(),
                missing: String::new(),
            },
            Whereabouts::Missing(missing) => {
                wire::ArtifactPlace { nodes: Vec::new(), missing: missing.to_string() }
            }
        }
    }

    fn node_name(&self, node: NodeId) -> String {
        self.state.node(node).map_or_else(|| node.to_string(), |node| node.name.to_string())
    }
}
