//! Finds a node that has an artifact, and asks it for its tree.

use std::io;

use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::{Caller, RestContext, require_own_account};
use muster_controllers::Runs;
use muster_folders::outputs::read_all;
use muster_folders::tree::chunks::ByteStream;
use muster_model::{AccessRole, ISOLATION_LABEL, Namespace, NodeId, Rank, ReplicaId};
use muster_pipelines::{StepFolder, TaskProgress};
use muster_proto::v1 as wire;
use muster_sessions::{FolderSurvey, Missing, Whereabouts};
use muster_state::{Job, Node, State};

use crate::subject::{Result, not_found};

const FOREIGN_OWNER: &str = "belongs to neither your Unix account nor that of the namespace";

/// A caller's request for the artifact at `uri`.
pub(super) struct NodeRequest<'a> {
    pub(super) context: &'a RestContext,
    pub(super) state: &'a State,
    pub(super) caller: &'a Caller,
    pub(super) namespace: &'a Namespace,
    pub(super) uri: &'a str,
}

impl<'a> NodeRequest<'a> {
    /// Reads an output of a step whose job exists.
    pub(super) async fn read(&self, job: &Job) -> Result<ByteStream> {
        self.require_account(job)?;
        let Some(folder) = StepFolder::of_artifact(self.uri) else {
            return Ok(self.read_as(job));
        };
        let mut survey = self.survey(folder).await;

        let node = match survey.locate(folder) {
            // A writer that is connected may only have been too slow for the survey.
            Whereabouts::Missing(Missing::Unreachable(_))
                if survey.has_one_writer(folder)
                    && self.context.hub.connected().contains(&survey.writers(folder)[0]) =>
            {
                return Ok(self.read_as(job));
            }
            _ => self.gather(&mut survey, folder).await?,
        };
        if survey.writers(folder).first() == Some(&node) && survey.has_original(node, folder) {
            return Ok(self.read_as(job));
        }
        self.read_folder(&survey, node, folder)
    }

    /// Reads an output that a task has reused from a run that was deleted since.
    pub(super) async fn read_reused(&self, task: &TaskProgress) -> Result<ByteStream> {
        let deleted = format!("The job that wrote {} was deleted", self.uri);
        let unreadable = || not_found(format!("{deleted}, so no node can read it."));
        let (Some(_), Some(folder)) = (&task.step, StepFolder::of_artifact(self.uri)) else {
            return Err(unreadable());
        };
        let mut survey = self.survey(folder).await;
        if task.is_distributed && survey.writers(folder).is_empty() {
            return Err(not_found(format!(
                "{deleted}, so the nodes on which its ranks wrote are unknown. Run the pipeline \
                 again with --no-cache."
            )));
        }
        if survey.locate(folder) == Whereabouts::Missing(Missing::Unknown) {
            return Err(unreadable());
        }

        let node = self.gather(&mut survey, folder).await?;
        self.read_folder(&survey, node, folder)
    }

    fn require_account(&self, job: &Job) -> Result<()> {
        require_own_account(self.caller, job)
            .map_err(|status| ApiStatus::new(StatusReason::Forbidden, status.message()))
    }

    /// Whether the caller may read with the rights of a folder's owner.
    fn may_read_as(&self, owner: u32) -> bool {
        // What root owns is read without any account's rights.
        owner == 0 || self.caller.may_use_account(self.state, self.namespace, owner)
    }

    /// Checks the account with which a node would read the folder of a step that exists. The name
    /// of a folder does not prove its owner, because any job of the namespace can rename it.
    fn require_owner(&self, node: NodeId, owner: Option<u32>) -> Result<()> {
        // Other owners are usual for files from network storage or a node without isolation.
        let is_of_other_user = owner.is_some_and(|owner| {
            !self.may_read_as(owner) && self.state.is_personal_account(owner, self.namespace)
        });
        if is_of_other_user && self.state.node(node).is_some_and(isolates_users) {
            return self.require_admin(FOREIGN_OWNER);
        }
        Ok(())
    }

