//! The connections on which processes learn which of the job's trainings they belong to.

use muster_agent_core::training::{JobCommand, Reply, Select};
use muster_model::{EnvSource, LaunchSpec};

use super::Training;
use super::connection::{Connection, Peer};

/// A reply has to fit into the socket's buffer.
const MAX_COMMAND_BYTES: usize = 64 << 10;

pub(super) fn job_command(spec: &LaunchSpec) -> Option<JobCommand> {
    let container = spec.role.pod.main_container();
    let command = container.command.iter().chain(&container.args).cloned().collect();
    let variables = container.env.iter().map(|variable| match &variable.source {
        EnvSource::Value(value) => (variable.name.clone(), Some(value.clone())),
        _ => (variable.name.clone(), None),
    });

    let job = JobCommand { command, variables: variables.collect() };
    (serde_json::to_vec(&job).ok()?.len() <= MAX_COMMAND_BYTES).then_some(job)
}

impl Training {
    pub(super) fn register_member(&mut self, connection: &mut Connection, select: Select) {
        let local_rank = select.local_rank;
        match self.trainers.select(select, self.now) {
            Ok(()) => connection.peer = Peer::Member(local_rank),
            Err(reply) => connection.send(&reply),
        }
    }

    pub(super) fn answer_selections(&mut self) {
        for (local_rank, mut reply) in self.trainers.selection_replies(self.now) {
            let mut is_member = false;
            if let Reply::Selected { job, .. } = &mut reply {
                job.clone_from(&self.job_command);
                is_member = true;
            }

            for connection in self.connections_of(Peer::Member(local_rank)) {
                connection.send(&reply);
                if !is_member {
                    connection.peer = Peer::Unknown;
                }
            }
        }
    }
}
