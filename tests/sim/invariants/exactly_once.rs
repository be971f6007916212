//! Every acknowledged request takes effect exactly once, however often it was sent.

use muster_state::{Accepted, Change, Changes};

use crate::client::{Op, Operation, request_id};
use crate::history::History;
use crate::violation::{Violation, ensure};

const INVARIANT: &str = "a request has its effect once";

/// Counts the requests that created or changed jobs, and records those that removed nodes. Call
/// this after the entry was added to the history.
pub(crate) fn counts(history: &mut History, changes: &Changes) -> Result<(), Violation> {
    note_removals(history, changes);
    for change in changes.iter() {
        let Change::Job(id, job) = change else { continue };
        let Some(job) = job else {
            history.manifests.remove(id);
            continue;
        };
        // Replicas of a service follow each other with the same name and manifest.
        if job.gang.is_service() {
            continue;
        }
        if history.manifests.insert(*id, job.manifest.clone()).as_ref() == Some(&job.manifest) {
            continue;
        }
        let count = history.effects_of.entry(job.manifest.clone()).or_default();
        *count += 1;
        let count = *count;
        ensure(count == 1, INVARIANT, || {
            format!("request {} was done {count} times, the last time to job {id}", job.manifest)
        })?;
    }
    Ok(())
}

/// A request is recorded in the same entry as its effect.
fn note_removals(history: &mut History, changes: &Changes) {
    let mut removed = Vec::new();
    for change in changes.iter() {
        match change {
            Change::Node(id, Some(node)) => {
                history.nodes.insert(*id, node.name.to_string());
            }
            Change::Node(id, None) => removed.extend(history.nodes.remove(id)),
            _ => {}
        }
    }
    for change in changes.iter() {
        let Change::Request(request, Some(_)) = change else { continue };
        history.removals.extend(removed.iter().map(|name| (*request, name.clone())));
    }
}

/// Checks that a request that was acknowledged to a client has taken effect.
pub(crate) fn is_done(
    history: &History,
    client: usize,
    op: &Op,
    accepted: &Accepted,
) -> Result<(), Violation> {
    let name = format!("{client}/{}", op.number);
    let done = history.effects_of.get(&name).copied().unwrap_or_default();
    let holds = match (&op.what, accepted) {
        (Operation::Create(..) | Operation::Suspend(..), Accepted::Applied(_)) => done == 1,
        (Operation::Delete(_), Accepted::Deleted(id)) => {
            history.state.job(*id).is_none_or(|job| job.deleting.is_some())
        }
        (Operation::AddMember(_) | Operation::RemoveMember(_), Accepted::Member(_))
        | (Operation::Configure, Accepted::Applied(_))
        | (Operation::Series(_) | Operation::EndSeries(_), Accepted::Done) => true,
        (Operation::RemoveNode(name), Accepted::Done) => {
            history.removals.contains(&(request_id(client, op.number), name.clone()))
        }
        _ => false,
    };
    ensure(holds, INVARIANT, || {
        let id = request_id(client, op.number);
        format!(
            "request {name} ({id}, {:?}) was answered with {accepted:?} and was done {done} times",
            op.what
        )
    })
}
