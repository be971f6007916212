//! Replicates the folders that jobs need to every member, so that agents can fetch them from
//! any leader.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_blobs::{Peer, Source};
use muster_controllers::Experiments;
use muster_driver::{Driver, DriverError};
use muster_folders::{Arrivals, Digest, Store, fetch};
use muster_sessions::PeerDialer;
use muster_state::State;
use tracing::warn;

/// How often a member checks for missing folders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the folders of jobs that may still start ranks, of experiments that may still start
/// trials, and of services.
pub(crate) fn in_use(state: &State) -> HashSet<Digest> {
    let jobs = state.tables().jobs.iter();
    let unfinished =
        jobs.filter(|(id, _)| state.status(**id).is_some_and(|status| !status.phase.is_final()));
    let pods = unfinished.flat_map(|(_, job)| &job.gang.roles).map(|role| &role.pod);
    let of_jobs = pods.filter_map(|pod| pod.options().folder()?.parse().ok());
    let of_experiments = Experiments::folders(state).filter_map(|folder| folder.parse().ok());
    of_jobs.chain(of_experiments).chain(of_services(state)).collect()
}

/// Returns the folders that services name in their manifests and in their stored revisions, which
/// may have no replica at present.
fn of_services(state: &State) -> Vec<Digest> {
    let key = format!("\"{}\":\"", muster_model::annotations::FOLDER);
    let mut folders = Vec::new();
    for (_, service) in state.objects_of(muster_kinds::serving::SERVICES) {
        for json in std::iter::once(&service.json).chain(&service.status) {
            let values = json.split(key.as_str()).skip(1);
            folders
                .extend(values.filter_map(|rest| rest.split('"').next()?.parse::<Digest>().ok()));
        }
    }
    folders
}

/// Fetches missing folders from the other members, until the driver stops.
pub(crate) async fn replicate(
    driver: Driver,
    dialer: PeerDialer,
    store: Store,
    arrivals: Arrivals,
) -> Result<Infallible, DriverError> {
    let mut present = HashSet::new();
    let mut failed = HashSet::new();
    let mut last_applied = None;
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let own = driver.role().member;
        let members = driver.members().borrow().clone();
        let others = members.iter().filter(|(id, _)| **id != own).map(|(_, address)| address);
        let connections = others.filter_map(|address| dialer.connection(address).ok());
        let sources: Vec<_> = connections
            .map(|connection| -> Arc<dyn Source> { Arc::new(Peer::new(connection)) })
            .collect();
        if sources.is_empty() {
            continue;
        }

        let applied = driver.read_applied(State::applied);
        if last_applied.replace(applied) == Some(applied) && failed.is_empty() {
            continue;
        }

        let needed = driver.read_applied(in_use);
        present.retain(|folder| needed.contains(folder));
        failed.retain(|folder| needed.contains(folder));
        for folder in needed.difference(&present.clone()) {
            match fetch(&store, &arrivals, *folder, &sources).await {
                Ok(()) => {
                    present.insert(*folder);
                    failed.remove(folder);
                }
                Err(error) if failed.insert(*folder) => {
                    warn!(%folder, %error, "cannot fetch a folder that jobs need; retrying");
                }
                Err(_) => {}
            }
        }
    }
}