    /// Checks the account with which a node would read the folder of a deleted step.
    fn require_owner_of_deleted(&self, owner: Option<u32>) -> Result<()> {
        // The step may have run on another node than the one that has its files now.
        if !self.state.tables().nodes.iter().any(|(_, node)| isolates_users(node)) {
            return Ok(());
        }
        match owner {
            Some(owner) if self.may_read_as(owner) => Ok(()),
            Some(_) => self.require_admin(FOREIGN_OWNER),
            None => self.require_admin(
                "is from a job that was deleted, and its node does not say who owns it",
            ),
        }
    }

    fn require_admin(&self, reason: &str) -> Result<()> {
        if self.caller.has_role(AccessRole::Admin, None) {
            return Ok(());
        }
        let message = format!(
            "{} {reason}. Ask an admin of the cluster to copy it, or run the pipeline again with \
             --no-cache.",
            self.uri
        );
        Err(ApiStatus::new(StatusReason::Forbidden, message))
    }

    async fn survey(&self, folder: StepFolder<'a>) -> FolderSurvey<'a> {
        let mut survey =
            FolderSurvey::new(&self.context.calls, self.state, self.namespace.as_str(), [folder]);
        survey.search().await;
        survey
    }

    /// Returns a node that has all of a folder, after copying its parts there if needed.
    async fn gather(
        &self,
        survey: &mut FolderSurvey<'a>,
        folder: StepFolder<'a>,
    ) -> Result<NodeId> {
        let uri = self.uri;
        match survey.locate(folder) {
            Whereabouts::Whole(nodes) => Ok(nodes[0]),
            Whereabouts::Spread(nodes) => {
                for node in &nodes {
                    self.require_owner(*node, survey.owner(*node, folder))?;
                }
                let copied = survey.copy_to(nodes[0], folder).await;
                copied.map_err(|error| not_found(format!("{uri} cannot be read: {error}")))?;
                // The copy need not have the owner of this node's part.
                *survey = self.survey(folder).await;
                Ok(nodes[0])
            }
            Whereabouts::Missing(missing) => {
                Err(not_found(format!("{uri} is missing: {missing}.")))
            }
        }
    }

    /// Reads with the rights of the folder's owner. That need not be the task's own step, which may
    /// name any path as its output.
    fn read_folder(
        &self,
        survey: &FolderSurvey<'_>,
        node: NodeId,
        folder: StepFolder<'_>,
    ) -> Result<ByteStream> {
        let owner = survey.owner(node, folder);
        match survey.producer(folder) {
            Some(producer) => {
                self.require_account(producer)?;
                self.require_owner(node, owner)?;
            }
            None => self.require_owner_of_deleted(owner)?,
        }

        let call = wire::FilesCall {
            outputs: Some(read_all(self.uri[folder.path.len()..].trim_start_matches('/').as_ref())),
            step_folder: Some(survey.to_wire(folder)),
            // A folder of an unknown owner must not be read with the rights of any account.
            step_folder_owner: Some(owner.unwrap_or(0)),
            ..wire::FilesCall::default()
        };
        Ok(self.context.calls.read_files(Some(node), call).map_err(io::Error::other).boxed())
    }

    /// Reads on the node on which a job ran, with that job's rights.
    fn read_as(&self, job: &Job) -> ByteStream {
        let replica = self.state.replica(ReplicaId { job: job.id, rank: Rank(0) });
        let generation = self.state.gang(job.id).map_or(0, |gang| gang.generation.0);
        let call = wire::FilesCall {
            job_uid: job.uid.to_string(),
            replica: job.gang.rank_name(Rank(0)),
            generation: replica.map_or(generation, |replica| replica.fence.generation.0),
            files: Some(wire::FilesWanted { directory: "/".into(), in_trial_folder: false }),
            outputs: Some(read_all(self.uri.trim_start_matches('/').as_ref())),
            // The first component of such a path is the name of the claim.
            claims_of: self.uri.starts_with(Runs::CLAIM_ROOT).then(|| self.namespace.to_string()),
            ..wire::FilesCall::default()
        };
        let chunks = self.context.calls.read_files(replica.map(|replica| replica.node), call);
        chunks.map_err(io::Error::other).boxed()
    }
}

fn isolates_users(node: &Node) -> bool {
    node.label(ISOLATION_LABEL).is_some()
}
