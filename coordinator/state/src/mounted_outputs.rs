//! Tells a node where the outputs of other jobs are that a replica mounts.

use muster_model::{Generation, ModelLocation, OutputsPeer, OutputsSource, PodSpec, Uid};

use crate::record::Job;
use crate::state::State;

impl State {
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
        let is_same_account = reader.runs_as_owner && reader.owner == job.owner;
        if job.key.namespace != reader.key.namespace || job.runs_as_owner && !is_same_account {
            return None;
        }

        let mut has_older_agent = false;
        for holder in self.holders_of_outputs(job.id)?.nodes {
            let Some(node) = self.node(holder.node) else {
                source.removed_nodes += u32::from(holder.generation > Generation(0));
                continue;
            };
            has_older_agent |= !node.lists_outputs();
            let can_answer = node.answers_agents() && node.lists_outputs();
            source.nodes.push(OutputsPeer {
                node: node.name.to_string(),
                address: can_answer.then(|| node.peer_address.clone()),
                replica: job.gang.rank_name(holder.rank),
                generation: holder.generation,
            });
        }

        // A service runs on the node of the job's rank 0, and follows links in its copy.
        let uses_own_copy =
            reader.gang.is_service() && (source.nodes.len() == 1 || has_older_agent);
        (!uses_own_copy).then_some(source)
    }
}
