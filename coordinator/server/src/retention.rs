//! Deletes what has expired, once it is certain that no file's last copy goes with it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_controllers::Expired;
use muster_driver::{Clock, DriverError};
use muster_kinds::retention::Retention;
use muster_model::{Millis, Timestamp};
use muster_state::{Body, Expire, Owned, State};
use tracing::{debug, info};

use crate::data::DataContext;
use crate::last_copies::{self, LastCopies};

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// A scan is followed by a pause of at least this many times its duration.
const PAUSE_FACTOR: u32 = 100;
/// The longest time for which something is left alone after its nodes could not tell.
const MAX_RETRY_DELAY: Millis = Millis(600_000);
/// How long something is left alone after its nodes had files.
const RECHECK_DELAY: Millis = Millis(86_400_000);
/// How many jobs and objects are examined at once.
const MAX_INSPECTIONS: usize = 16;

/// Examines what has expired whenever this member leads, until the coordinator stops.
pub(crate) async fn delete_expired(context: DataContext) -> Result<Infallible, DriverError> {
    // When each job or object that had to be kept is examined again.
    let mut postponed: BTreeMap<Owned, Timestamp> = BTreeMap::new();
    loop {
        context.driver.leads().await?;
        let now = Clock.now();
        let state = context.driver.applied();
        let scan = tokio::task::spawn_blocking(move || {
            let started = std::time::Instant::now();
            (Expired::current(&state, now), state, started.elapsed())
        });
        let (expired, state, cost) = scan.await.map_err(|_| DriverError::Stopping)?;

        let mut due = expired.unless_with_outputs;
        postponed.retain(|target, until| now < *until && due.remove(target).is_some());
        let attempts = due.into_iter().map(|(target, since)| {
            delete_or_postpone(&context, State::clone(&state), target, since)
        });
        let delays = stream::iter(attempts).buffer_unordered(MAX_INSPECTIONS);
        postponed.extend(delays.collect::<Vec<_>>().await.into_iter().flatten());

        drop(state);
        tokio::time::sleep(SCAN_INTERVAL.max(cost * PAUSE_FACTOR)).await;
    }
}

/// Returns the target with the time of its next examination, if it has to be kept.
async fn delete_or_postpone(
    context: &DataContext,
    selected_in: State,
    target: Owned,
    expired: Timestamp,
) -> Option<(Owned, Timestamp)> {
    let driver = &context.driver;
    // The files may have moved since the scan.
    let found = last_copies::of(context, &driver.applied(), &target).await;
    let now = Clock.now();
    match found {
        LastCopies::Present => {
            info!(?target, "kept after its expiry, because it has the only copy of a file");
            return Some((target, now.plus(RECHECK_DELAY)));
        }
        LastCopies::Unknown => {
            debug!(?target, "kept after its expiry, because its nodes may have files");
            // The delay doubles with each attempt.
            return Some((target, now.plus(now.since(expired).min(MAX_RETRY_DELAY))));
        }
        LastCopies::Absent => {}
    }

    // The policy may have changed while the nodes were asked.
    let policy = |state: &State| state.tables().objects.version(&Retention::key());
    if driver.read_applied(policy) == policy(&selected_in) {
        let expire = Expire { targets: vec![target], unchanged_since: selected_in.applied() };
        if let Err(error) = driver.submit(None, Body::Expire(expire)).await {
            debug!(%error, "something that has expired is not deleted; retrying");
        }
    }
    None
}

/// Returns what a policy would delete now. It asks the nodes as the deletion does.
pub(crate) async fn preview(context: &DataContext, state: &State, expired: Expired) -> Vec<Owned> {
    let Expired { mut targets, unless_with_outputs, .. } = expired;
    let inspect = |target: Owned| async move {
        (last_copies::of(context, state, &target).await == LastCopies::Absent).then_some(target)
    };
    let inspections = stream::iter(unless_with_outputs.into_keys().map(inspect));
    let harmless: Vec<_> = inspections.buffered(MAX_INSPECTIONS).collect().await;
    targets.extend(harmless.into_iter().flatten());
    targets.into_iter().collect()
}
