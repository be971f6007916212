//! A job has at most one live attempt, as its real processes show it: no two programs of one job
//! run under different fences, no rank runs twice, and none starts under a fence that is not the
//! present one.

use muster_model::ReplicaId;

use crate::agent::Agent;
use crate::history::History;
use crate::violation::{Violation, ensure};
use crate::wire::Key;

const INVARIANT: &str = "a job has one live attempt";

/// Checks a program that is about to start or has adopted a generation. Paused programs belong to
/// no generation.
pub(crate) fn holds(
    history: &History,
    agents: &[Agent],
    agent: usize,
    key: Key,
) -> Result<(), Violation> {
    let (id, fence) = key;
    // Each index of an array has a fence of its own.
    let index = history.state.replica(id).filter(|replica| replica.index.is_some());
    let of_gang = || history.state.gang(id.job).map(muster_state::Gang::fence);
    let present = index.map(|replica| replica.fence).or_else(of_gang);
    ensure(present == Some(fence), INVARIANT, || {
        format!("{id} starts on agent {agent} under {fence}, and the gang is at {present:?}")
    })?;

    let placed = history.state.replica(id).and_then(|replica| history.state.node(replica.node));
    let name = placed.map(|node| node.name.clone());
    ensure(name.as_ref() == Some(&agents[agent].name), INVARIANT, || {
        format!("{id} starts on agent {agent}, and its place is {name:?}")
    })?;

    for other in agents {
        let of_job = other.processes.shims.iter().filter(|((other, _), _)| other.job == id.job);
        for ((rank, _), shim) in of_job.filter(|(_, shim)| shim.runs()) {
            let Some(under) = &shim.under else { continue };
            let is_itself = (other.index, *rank, *under) == (agent, id, fence);
            let is_other_rank: fn(ReplicaId, ReplicaId) -> bool = |a, b| a.rank != b.rank;
            let may_coexist = (index.is_some() || *under == fence) && is_other_rank(*rank, id);
            ensure(is_itself || may_coexist, INVARIANT, || {
                format!(
                    "{id} starts on agent {agent} under {fence} while {rank} runs on agent {} \
                     under {under}",
                    other.index
                )
            })?;
        }
    }

    Ok(())
}
