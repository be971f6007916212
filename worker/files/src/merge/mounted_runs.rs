//! Gives a replica the files that a run has written in the user's folders. The node with the run's
//! list of outputs says whether the folder still has them, and otherwise sends its copies.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::Chunks;
use muster_folders::outputs::{self, Answer, Holder, JobNodes, Node, SEARCH_TIMEOUT, Workspace};
use muster_model::{RunList, RunPath, Uid};
use muster_models::{RunLists, RunSource, TaskError};
use muster_privileges::access_files;
use muster_proto::v1 as wire;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::mounted::{self, Error};
use super::peers::{Question, RemoteCopy};
use crate::StoppedRun;
use crate::observed_run::{self, Verdict};
use crate::rights;
use crate::shared::Shared;

/// The runs whose files one replica mounts.
pub(crate) struct MountedRuns<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) lists: &'a [RunList],
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

/// A path of a run, with what its node needs to know to look it up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Query {
    list: RunList,
    run: RunPath,
}

/// The node with the list of a run.
struct ListNode {
    /// `None` if it cannot be asked.
    agent: Option<RemoteCopy>,
    query: Box<Query>,
}

impl MountedRuns<'_> {
    /// Returns `None` if the run is active, has been deleted, or has lost its node.
    fn node_of(&self, run: &RunPath) -> Option<ListNode> {
        let list = self.lists.iter().find(|list| list.job == run.job)?;
        let agent = mounted::agent_of(self.shared, &list.node, list.address.as_deref());
        let connect =
            |agent| RemoteCopy::of_job(list.node.clone(), agent, run.job.clone(), PathBuf::new());
        let query = Box::new(Query { list: list.clone(), run: run.clone() });
        Some(ListNode { agent: agent.map(connect), query })
    }
}

impl RunLists for MountedRuns<'_> {
    fn find(&self, run: &RunPath) -> Result<(RunSource, Option<String>), TaskError> {
        let mut verdict = Verdict::Unlisted;
        if let Some(node) = self.node_of(run) {
            let name = &node.query.list.node;
            verdict = match mounted::block_on(node.verdict(), self.is_cancelled) {
                Ok(verdict) => verdict,
                Err(TaskError::Cancelled) => return Err(TaskError::Cancelled),
                Err(error) => {
                    let problem = format!(
                        "node {name} cannot say whether these are still the run's files: {error}"
                    );
                    if run.needs_list {
                        return Err(TaskError::Failed(problem));
                    }
                    return Ok((RunSource::Folder, Some(problem)));
                }
            };
        }

        match verdict {
            Verdict::Found { source, warning } => Ok((source, warning)),
            Verdict::Refused { reason } => Err(TaskError::Permanent(reason)),
            Verdict::Unlisted if run.needs_list => Err(TaskError::Permanent(
                "later runs may have replaced these files, and no list of the run's outputs is \
                 available: the run was deleted or resumed, has another account, or has lost its \
                 node"
                    .to_owned(),
            )),
            Verdict::Unlisted => Ok((RunSource::Folder, None)),
        }
    }

    fn copy(&self, run: &RunPath, folder: &Path) -> Result<(), TaskError> {
        let node = self.node_of(run).ok_or(Error::NoNodes)?;
        mounted::block_on(node.download(folder), self.is_cancelled)
    }
}

impl ListNode {
    async fn verdict(&self) -> Result<Verdict, Error> {
        let unreachable = || io::Error::other("it is unreachable");
        let agent = self.agent.as_ref().ok_or_else(unreachable)?;
        let answer = agent.ask(Question::RunSource(self.query.clone()), SEARCH_TIMEOUT).await;
        Ok(answer.map_err(io::Error::other)?)
    }

    async fn download(self, folder: &Path) -> Result<(), Error> {
        let Query { list, run } = &*self.query;
        let path = PathBuf::from(&run.path);
        let record = wire::OutputsNode {
            name: list.node.clone(),
            replica: list.replica.clone(),
            generation: 1,
            must_have_copy: false,
        };
        let nodes = JobNodes {
            nodes: vec![Node { record, holder: Arc::new(self) }],
            has_copies: false,
            removed_nodes: 0,
            max_entries: outputs::MAX_ENTRIES_PER_NODE,
        };
        let listing = nodes.list_path(&path).await?;
        listing.require_complete()?;
        // The verdict has had the warnings.
        mounted::download(listing, &path, folder, drop).await.map(drop)
    }
}

impl Holder for ListNode {
    fn ask(&self, question: wire::OutputsQuestion) -> Answer {
        let question = Question::RunOutputs(self.query.clone(), question.encode_to_vec());
        mounted::ask(self.agent.clone(), question)
    }
}

impl Query {
    /// Answers with the [`Verdict`] as JSON.
    pub(super) fn send_source(self, shared: Arc<Shared>, job: Uid) -> Chunks {
        mounted::stream_answer(move |output| {
            let path = Path::new(&self.run.path);
            let find = |run: &StoppedRun<'_>| observed_run::find_mounted(&shared, run, path);
            serde_json::to_writer(&mut *output, &self.with_run(&shared, &job, find)?)?;
            output.flush()
        })
    }

    /// Answers an encoded question about the files of [`RunSource::Node`].
    pub(super) fn send_outputs(self, shared: Arc<Shared>, job: Uid, question: Vec<u8>) -> Chunks {
        mounted::stream_answer(move |mut output| {
            let question = wire::OutputsQuestion::decode(&*question)?;
            self.with_run(&shared, &job, |run| {
                let files = observed_run::find_files(&shared, run, Some(self.run.path.as_ref()))?;
                if files.source.is_none() {
                    return Err(io::Error::other("the files have changed during the transfer"));
                }
                let nowhere = Workspace { folder: "/dev/null".into(), copy: None, tmp: None };
                let answer = || outputs::answer_for_run(&nowhere, question, files, &mut output);
                access_files(run.folder.rights.as_ref(), answer)?
            })
        })
    }

    /// Passes the run as this node has it to `read`. Blocks.
    fn with_run<T>(
        &self,
        shared: &Shared,
        job: &Uid,
        read: impl FnOnce(&StoppedRun<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let Self { list, run } = self;
        let submitted = Path::new(&list.submitted);
        read(&StoppedRun {
            job,
            generation: list.generation,
            submitted,
            folder: &rights::working_folder(shared, job, submitted)?,
            ended: list.ended,
            is_reported: list.is_reported,
            has_unseen_rival: list.has_unseen_rival,
            other_runs: run.other_runs,
        })
    }
}
