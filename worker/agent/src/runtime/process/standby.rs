//! Prepares the next generation of a running replica, so that its restart is warm
//! ([`muster_shim::standby`]).
//!
//! A standby is not a replica of the runtime: the coordinator does not know it, and it ends with
//! the agent. It becomes one if the coordinator asks for exactly the replica that it has prepared.

mod cores;
mod memory;
mod mount_sources;
mod policy;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_model::{Fence, LaunchSpec, ReplicaId, Uid};
use muster_shim::protocol::Order;
use muster_shim::record::{self, LAUNCH_FILE, Launch};
use muster_shim::standby::{Forecast, Readiness};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::directory;
use super::prepare::{Environments, StartedShim, users_of};
use super::rights::ReplicaAccount;
use super::shared::{Key, Shared};
use crate::runtime::contract::EventKind;
use cores::IdleCores;
use policy::Timing;
use task::Prepared;

/// A shim sends forecasts less often, but a confined job can write its shim's reports.
const MIN_FORECAST_INTERVAL: Duration = Duration::from_millis(500);

/// The request to hand over a standby. The reply is `None` if there is none any more.
type Request = oneshot::Sender<Option<Prepared>>;

#[derive(Debug)]
struct Handle {
    predecessor: Key,
    job: Uid,
    gpus: Vec<u32>,
    /// The forecast, apart from its need for idle cores.
    forecast: Forecast,
    /// Cancelled once the standby need not wait for idle cores.
    is_due: CancellationToken,
    request: oneshot::Sender<Request>,
    /// Ends the standby. The handle stays, so that a replica with its name waits for that.
    dismissal: CancellationToken,
    /// Cancelled once the standby has no processes left, or has been handed over.
    ended: CancellationToken,
    created: Instant,
}

impl Handle {
    /// Ends the standby's task, and returns what it has prepared.
    async fn take(self) -> Option<Prepared> {
        let (request, reply) = oneshot::channel();
        self.request.send(request).ok()?;
        reply.await.ok()?
    }

    async fn discard(self) {
        if let Some(prepared) = self.take().await {
            prepared.discard().await;
        }
    }
}

#[derive(Debug)]
pub(super) struct Standbys {
    timing: Timing,
    idle_cores: IdleCores,
    handles: Mutex<BTreeMap<ReplicaId, Handle>>,
}

impl Standbys {
    pub(super) fn from_environment() -> Self {
        let timing = Timing::from_environment();
        Self { timing, idle_cores: IdleCores::default(), handles: Mutex::default() }
    }

    /// Tells the shim of a replica when that gets a standby, if it gets one.
    pub(super) fn schedule(&self, launch: &mut Launch) {
        launch.standby_after = policy::delay_for(launch, self.timing).ok();
        launch.standby_needs_idle_cores = self.timing == Timing::Automatic;
    }

    /// Ends the standby of a replica that will not restart.
    pub(super) fn dismiss_after(&self, replica: Key) {
        self.dismiss(|handle| handle.predecessor == replica);
    }

    pub(super) fn dismiss_job(&self, job: &Uid) {
        self.dismiss(|handle| handle.job == *job);
    }

    /// Returns the tokens that tell when those standbys have ended.
    fn dismiss(&self, is_unwanted: impl Fn(&Handle) -> bool) -> Vec<CancellationToken> {
        let mut ends = Vec::new();
        for handle in self.handles.lock().values().filter(|handle| is_unwanted(handle)) {
            handle.dismissal.cancel();
            ends.push(handle.ended.clone());
        }
        ends
    }

    /// Returns the readiness of a replica that has no standby yet.
    pub(super) fn initial_readiness(&self, launch: &Launch) -> Readiness {
        match policy::delay_for(launch, self.timing) {
            Ok(delay) => Readiness::NotYet(format!(
                "it gets no standby until it has run for {} s",
                delay.0 / 1000
            )),
            Err(_) if muster_shim::warm::is_offered(launch) => Readiness::Warm,
            Err(reason) => Readiness::Cold(reason.into()),
        }
    }
}

