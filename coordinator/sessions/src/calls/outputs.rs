//! The nodes that hold the outputs of a job, as every reader of outputs needs them.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_folders::outputs::{Answer, Holder, JobNodes, Node};
use muster_model::observation::OtherRuns;
use muster_model::{Generation, JobId, NodeId, Rank, ReplicaId};
use muster_proto::v1 as wire;
use muster_state::{Job, OutputHolder, State};

use super::AgentCalls;

/// Limits a listing in the coordinator's own memory, over all nodes, to about 300 MB.
const MAX_LISTED_ENTRIES: usize = 500_000;

impl AgentCalls {
    /// Returns the nodes that may hold the outputs of a job, or only the node of one rank. That
    /// is no node if the rank has no record, as in a suspended job. Returns `None` if the job does
    /// not exist.
    pub fn nodes_with_outputs(
        self: &Arc<Self>,
        state: &State,
        id: JobId,
        rank: Option<Rank>,
        other_runs: OtherRuns,
    ) -> Option<JobNodes> {
        let job = state.job(id)?;
        let mut holders = state.holders_of_outputs(id)?;

        if let Some(rank) = rank {
            let Some(replica) = state.replica(ReplicaId { job: id, rank }) else {
                return Some(self.job_nodes(state, job, Vec::new(), false, other_runs));
            };
            let node = state.node_with_files(job, replica.node);
            holders.nodes = vec![OutputHolder { node, rank, generation: replica.fence.generation }];
        } else if job.has_private_workspace() && !holders.is_complete {
            for node in self.hub.connected() {
                let is_known = holders.nodes.iter().any(|holder| holder.node == node);
                if !is_known && state.node(node).is_some() {
                    holders.nodes.push(OutputHolder::unknown(node));
                }
            }
        }

        // The copies of a run in place move with its logs.
        if state.ended_run(id).is_some() && !job.has_private_workspace() {
            for holder in holders.nodes.iter_mut().filter(|holder| holder.rank == Rank(0)) {
                holder.node = state.node_with_logs(job, holder.node);
            }
            // The job of a manifest has no known holders while it is suspended.
            if holders.nodes.is_empty() {
                holders.nodes.extend(state.node_with_list(job).map(OutputHolder::unknown));
            }
        }

        let must_have_copy = rank.is_none() && copies_precede_start(job);
        Some(self.job_nodes(state, job, holders.nodes, must_have_copy, other_runs))
    }

    /// Returns only `node`, which has the list of a run's outputs.
    pub fn node_with_list(self: &Arc<Self>, state: &State, job: &Job, node: NodeId) -> JobNodes {
        self.job_nodes(state, job, vec![OutputHolder::unknown(node)], false, OtherRuns::Refused)
    }

    /// Returns every node on which a job that has ended may have left files. Their listing has a
    /// gap for each that does not answer.
    pub fn all_nodes_for_outputs(self: &Arc<Self>, state: &State, job: &Job) -> JobNodes {
        let holder = |node| OutputHolder { node, rank: Rank(0), generation: Generation(1) };
        let holders = state.possible_holders(job).into_iter().map(holder).collect();
        self.job_nodes(state, job, holders, false, OtherRuns::Refused)
    }

    fn job_nodes(
        self: &Arc<Self>,
        state: &State,
        job: &Job,
        holders: Vec<OutputHolder>,
        must_have_copy: bool,
        other_runs: OtherRuns,
    ) -> JobNodes {
        let mut found = JobNodes {
            nodes: Vec::new(),
            has_copies: job.has_private_workspace(),
            removed_nodes: 0,
            max_entries: MAX_LISTED_ENTRIES,
        };
        for holder in holders {
            let Some(node) = state.node(holder.node) else {
                found.removed_nodes += u32::from(holder.generation > Generation(0));
                continue;
            };

            let record = wire::OutputsNode {
                name: node.name.to_string(),
                replica: job.gang.rank_name(holder.rank),
                generation: holder.generation.0,
                must_have_copy,
            };
            let mut agent = Agent::new(self, state, job, holder);
            agent.call.accepts_other_runs = other_runs == OtherRuns::Accepted;
            found.nodes.push(Node { record, holder: Arc::new(agent) });
        }
        found
    }

