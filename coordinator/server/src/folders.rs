//! The folders that jobs need lie at every member, so that agents find them whoever leads.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_blobs::{Peer, Source};
use muster_controllers::Experiments;
use muster_driver::{Driver, DriverError};
use muster_folders::{Arrivals, Digest, Store, fetch};
use muster_sessions::Dial;
use muster_state::State;
use tracing::warn;

/// How often a member looks whether it lacks one.
const LOOK: Duration = Duration::from_secs(1);

/// The folders of jobs that may start ranks again, and of experiments that may start trials.
pub(crate) fn in_use(state: &State) -> HashSet<Digest> {
    let jobs = state.tables().jobs.iter();
    let open = jobs.filter(|(id, _)| state.status(**id).is_some_and(|one| !one.phase.is_final()));
    let pods = open.flat_map(|(_, job)| &job.gang.roles).map(|role| &role.pod);
    let of_jobs = pods.filter_map(|pod| pod.options().folder()?.parse().ok());
    of_jobs.chain(Experiments::folders(state).filter_map(|folder| folder.parse().ok())).collect()
}

/// Fetches what this member lacks from the others.
pub(crate) async fn keep(
    driver: Driver,
    dial: Dial,
    store: Store,
    arrivals: Arrivals,
) -> Result<Infallible, DriverError> {
    let (mut here, mut told, mut seen) = (HashSet::new(), HashSet::new(), None);
    let mut ticks = tokio::time::interval(LOOK);
    loop {
        ticks.tick().await;
        let (own, members) = (driver.role().member, driver.members().borrow().clone());
        let others = members.iter().filter(|(id, _)| **id != own).map(|(_, address)| address);
        let connections = others.filter_map(|address| dial.connection(address).ok());
        let sources: Vec<_> = connections
            .map(|connection| -> Arc<dyn Source> { Arc::new(Peer::new(connection)) })
            .collect();
        if sources.is_empty() {
            continue;
        }
        let applied = driver.read_applied(State::applied);
        if seen.replace(applied) == Some(applied) && told.is_empty() {
            continue;
        }
        let needed = driver.read_applied(in_use);
        here.retain(|one| needed.contains(one));
        told.retain(|one| needed.contains(one));
        for folder in needed.difference(&here.clone()) {
            match fetch(&store, &arrivals, *folder, &sources).await {
                Ok(()) => {
                    here.insert(*folder);
                    told.remove(folder);
                }
                Err(error) if told.insert(*folder) => {
                    warn!(%folder, %error, "a folder that jobs need is not at this member yet");
                }
                Err(_) => {}
            }
        }
    }
}