/// Prepares the standby of a running replica, in place of an earlier one.
pub(super) fn prepare(shared: &Arc<Shared>, predecessor: &Launch, mut forecast: Forecast) {
    let key = (predecessor.spec.id, predecessor.spec.fence);
    let fence = Fence { generation: forecast.next.generation, ..predecessor.spec.fence };
    let is_next = fence.generation > predecessor.spec.fence.generation
        && !shared.replicas().contains_key(&(key.0, fence));
    if !is_next || policy::delay_for(predecessor, shared.standbys.timing).is_err() {
        return;
    }

    let (request, requests) = oneshot::channel();
    let mut handles = shared.standbys.handles.lock();
    handles.retain(|_, handle| !handle.request.is_closed());
    let is_due = CancellationToken::new();
    if !std::mem::take(&mut forecast.needs_idle_cores) {
        is_due.cancel();
    }
    if let Some(handle) = handles.get(&key.0).filter(|handle| handle.predecessor == key) {
        if is_due.is_cancelled() {
            handle.is_due.cancel();
        }
        if handle.forecast == forecast || handle.created.elapsed() < MIN_FORECAST_INTERVAL {
            return;
        }
    }

    let ended = CancellationToken::new();
    let dismissal = shared.tasks.token().child_token();
    let handle = Handle {
        predecessor: key,
        job: predecessor.spec.job_uid.clone(),
        gpus: predecessor.gpus(),
        forecast: forecast.clone(),
        is_due: is_due.clone(),
        request,
        dismissal: dismissal.clone(),
        ended: ended.clone(),
        created: Instant::now(),
    };
    let earlier = handles.insert(key.0, handle);

    let mut spec = LaunchSpec { fence, ..predecessor.spec.clone() };
    if let Some(arguments) = spec.role.add_restart_arguments() {
        forecast.add_restart_arguments(&arguments);
    }
    let gpus = predecessor.gpus();
    let plan = task::Plan {
        predecessor: key,
        gpus,
        spec,
        forecast,
        is_due,
        dismissal,
        _ended: ended.drop_guard(),
    };
    task::spawn(shared, plan, earlier, requests);
}

/// A replica that the coordinator has asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) spec: &'a LaunchSpec,
    pub(super) environments: &'a Environments,
    pub(super) chosen: Option<&'a ReplicaAccount>,
}

/// Returns the standby of a replica as that replica, with its GPUs, if it is what the agent would
/// prepare now. Otherwise the standby is removed.
pub(super) async fn claim(shared: &Shared, wanted: Wanted<'_>) -> Option<StartedShim> {
    let handle = shared.standbys.handles.lock().remove(&wanted.spec.id)?;
    let mut prepared = handle.take().await?;
    let key = (wanted.spec.id, wanted.spec.fence);
    if let Err(reason) = take_over(shared, wanted, &mut prepared).await {
        shared.devices().free(key);
        prepared.discard().await;
        if let Some(reason) = reason {
            let text = format!("a restart was cold, because {reason}");
            shared.emit(key, EventKind::Notice { text }).await;
        }
        return None;
    }

    prepared.shim.link.send(&Order::Claim(wanted.spec.role.env.clone())).await;
    Some(prepared.shim)
}

/// The error has the reason, unless a cold start is to be expected.
async fn take_over(
    shared: &Shared,
    wanted: Wanted<'_>,
    prepared: &mut Prepared,
) -> Result<(), Option<&'static str>> {
    let Wanted { spec, environments, chosen } = wanted;
    let launch = &mut prepared.shim.launch;
    if launch.spec.fence != spec.fence {
        return Err(None);
    }
    // Only the agent uses this field, to fetch images and folders.
    launch.spec.fetch_from.clone_from(&spec.fetch_from);
    // The environments themselves are compared below.
    launch.spec.downloads.packages.clone_from(&spec.downloads.packages);
    // A new claim has files by now. The mounted directories themselves are compared below.
    launch.spec.claims.clone_from(&spec.claims);
    // The failure that the standby was prepared for has happened by now.
    launch.spec.has_failed = spec.has_failed;
    // Each Python compares its variables with those of its standby interpreter.
    launch.spec.role.env.clone_from(&spec.role.env);
    if launch.spec != *spec {
        return Err(Some("the job or its gang has changed"));
    }
    if launch.environments != users_of(environments) {
        return Err(Some("the environment has changed"));
    }
    let prepared_account =
        launch.isolation.as_ref().map(|found| (&found.confinement.account, found.namespace_group));
    if prepared_account != chosen.map(|chosen| (&chosen.account, chosen.namespace_group)) {
        return Err(Some("the job's account has changed"));
    }
    if prepared.mount_sources != mount_sources::identify(spec, &shared.config.claims).await {
        return Err(Some("a folder of the job was replaced"));
    }

    let has_gpus = {
        let mut devices = shared.devices();
        devices.offer == prepared.offer
            && devices.reclaim((spec.id, spec.fence), launch.gpus(), spec.shared_gpu)
    };
    if !has_gpus {
        return Err(Some("the replica gets other GPUs"));
    }

    launch.is_standby = false;
    let path = shared.data.replica(&directory::name(spec));
    record::write(&path, LAUNCH_FILE, launch).map_err(|_| Some("its launch file cannot be written"))
}

/// Ends the standbys that could open GPUs which their job has lost to a new replica.
pub(super) async fn clear_gpus(shared: &Shared, replica: Key) {
    let gpus = shared.devices().held_by(replica);
    let ends = shared.standbys.dismiss(|handle| {
        handle.predecessor.0.job != replica.0.job
            && handle.gpus.iter().any(|gpu| gpus.contains(gpu))
            && !shared.is_live(handle.predecessor)
    });
    for ended in ends {
        ended.cancelled().await;
    }
}
