//! Cleans the caches of the members and the nodes: at intervals, and for `muster disk clean`.
//!
//! Unlike an eviction for lack of room, this spares every folder that the state names, so finished
//! work can still be resumed, repeated and compared.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_driver::DriverError;
use muster_folders::Digest;
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_state::State;
use tracing::warn;

use super::{Evictor, in_use, of_job};
use crate::data::DataContext;

/// For how long unused entries stay. A restore within this time still finds those of deleted work.
const MAX_AGE: Duration = Duration::from_secs(30 * 86_400);
/// Nothing names a folder between its upload and the submission of its job.
pub(crate) const MIN_AGE: Duration = Duration::from_secs(600);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
/// A member that has just started may be far behind.
const FIRST_DELAY: Duration = Duration::from_secs(600);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the folders that any job, record of a run or object names. Blocks.
pub(super) fn named(state: &State) -> HashSet<Digest> {
    let tables = state.tables();
    let mut folders = in_use(state);
    let jobs = tables.jobs.iter().map(|(id, _)| *id);
    for id in jobs.chain(tables.archive.iter().map(|(id, _)| *id)) {
        // An archived job stays unpacked for as long as the copy of the state exists.
        let state = state.clone();
        folders.extend(state.job(id).into_iter().flat_map(of_job));
    }

    let records = tables.provenances.iter();
    let code = records.flat_map(|(_, record)| record.code.iter().chain(&record.observed_code));
    let objects = tables.objects.iter();
    let objects = objects.flat_map(|(_, object)| object.status.iter().chain([&object.json]));
    folders.extend(code.chain(objects).flat_map(|text| digests_in(text)));
    folders
}

fn digests_in(text: &str) -> impl Iterator<Item = Digest> {
    const PREFIX: &str = "sha256:";
    let starts = text.match_indices(PREFIX);
    starts.filter_map(|(start, _)| text.get(start..start + PREFIX.len() + 64)?.parse().ok())
}

/// Deletes old entries from this member's store, and from the nodes' caches while it leads.
pub(crate) async fn run(evictor: Evictor, context: DataContext) -> Result<Infallible, DriverError> {
    tokio::time::sleep(FIRST_DELAY).await;
    loop {
        let role = context.driver.role();
        if role.leads {
            match clean_all(&evictor, &context, MAX_AGE).await {
                Ok(machines) => machines.iter().for_each(log_failure),
                Err(error) => warn!(%error, "cannot clean the caches"),
            }
        } else if role.leader.is_some_and(|leader| leader != role.member) {
            log_failure(&clean_store(&evictor, MAX_AGE).await);
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

fn log_failure(cleaned: &wire::CleanedCaches) {
    if cleaned.freed_bytes.is_none() {
        warn!(node = cleaned.node, problem = cleaned.problem, "cannot clean the caches");
    }
}

async fn clean_store(evictor: &Evictor, age: Duration) -> wire::CleanedCaches {
    match evictor.clean(age).await {
        Ok(bytes) => wire::CleanedCaches { freed_bytes: Some(bytes), ..Default::default() },
        Err(error) => failed(&error.to_string()),
    }
}

fn failed(problem: &str) -> wire::CleanedCaches {
    wire::CleanedCaches { problem: problem.to_owned(), ..wire::CleanedCaches::default() }
}

/// Deletes what has been unused for `age` from the leader's store and the nodes' caches.
pub(crate) async fn clean_all(
    evictor: &Evictor,
    context: &DataContext,
    age: Duration,
) -> Result<Vec<wire::CleanedCaches>, DriverError> {
    let state = context.driver.snapshot().await?;
    let cleanup = wire::CacheCleanup {
        unused_ms: age.as_millis() as u64,
        folders_in_use: in_use(&state).into_iter().map(Digest::to_bytes).collect(),
    };
    let wanted =
        wire::InventoryWanted { skip_claims: true, clean: Some(cleanup), ..Default::default() };
    let nodes = context.answering_nodes(&state).into_iter();
    let questions = nodes.map(|node| (node, question::About::Inventory(wanted.clone()))).collect();
    let asking = context.calls.ask_each(questions, ANSWER_TIMEOUT);
    let (own, mut answers) = tokio::join!(clean_store(evictor, age), asking);

    let mut machines = vec![own];
    for (id, node) in state.tables().nodes.iter() {
        let cleaned = match answers.remove(id) {
            Some(answer::What::Inventory(inventory)) => {
                inventory.cleaned.unwrap_or_else(|| failed("its agent has not cleaned anything"))
            }
            _ if node.phase.is_ready() => failed("its agent has not answered"),
            _ => failed("it is unreachable"),
        };
        machines.push(wire::CleanedCaches { node: node.name.to_string(), ..cleaned });
    }
    Ok(machines)
}
