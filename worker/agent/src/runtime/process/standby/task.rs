//! The task that prepares one standby, and holds it until it is claimed or no longer useful.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_machine::GpuOffer;
use muster_model::{Exit, ExitStatus, LaunchSpec};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::Failure;
use muster_shim::protocol::{Order, Report, Stage};
use muster_shim::standby::{Forecast, Readiness};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::mount_sources::{self, FileId};
use super::{Handle, Request, cores, memory};
use crate::runtime::process::prepare::{self, Purpose, StartedShim};
use crate::runtime::process::shared::{Key, NextStart, Shared};
use crate::runtime::process::usage::MeasuredShim;
use crate::runtime::process::{account, directory, replica, sweep};

const STANDBY: TaskKind = TaskKind { name: "standby", on_stop: OnStop::Wait, on_end: OnEnd::Log };

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a standby outlives its predecessor. That covers the stop of the other ranks, whose
/// default grace period is 30 s, and a short backoff.
const RESTART_TIMEOUT: Duration = Duration::from_secs(40);
/// The first delay before a standby that was given up is prepared again. It grows fourfold.
const RETRY_DELAY: Duration = Duration::from_secs(60);
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a shim may take to dismiss its interpreters.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) predecessor: Key,
    pub(super) gpus: Vec<u32>,
    pub(super) spec: LaunchSpec,
    pub(super) forecast: Forecast,
    pub(super) is_due: CancellationToken,
    pub(super) dismissal: CancellationToken,
    pub(super) _ended: DropGuard,
}

#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) shim: StartedShim,
    /// The node's GPUs when it was prepared.
    pub(super) offer: GpuOffer,
    pub(super) mount_sources: Vec<Option<FileId>>,
    path: PathBuf,
}

impl Prepared {
    /// Ends the standby's processes and removes its files.
    pub(super) async fn discard(self) {
        let StartedShim { launch, link, mut child, .. } = self.shim;
        // The shim exits when its connection ends.
        drop(link);
        replica::wait_for_exit(&mut child, EXIT_TIMEOUT).await;
        sweep::sweep(&self.path, &launch, true).await;
        replica::reap(Some(child)).await;
        sweep::remove_groups(launch.groups).await;
        let _ = tokio::task::spawn_blocking(move || muster_disk::remove_tree(&self.path)).await;
    }
}

/// Why a standby is no longer held.
enum End {
    Requested(Request),
    /// It is useless, for this reason.
    Cold(String),
    Unwanted,
}

pub(super) fn spawn(
    shared: &Arc<Shared>,
    plan: Plan,
    earlier: Option<Handle>,
    mut requests: oneshot::Receiver<Request>,
) {
    let tasks = &shared.tasks;
    let shared = Arc::clone(shared);
    tasks.spawn(STANDBY, async move {
        if let Some(earlier) = earlier {
            earlier.discard().await;
        }

        // A replica with the standby's name waits for `requests` to close, so it stays open until
        // nothing of the standby is left.
        tokio::select! {
            biased;
            _ = &mut requests => return Ok(()),
            () = plan.dismissal.cancelled() => return Ok(()),
            () = plan.is_due.cancelled() => {}
            has_cores = wait_for_idle_cores(&shared, &plan) => if !has_cores { return Ok(()) },
        }

        let mut delay = RETRY_DELAY;
        while let Err(reason) = provide(&shared, &plan, &mut requests).await {
            let next = NextStart { readiness: Readiness::Cold(reason), standby_shim: None };
            shared.set_next_start(plan.predecessor, next);
            tokio::select! {
                _ = &mut requests => break,
                () = plan.dismissal.cancelled() => break,
                () = tokio::time::sleep(delay) => delay *= 4,
            }
            if !shared.is_live(plan.predecessor) {
                break;
            }
        }
        Ok::<(), Infallible>(())
    });
}