    /// Returns the nodes with the copies of a claim, whose files are read like outputs.
    pub fn nodes_with_claim(
        self: &Arc<Self>,
        state: &State,
        namespace: &str,
        name: &str,
    ) -> JobNodes {
        let mut found = JobNodes {
            nodes: Vec::new(),
            has_copies: true,
            removed_nodes: 0,
            max_entries: MAX_LISTED_ENTRIES,
        };
        let account = state.tables().namespace_accounts.get(&namespace.to_owned());
        for (id, copy) in state.holders_of_claim(namespace, name) {
            let Some((id, node)) = id.and_then(|id| Some((id, state.node(id)?))) else {
                found.removed_nodes += u32::from(copy.has_files());
                continue;
            };

            let claim = wire::ClaimWanted {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                account: account.map(|account| account.id),
                node: node.name.to_string(),
            };
            // A copy that was empty when it was last measured may have files by now.
            let record = wire::OutputsNode {
                name: node.name.to_string(),
                replica: format!("claim {name}"),
                generation: 1,
                must_have_copy: false,
            };
            let call = wire::FilesCall { claim: Some(claim), ..wire::FilesCall::default() };
            let agent = Agent { calls: Arc::clone(self), node: id, call, trial_folder: None };
            found.nodes.push(Node { record, holder: Arc::new(agent) });
        }
        found
    }
}

/// Whether every node of a generation has its copy by the time that the generation starts.
fn copies_precede_start(job: &Job) -> bool {
    let gang = &job.gang;
    let is_plain_gang =
        gang.scheduling.array.is_none() && gang.parallelism.is_none() && gang.steps.is_none();
    is_plain_gang && gang.roles.iter().all(|role| role.pod.options().folder().is_some())
}

/// The agent of one node, as the holder of one job's files.
struct Agent {
    calls: Arc<AgentCalls>,
    node: NodeId,
    call: wire::FilesCall,
    /// The path at which the replica sees the folder of its trial.
    trial_folder: Option<String>,
}

impl Agent {
    fn new(calls: &Arc<AgentCalls>, state: &State, job: &Job, holder: OutputHolder) -> Self {
        let replica = state.replica(ReplicaId { job: job.id, rank: holder.rank });
        let replica = replica.filter(|replica| replica.node == holder.node);
        let directory = job.submit_dir.clone().unwrap_or_default();
        let ended_run = if holder.rank == Rank(0) { state.ended_run(job.id) } else { None };
        let has_stopped = holder.rank == Rank(0) && !state.has_live_replicas(job.id);
        let completed = state.status(job.id).and_then(|status| status.completed);
        let call = wire::FilesCall {
            stopped_ms: has_stopped.then(|| completed.map_or(0, |at| at.0)),
            run_ended_ms: ended_run.map_or(0, |run| run.ended.0),
            has_unseen_rival: ended_run.is_some_and(|run| run.has_unseen_rival),
            job_uid: job.uid.to_string(),
            replica: job.gang.rank_name(holder.rank),
            generation: replica.map_or(0, |replica| replica.fence.generation.0),
            files: Some(wire::FilesWanted { directory, in_trial_folder: false }),
            is_private: job.has_private_workspace(),
            ..wire::FilesCall::default()
        };

        let role = job.gang.place(holder.rank).map(|(role, _)| job.gang.role(role));
        let trial_folder = role.and_then(|role| role.pod.trial_folder()).map(str::to_owned);
        Self { calls: Arc::clone(calls), node: holder.node, call, trial_folder }
    }
}

impl Holder for Agent {
    fn ask(&self, mut question: wire::OutputsQuestion) -> Answer {
        let mut call = self.call.clone();
        if let (Some(path), Some(folder)) = (&mut question.path, &self.trial_folder)
            && let Ok(inside) = Path::new(OsStr::from_bytes(path)).strip_prefix(folder)
        {
            *path = inside.as_os_str().as_bytes().to_vec();
            call.files.get_or_insert_default().in_trial_folder = true;
        }

        call.outputs = Some(question);
        self.calls.read_files(Some(self.node), call).map_err(io::Error::other).boxed()
    }
}
