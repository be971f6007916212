//! The list of what a run has written in the user's folders, and of where each file is now.
//!
//! The node of rank 0 has the list, and every reader of files asks it. The state has only a summary
//! from the end of the run, when the node may still have been copying.

use std::sync::Arc;
use std::time::Duration;

use muster_model::observation::Output;
use muster_model::{JobId, NodeId};
use muster_outputs::in_place::{Custody, Entry};
use muster_sessions::AgentCalls;
use muster_state::{Job, NodePhase, State};

/// How long a node may take to examine the files.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the list of a run as its node has it now, or else [`as_reported`].
pub async fn current(state: &State, agents: &Arc<AgentCalls>, job: JobId) -> Vec<Entry> {
    let reported = as_reported(state, job);
    let is_active = state.status(job).is_none_or(|status| status.completed.is_none());
    let has_list = state.ended_run(job).is_some();
    if reported.is_empty() || is_active && !has_list {
        return reported;
    }
    if has_list && let Some((job, id)) = reachable_node(state, job) {
        let nodes = agents.node_with_list(state, job, id);
        if let Ok(Ok(entries)) = tokio::time::timeout(ANSWER_TIMEOUT, nodes.written()).await
            && !entries.is_empty()
        {
            return entries;
        }
    }
    reported.into_iter().map(|it| Entry { custody: Custody::Unknown, ..it }).collect()
}

/// Returns the list of a run as it was at its end.
pub fn as_reported(state: &State, job: JobId) -> Vec<Entry> {
    let outputs = state.observation(job).and_then(|observation| observation.outputs);
    let has_node = reachable_node(state, job).is_some();
    let entry = |output: Output| {
        let custody = if output.is_kept && has_node { Custody::Kept } else { Custody::Unknown };
        Entry { output, custody }
    };
    outputs.into_iter().flatten().map(entry).collect()
}

/// Returns a job and the node with its list, if that is in the cluster and can be reached.
fn reachable_node(state: &State, job: JobId) -> Option<(&Job, NodeId)> {
    let job = state.job(job)?;
    let id = state.node_with_list(job)?;
    let is_reachable = !matches!(state.node(id)?.phase, NodePhase::Unreachable { .. });
    is_reachable.then_some((job, id))
}
