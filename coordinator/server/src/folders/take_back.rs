//! Takes the models and folders that a restored state needs back from the nodes.
//!
//! Of these, backups hold at most the versions of models and the code of runs. Every node that has
//! run a job or a replica has its folder in a cache, and serves it to the cluster's machines.

use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_blobs::{BlobRequest, Collection, Peer, Selection, Source};
use muster_driver::{Driver, DriverError};
use muster_folders::{Arrivals, Digest, Store, fetch};
use muster_kinds::models::MODELS;
use muster_proto::v1::{StepFolders, answer, question};
use muster_service::Backoff;
use muster_sessions::{AgentCalls, PeerDialer};
use muster_state::State;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{FolderUsers, kept_code, missing};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// How long a node has to say whether it has a folder.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_LOOKUPS: usize = 64;
/// Nodes that return after this many rounds, about ten minutes, are not asked for the code of runs.
const CODE_ROUNDS: usize = 15;
/// The nodes are asked for the code of this many runs, the newest first.
const MAX_CODE_FOLDERS: usize = 1000;

/// Fetches the folders that this member lacks whenever it begins to lead a cluster that was
/// restored or has models. The other members fetch them from it.
pub(crate) async fn take_back(
    driver: Driver,
    agents: Arc<AgentCalls>,
    dialer: PeerDialer,
    store: Store,
    arrivals: Arrivals,
) -> Result<Infallible, DriverError> {
    loop {
        driver.leads().await?;
        let deposed = tokio::select! {
            deposed = driver.deposed() => deposed,
            Err(error) = fetch_code(&driver, &agents, &dialer, &store, &arrivals) => error,
            Err(error) = fetch_missing(&driver, &agents, &dialer, &store, &arrivals) => error,
        };
        if matches!(deposed, DriverError::Stopping) {
            return Err(deposed);
        }
    }
}

/// Keeps trying while the folders are in use, because a node may be away.
async fn fetch_missing(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
    dialer: &PeerDialer,
    store: &Store,
    arrivals: &Arrivals,
) -> Result<(), DriverError> {
    // A new leader may not have applied the last entries of the previous one yet.
    let state = driver.snapshot().await.unwrap_or_else(|_| driver.applied());
    // That one may also have been lost before this member fetched a new version of a model.
    if state.epoch() == 0 && state.objects_of(MODELS).next().is_none() {
        return Ok(());
    }

    let mut wanted = find_missing(state, store).await?;
    let mut backoff = RETRY_BACKOFF;
    while !wanted.is_empty() {
        let nodes = driver.read_applied(peer_addresses);
        let mut addresses = reported_addresses(agents).await;
        addresses.extend(nodes.iter().cloned());
        for folder in &wanted {
            if fetch_from_nodes(store, arrivals, *folder, sources(dialer, &addresses)).await {
                info!(%folder, "took a sent folder back from a node");
            }
        }

        let missing = find_missing(driver.applied(), store).await?;
        wanted.retain(|folder| missing.contains(folder));
        if !wanted.is_empty() && backoff.failures() == 0 {
            let FolderUsers { services, experiments, jobs, versions } =
                FolderUsers::of(&driver.applied(), &wanted);
            warn!(
                ?services,
                ?experiments,
                ?jobs,
                ?versions,
                "no node that is reachable has the models or folders of these; retrying. If their \
                 nodes are lost, serve or submit them again"
            );
        }

        // A node that returns ends the wait.
        let mut states = driver.states();
        let have_changed = states.wait_for(|state| peer_addresses(state) != nodes);
        drop(timeout(backoff.next_delay(), have_changed).await);
    }
    Ok(())
}

