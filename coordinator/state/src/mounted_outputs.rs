//! Tells a node where the outputs of other jobs are that a replica mounts.

use muster_model::{
    Generation, ModelLocation, OutputsPeer, OutputsSource, PodSpec, Rank, ReplicaId, RunList, Uid,
};

use crate::record::Job;
use crate::state::State;

/// Whether a node may read the files of `job`, with that job's rights, for `reader`.
fn may_read(reader: &Job, job: &Job) -> bool {
    let is_same_account = reader.runs_as_owner && reader.owner == job.owner;
    job.key.namespace == reader.key.namespace && (is_same_account || !job.runs_as_owner)
}

impl State {
    /// Returns the name of the node with a run's list, if other nodes cannot ask it.
    pub fn isolated_node_with_list(&self, job: &Job) -> Option<String> {
        let node = self.node(self.node_with_list(job)?)?;
        node.peer_address.is_empty().then(|| node.name.to_string())
    }

    /// Returns the lists of the stopped runs whose files in the user's folders a pod mounts.
    pub(crate) fn lists_of_mounts(&self, reader: &Job, pod: &PodSpec) -> Vec<RunList> {
        let runs = pod.models().filter_map(|model| model.run.as_ref());
        let jobs = runs.filter_map(|run| self.job(self.job_by_uid(&run.job)?));
        let jobs = jobs.filter(|job| may_read(reader, job) && !self.has_live_replicas(job.id));
        jobs.filter_map(|job| self.list_of(job)).collect()
    }

    fn list_of(&self, job: &Job) -> Option<RunList> {
        let node = self.node(self.node_with_list(job)?)?;
        let first = self.replica(ReplicaId { job: job.id, rank: Rank(0) });
        let run = self.ended_run(job.id);
        Some(RunList {
            job: job.uid.clone(),
            node: node.name.to_string(),
            address: node.answers_agents().then(|| node.peer_address.clone()),
            replica: job.gang.rank_name(Rank(0)),
            generation: first.map(|replica| replica.fence.generation),
            submitted: job.submit_dir.clone()?,
            ended: run.map(|run| run.ended).or_else(|| self.status(job.id)?.completed),
            is_reported: run.is_some(),
            has_unseen_rival: run.is_some_and(|run| run.has_unseen_rival),
        })
    }

    /// Returns the jobs whose outputs the node of a pod gathers. Of any other job, it reads its own
    /// copy, with the pod's rights.
    pub(crate) fn sources_of_mounts(&self, reader: &Job, pod: &PodSpec) -> Vec<OutputsSource> {
        let mut sources = Vec::new();
        for model in pod.models().filter(|model| model.is_copied) {
            if let ModelLocation::JobFolder { job, .. } = &model.location {
                sources.extend(self.source_of(reader, job));
            }
        }
        sources
    }

    fn source_of(&self, reader: &Job, uid: &Uid) -> Option<OutputsSource> {
        let mut source = OutputsSource { job: uid.clone(), nodes: Vec::new(), removed_nodes: 0 };
        let Some(job) = self.job_by_uid(uid).and_then(|id| self.job(id)) else {
            return Some(source);
        };
        if !may_read(reader, job) {
            return None;
        }

        for holder in self.holders_of_outputs(job.id)?.nodes {
            let Some(node) = self.node(holder.node) else {
                source.removed_nodes += u32::from(holder.generation > Generation(0));
                continue;
            };
            source.nodes.push(OutputsPeer {
                node: node.name.to_string(),
                address: node.answers_agents().then(|| node.peer_address.clone()),
                replica: job.gang.rank_name(holder.rank),
                generation: holder.generation,
            });
        }

        // A service runs on the node of the job's rank 0, and follows links in its copy.
        let uses_own_copy = reader.gang.is_service() && source.nodes.len() == 1;
        (!uses_own_copy).then_some(source)
    }
}