/// Returns false if the predecessor ends first.
async fn wait_for_idle_cores(shared: &Shared, plan: &Plan) -> bool {
    let reason = "its node has no idle cores for a standby, so it gets one after a failure, or \
                  once that costs under 2 % of its time";
    let next = NextStart { readiness: Readiness::NotYet(reason.into()), standby_shim: None };
    shared.set_next_start(plan.predecessor, next);

    while shared.is_live(plan.predecessor) {
        if shared.standbys.idle_cores.take(plan.forecast.calls.len()) {
            return true;
        }
        tokio::time::sleep(cores::MEASURING_TIME).await;
    }
    false
}

/// Prepares the standby, and hands it over or removes it. The error says why the restart is cold.
async fn provide(
    shared: &Arc<Shared>,
    plan: &Plan,
    requests: &mut oneshot::Receiver<Request>,
) -> Result<(), String> {
    let mut prepared = create(shared, plan).await.map_err(|failure| failure.reason)?;
    match hold(shared, plan, &mut prepared, requests).await {
        End::Requested(reply) => {
            if let Err(Some(prepared)) = reply.send(Some(prepared)) {
                prepared.discard().await;
            }
        }
        End::Cold(reason) => {
            prepared.discard().await;
            return Err(reason);
        }
        End::Unwanted => prepared.discard().await,
    }
    Ok(())
}

async fn create(shared: &Arc<Shared>, plan: &Plan) -> Result<Prepared, Failure> {
    memory::check_node(plan.forecast.calls.len()).map_err(Failure::transient)?;
    let spec = plan.spec.clone();
    let key = (spec.id, spec.fence);
    let chosen = account::choose_on_node(shared, &spec).await?;
    let environments = prepare::environments(shared, key, &spec, chosen.as_ref()).await?;

    let offer = shared.devices().offer.clone();
    let gpus = shared.devices().by_resource(&plan.gpus);
    let path = shared.data.replica(&directory::name(&spec));
    let mount_sources = mount_sources::identify(&spec, &shared.config.claims).await;
    let request = prepare::Request { spec, environments, gpus, chosen, purpose: Purpose::Standby };
    let mut shim = prepare::start_shim(shared, request).await?;
    let order = Order::Preload(Box::new(plan.forecast.clone()));
    let sent = tokio::time::timeout(SEND_TIMEOUT, shim.link.send(&order)).await;

    let prepared = Prepared { shim, offer, mount_sources, path };
    if sent.is_err() {
        prepared.discard().await;
        return Err(Failure::transient("its standby does not answer"));
    }
    Ok(prepared)
}

async fn hold(
    shared: &Shared,
    plan: &Plan,
    prepared: &mut Prepared,
    requests: &mut oneshot::Receiver<Request>,
) -> End {
    let own_shim = MeasuredShim::new(prepared.shim.child.id().cast_signed(), &prepared.shim.launch);
    let running_shim =
        shared.directory(plan.predecessor).and_then(|path| MeasuredShim::read(&path));
    let shims: Vec<_> = running_shim.into_iter().chain([own_shim.clone()]).collect();

    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let mut last_needed = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = plan.dismissal.cancelled() => return End::Unwanted,
            report = prepared.shim.link.next() => match report {
                Some(Report::Readiness(Readiness::Cold(reason))) => return End::Cold(reason),
                Some(Report::Readiness(readiness)) => {
                    let next = NextStart { readiness, standby_shim: Some(own_shim.clone()) };
                    shared.set_next_start(plan.predecessor, next);
                }
                Some(Report::Stage(Stage::Exited(exit))) => return End::Cold(describe(&exit)),
                Some(_) => {}
                None => return End::Cold("its standby has lost its supervisor".into()),
            },
            request = &mut *requests => return request.map_or(End::Unwanted, End::Requested),
            _ = checks.tick() => {
                if shared.is_live(plan.predecessor) {
                    last_needed = Instant::now();
                } else if last_needed.elapsed() > RESTART_TIMEOUT {
                    return End::Unwanted;
                }
                let fits_limit = memory::check_limit(shared, &plan.spec, &shims).await;
                if let Err(reason) = fits_limit.and(memory::check_node(0)) {
                    return End::Cold(reason.into());
                }
            }
        }
    }
}

fn describe(exit: &Exit) -> String {
    match &exit.status {
        status @ ExitStatus::StartFailed { .. } => format!("its standby {status}"),
        status => format!("its standby has ended: {status}"),
    }
}