/// Asks each node once for the code of the runs from before a restore, which may have expired.
async fn fetch_code(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
    dialer: &PeerDialer,
    store: &Store,
    arrivals: &Arrivals,
) -> Result<(), DriverError> {
    let state = driver.applied();
    if state.epoch() == 0 {
        return Ok(());
    }
    let own = store.clone();
    let finding = tokio::task::spawn_blocking(move || {
        let mut code =
            if kept_code::has_room(&own) { kept_code::of_runs(&state) } else { Vec::new() };
        code.truncate(MAX_CODE_FOLDERS);
        code.retain(|folder| !own.missing(*folder).is_ok_and(|parts| parts.is_empty()));
        code
    });
    let mut wanted = finding.await.map_err(|_| DriverError::Stopping)?;

    let mut asked = BTreeSet::new();
    let mut backoff = RETRY_BACKOFF;
    for _ in 0..CODE_ROUNDS {
        if wanted.is_empty() {
            break;
        }
        let mut addresses = reported_addresses(agents).await;
        addresses.extend(driver.read_applied(peer_addresses));
        addresses.retain(|address| asked.insert(address.clone()));
        for folder in std::mem::take(&mut wanted) {
            if !fetch_from_nodes(store, arrivals, folder, sources(dialer, &addresses)).await {
                wanted.push(folder);
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    Ok(())
}

async fn find_missing(state: Arc<State>, store: &Store) -> Result<HashSet<Digest>, DriverError> {
    let store = store.clone();
    let found = tokio::task::spawn_blocking(move || missing(&state, &store)).await;
    found.map_err(|_| DriverError::Stopping)
}

/// Returns the addresses at which the ready nodes serve their caches.
fn peer_addresses(state: &State) -> Vec<String> {
    let nodes = state.tables().nodes.iter().map(|(_, node)| node);
    let serving = nodes.filter(|node| node.phase.is_ready() && !node.peer_address.is_empty());
    serving.map(|node| node.peer_address.clone()).collect()
}

/// Asks the agents for these addresses, because one on a member's machine registers none.
async fn reported_addresses(agents: &Arc<AgentCalls>) -> BTreeSet<String> {
    let question = question::About::StepFolders(StepFolders::default());
    let mut addresses = BTreeSet::new();
    for answer in agents.ask_all(question, LOOKUP_TIMEOUT).await.into_values() {
        if let answer::What::StepFolders(states) = answer
            && !states.address.is_empty()
        {
            addresses.insert(states.address);
        }
    }
    addresses
}

fn sources(dialer: &PeerDialer, addresses: &BTreeSet<String>) -> Vec<Arc<dyn Source>> {
    let connections = addresses.iter().filter_map(|address| dialer.agent_connection(address).ok());
    connections.map(|connection| -> Arc<dyn Source> { Arc::new(Peer::new(connection)) }).collect()
}

/// Returns whether the folder is complete. A node that lacks it takes seconds to say so, so many
/// are asked at once.
async fn fetch_from_nodes(
    store: &Store,
    arrivals: &Arrivals,
    folder: Digest,
    nodes: Vec<Arc<dyn Source>>,
) -> bool {
    let lookups: Vec<_> = nodes.into_iter().map(|node| if_holder(node, folder)).collect();
    let mut lookups = stream::iter(lookups).buffer_unordered(CONCURRENT_LOOKUPS);
    while let Some(lookup) = lookups.next().await {
        let Some(holder) = lookup else { continue };
        match fetch(store, arrivals, folder, &[holder]).await {
            Ok(()) => return true,
            Err(error) => warn!(%folder, %error, "cannot take a sent folder back from a node"),
        }
    }
    false
}

/// Returns the node if it has the folder's list.
async fn if_holder(node: Arc<dyn Source>, folder: Digest) -> Option<Arc<dyn Source>> {
    let request = BlobRequest {
        collection: Collection::Folder(folder),
        selection: Selection::Digests(vec![folder]),
        offset: 0,
    };
    let first_chunk = async { node.get(request).await.ok()?.next().await?.ok() };
    timeout(LOOKUP_TIMEOUT, first_chunk).await.ok()??;
    Some(node)
}
