//! The task that manages one replica, from its preparation or adoption to its removal.

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use muster_agent_core::{Observation, Update};
use muster_files::{Watch, find_model_change, kept_tmp};
use muster_model::downloads::DownloadMode;
use muster_model::{Exit, ExitStatus, LaunchSpec, Millis};
use muster_models::InPlaceModel;
use muster_service::Backoff;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::Failure;
use muster_shim::machine::cgroup::Limits;
use muster_shim::protocol::{Order, Report, Stage};
use muster_shim::record::{self, EXIT_FILE, ExitRecord, LAUNCH_FILE, Launch};
use tokio::sync::{oneshot, watch};
use tracing::warn;

use super::account;
use super::directory::{self, connect};
use super::gpu_access;
use super::index_hint;
use super::kernels;
use super::prepare::{self, Environments, Purpose, StartedShim};
use super::replica_table::Handle;
use super::rights::ReplicaAccount;
use super::shared::{Key, NextStart, Orders, Shared};
use super::shim_link::ShimLink;
use super::standby;
use super::storage_limits::StorageLimits;
use super::sweep;
use crate::runtime::contract::EventKind;
use crate::runtime::logs::remove_old_generations;

const REPLICA: TaskKind = TaskKind { name: "replica", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const START: TaskKind = TaskKind { name: "start", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// How a replica's task starts.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it is moved once, when the task starts")]
pub(super) enum Origin {
    /// The replica must be prepared.
    New(Box<LaunchSpec>),
    /// The replica was adopted with a live shim.
    Live {
        launch: Box<Launch>,
        link: ShimLink,
        /// The state that was last reported.
        last_state: Option<Observation>,
    },
    /// The replica had exited when it was adopted, and its exit has been reported.
    Ended(Box<Launch>),
}

impl Origin {
    fn spec(&self) -> &LaunchSpec {
        match self {
            Self::New(spec) => spec,
            Self::Live { launch, .. } | Self::Ended(launch) => &launch.spec,
        }
    }
}

/// Spawns the task of a replica, unless it already has one.
pub(super) fn spawn(shared: &Arc<Shared>, origin: Origin) {
    let spec = origin.spec();
    let key = (spec.id, spec.fence);
    let log = shared.data.log(&spec.job_uid, &spec.short_name, spec.fence.generation);
    let path = shared.data.replica(&directory::name(spec));
    let (orders_tx, orders) = watch::channel(Orders::default());
    let (ended_tx, ended) = watch::channel(matches!(origin, Origin::Ended(_)));
    {
        let mut replicas = shared.replicas();
        if replicas.contains_key(&key) {
            return;
        }
        replicas.insert(key, Handle::new(orders_tx, path.clone(), log, ended));
    }
    let replica = Replica {
        shared: Arc::clone(shared),
        key,
        path,
        orders,
        ended: ended_tx,
        exiting_shim: None,
    };
    shared.tasks.spawn(REPLICA, async move {
        replica.run(origin).await;
        Ok::<(), Infallible>(())
    });
}

struct Replica {
    shared: Arc<Shared>,
    key: Key,
    path: PathBuf,
    orders: watch::Receiver<Orders>,
    ended: watch::Sender<bool>,
    /// A shim that has reported the replica's exit, and is not reaped yet.
    exiting_shim: Option<Child>,
}

/// A replica that has, or had, a shim.
struct SupervisedShim {
    launch: Launch,
    /// The shim's process, when this agent started it.
    child: Option<Child>,
    last_state: Option<Observation>,
    /// Dropped on the shim's first report. The next shim may then start, and this one has
    /// registered as a user of its environments.
    start_permit: Option<(StartPermit, Environments)>,
    /// The models to check once the replica has loaded them.
    models_in_place: Vec<InPlaceModel>,
    /// Why the replica is stopped instead of serving, if one of them has changed.
    model_change: Option<String>,
}

/// A permit to start a shim. Starting is CPU-bound, so more concurrent starts than cores would only
/// slow down the rest of the machine.
type StartPermit = oneshot::Sender<Infallible>;

/// A start permit is released after this time even if the shim has not reported.
const START_PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Replica {
    async fn run(mut self, origin: Origin) {
        let spec = origin.spec();
        let job_with_claims = (!spec.claims.is_empty()).then(|| spec.job_uid.clone());
        let exit = match origin {
            Origin::New(spec) => Some(Box::pin(self.prepare(*spec)).await),
            Origin::Live { launch, link, last_state } => {
                let shim = SupervisedShim {
                    launch: *launch,
                    child: None,
                    last_state,
                    start_permit: None,
                    models_in_place: Vec::new(),
                    model_change: None,
                };
                Some(self.follow(shim, link).await)
            }
            Origin::Ended(_) => None,
        };
        // Once the exit is reported, the job may be deleted, and only ended jobs are gathered.
        if let Some(job) = &job_with_claims {
            self.shared.files.record_end_of_claims(job, self.key, SystemTime::now()).await;
        }
        let has_succeeded =
            exit.as_ref().is_some_and(|it| it.status.is_success() && !it.after_stop);
        if let Some(exit) = exit {
            // A start that has failed is repeated cold.
            let has_failed_to_start = matches!(exit.status, ExitStatus::StartFailed { .. });
            if has_failed_to_start || (exit.status.is_success() && !exit.after_stop) {
                self.shared.standbys.dismiss_after(self.key);
            }
            self.shared.devices().free(self.key);
            self.shared.emit_exit(self.key, &self.ended, exit).await;
        }
        // After another end the gang may restart, which must not wait for this.
        if has_succeeded && let Some(job) = job_with_claims {
            Box::pin(self.shared.files.hand_in_claims(&job)).await;
        }
        reap(self.exiting_shim.take()).await;
        let removed = self.orders.wait_for(|orders| orders.remove).await.is_ok();
        if removed {
            self.remove().await;
        }
    }

    async fn prepare(&mut self, spec: LaunchSpec) -> Exit {
        let mut models_in_place = Vec::new();
        match Box::pin(self.start_shim(spec, &mut models_in_place)).await {
            Ok(Some((started, start_permit))) => {
                let shim = SupervisedShim {
                    launch: started.launch,
                    child: Some(started.child),
                    last_state: None,
                    start_permit: Some((start_permit, started.environments)),
                    models_in_place,
                    model_change: None,
                };
                self.follow(shim, started.link).await
            }
            Ok(None) => Exit { status: ExitStatus::NeverStarted, after_stop: true, message: None },
            Err(failure) => Exit { status: failure.into(), after_stop: false, message: None },
        }
    }

    /// Starts the shim. Returns `None` if the replica was stopped before that.
    async fn start_shim(
        &self,
        spec: LaunchSpec,
        in_place: &mut Vec<InPlaceModel>,
    ) -> Result<Option<(StartedShim, StartPermit)>, Failure> {
        if !directory::is_safe_component(&directory::name(&spec))
            || !directory::is_safe_component(&spec.short_name)
        {
            return Err(Failure::permanent(format!(
                "the job's uid {:?} or the replica's name {:?} cannot be a file name",
                spec.job_uid.0, spec.short_name
            )));
        }

        let vendor = self.shared.devices().offer.vendor;
        let gpus = prepare::gpus_needed(&spec.role.pod, vendor);
        self.warn_about_unenforced_limits(&spec).await;
        let mut orders = self.orders.clone();
        let stopped = orders.wait_for(|orders| orders.stop.is_some());

        let has_moved = spec.fence.generation.0 > 1 + spec.downloads.spent_generations
            && !self.shared.data.logs_of(&spec.job_uid).exists();
        let only_downloads = spec.downloads.mode == DownloadMode::Released;
        let prepared = async {
            super::mount_points::wait(&self.shared, self.key, &spec).await?;
            let mut chosen = self.choose_account(&spec).await?;
            let files = &self.shared.files;
            let mut variables = self.shared.config.model_variables.clone();
            variables.extend(crate::bucket_identity::variable(self.shared.data.path(), &spec));
            let preparing = files.prepare(self.key, spec, chosen.as_mut(), variables, in_place);
            let (spec, leases) = Box::pin(preparing).await?;
            if only_downloads {
                let ready = Observation::Ready { store_port: None, free_port: None };
                self.shared.observe(self.key, ready).await;
                // The leases keep the files in the cache until the other nodes have theirs.
                std::future::pending::<()>().await;
            }
            let mut spec = Box::pin(files.prepare_inputs(self.key, spec, chosen.as_mut())).await?;
            let environments =
                prepare::environments(&self.shared, self.key, &spec, chosen.as_ref()).await?;
            spec.downloads.packages = prepare::packages_of(&environments, &spec.downloads.packages);
            for text in environments.values().filter_map(|found| found.warning.clone()) {
                self.shared.emit(self.key, EventKind::Notice { text }).await;
            }
            Ok::<_, Failure>((
                spec,
                environments,
                chosen,
                leases,
                self.acquire_start_permit().await,
            ))
        };

        let (spec, environments, chosen, _leases, start_permit) = tokio::select! {
            prepared = prepared => prepared?,
            // This cancels the work on its images, unless other replicas are waiting for them.
            _ = stopped => return Ok(None),
        };

        // From here on a shim may exist, so a stop order must go through it.
        let logs = self.shared.data.logs_of(&spec.job_uid);
        remove_old_generations(&logs, &spec.short_name, spec.fence.generation);
        let wanted =
            standby::Wanted { spec: &spec, environments: &environments, chosen: chosen.as_ref() };
        if let Some(started) = standby::claim(&self.shared, wanted).await {
            standby::clear_gpus(&self.shared, self.key).await;
            return Ok(Some((started, start_permit)));
        }

        let count = gpus.values().sum::<usize>().max(spec.shared_gpu.is_some().into());
        let preference = gpu_access::preference(&self.shared, &spec.role.pod, count).await;
        let gpus = match spec.shared_gpu {
            Some(number) => self.shared.devices().share(self.key, number, &preference)?,
            None => self.shared.devices().allocate(self.key, &gpus, &preference)?,
        };
        standby::clear_gpus(&self.shared, self.key).await;

        let request =
            prepare::Request { spec, environments, gpus, chosen, purpose: Purpose::Replica };
        let started = prepare::start_shim(&self.shared, request).await?;
        if has_moved && let Some(folder) = kept_tmp::named::private_folders(&started.launch).pop() {
            let text = format!(
                "the job has moved to another node, and starts without what it wrote to {}; to \
                 continue from checkpoints, write them to the working directory",
                folder.display()
            );
            self.shared.emit(self.key, EventKind::Notice { text }).await;
        }
        Ok(Some((started, start_permit)))
    }

    /// Returns the account that the replica runs as, or `None` if that is the agent's user.
    async fn choose_account(&self, spec: &LaunchSpec) -> Result<Option<ReplicaAccount>, Failure> {
        let mut chosen = account::choose_on_node(&self.shared, spec).await?;
        let notices = chosen.as_mut().map(|chosen| std::mem::take(&mut chosen.notices));
        for text in notices.unwrap_or_default() {
            self.shared.emit(self.key, EventKind::Notice { text }).await;
        }
        Ok(chosen)
    }

    /// Acquires a start permit. It is released on drop, or after [`START_PERMIT_TIMEOUT`].
    async fn acquire_start_permit(&self) -> StartPermit {
        let permit = Arc::clone(&self.shared.starts).acquire_owned().await;
        let (start_permit, released) = oneshot::channel();
        self.shared.tasks.spawn(START, async move {
            // Nothing is ever sent; this returns when the sender is dropped or on timeout.
            let _ = tokio::time::timeout(START_PERMIT_TIMEOUT, released).await;
            drop(permit);
            Ok::<(), Infallible>(())
        });
        start_permit
    }

    async fn warn_about_unenforced_limits(&self, spec: &LaunchSpec) {
        let pod = &spec.role.pod;
        let containers = pod.init_containers.iter().chain(&pod.containers);
        if !containers.map(Limits::of).any(|limits| limits.limits_anything()) {
            return;
        }
        if let Some(text) = self.shared.cgroups.missing_limits()
            && self.shared.mark_warned(&spec.job_uid)
        {
            self.shared.emit(self.key, EventKind::Notice { text }).await;
        }
    }

    /// Waits until the replica has exited. Kills it if it exceeds a limit of its storage.
    async fn follow(&mut self, mut shim: SupervisedShim, link: ShimLink) -> Exit {
        let limits = StorageLimits::of(&shim.launch, &self.path);
        let shared = Arc::clone(&self.shared);
        let key = self.key;
        let mut eviction = None;
        let is_adopted = shim.child.is_none() && shim.start_permit.is_none();
        shared.files.begin_replica(key);
        let watch = tokio::select! {
            watch = shared.files.watch(key, &shim.launch, is_adopted) => watch,
            // The program has not started, and may be waiting for the copies of another run.
            _ = self.orders.wait_for(|orders| orders.stop.is_some()), if !is_adopted => None,
        };

        let evict = async {
            let reason = limits.exceeded().await;
            shared.order(key, |orders| {
                // A replica that is stopping anyway keeps its grace period to save its work.
                if orders.stop.is_none() {
                    orders.stop_within(Millis(0));
                    eviction = Some(reason);
                }
            });
            std::future::pending().await
        };
        let exit = tokio::select! {
            exit = self.wait_for_shim(&mut shim, link) => exit,
            never = evict => never,
            never = Watch::report_changes(watch.as_ref()) => never,
        };
        let has_run = !matches!(exit.status, ExitStatus::NeverStarted);
        let has_succeeded = exit.status.is_success();
        Box::pin(shared.files.end_replica(key, watch, has_run, has_succeeded)).await;

        kernels::release(&shared, &shim.launch);

        // A replica that has ended by itself in the meantime keeps its status.
        if let Some(reason) = eviction
            && exit.after_stop
        {
            let status = ExitStatus::Evicted { reason };
            return Exit { status, after_stop: false, message: None };
        }

        // Before the exit is reported, so that a client finds the files once the job has ended.
        for text in kept_tmp::keep(&shared.data, &shim.launch).await {
            shared.emit(key, EventKind::Notice { text }).await;
        }

        if let Some(reason) = shim.model_change.take() {
            let status = ExitStatus::Unhealthy { reason };
            return Exit { status, after_stop: false, message: None };
        }

        let has_failed = !exit.status.is_success() && !exit.after_stop;
        let indexes = &shared.config.private_indexes;
        if has_failed && let Some(text) = index_hint::explain_failure(indexes, &shim.launch) {
            shared.emit(key, EventKind::Notice { text }).await;
        }
        exit
    }

    /// Communicates with the shim until the replica has exited.
    async fn wait_for_shim(&mut self, shim: &mut SupervisedShim, mut link: ShimLink) -> Exit {
        let readiness = self.shared.standbys.initial_readiness(&shim.launch);
        self.shared.set_next_start(self.key, NextStart { readiness, standby_shim: None });
        loop {
            let reported_exit = self.run_connection(shim, &mut link).await;
            // A confined job can write the record itself, so that counts only after a sweep.
            let recorded_exit =
                || if shim.launch.isolation.is_none() { self.recorded_exit() } else { None };
            if let Some(exit) = reported_exit.or_else(recorded_exit) {
                // The report need not wait while the kernel takes the shim's namespaces apart. But
                // only the end of a keeper proves that a confined job's processes are gone.
                match shim.launch.isolation {
                    None => self.exiting_shim = shim.child.take(),
                    Some(_) => reap(shim.child.take()).await,
                }
                return exit;
            }

            if self.is_overdue() {
                warn!(
                    replica = %self.key.0,
                    fence = %self.key.1,
                    "a shim does not stop its replica"
                );
                break;
            }

            // The shim disconnected without reporting an exit: it was killed, or it closed only
            // this connection.
            match connect(&self.path).and_then(ShimLink::new) {
                Ok(reconnected) => link = reconnected,
                Err(_) => break,
            }
        }

        let was_stop_ordered = self.orders.borrow().stop.is_some();
        let swept = sweep::sweep(&self.path, &shim.launch, was_stop_ordered).await;
        reap(shim.child.take()).await;
        if let Some(text) = prepare::last_error(&self.path) {
            warn!(
                replica = %self.key.0,
                fence = %self.key.1,
                last_error = %text,
                "a shim was lost"
            );
        }

        if swept.leftovers {
            let text = format!(
                "processes of {} do not die although they were killed; they hang in the kernel",
                shim.launch.spec.name
            );
            self.shared.emit(self.key, EventKind::Notice { text }).await;
        }

        swept.exit
    }

    /// Whether the stop deadline and the stop timeout have both passed.
    fn is_overdue(&self) -> bool {
        let timeout = self.shared.config.stop_timeout;
        self.orders.borrow().stop.is_some_and(|until| Instant::now() >= until + timeout)
    }

    fn recorded_exit(&self) -> Option<Exit> {
        let record = record::read::<ExitRecord>(&self.path, EXIT_FILE).ok().flatten();
        record.map(|record| record.exit)
    }

    /// Sends orders and handles reports on one connection. Returns `None` if the shim disconnects
    /// before it reports an exit, or fails to stop the replica in time.
    async fn run_connection(
        &mut self,
        shim: &mut SupervisedShim,
        link: &mut ShimLink,
    ) -> Option<Exit> {
        let mut started = false;
        let mut sent_stop_deadline: Option<Instant> = None;
        let mut sent_lease = None;
        let mut training = None;
        loop {
            let orders = self.orders.borrow_and_update().clone();
            // The lease must be sent before the start order.
            if let Some(until) = orders.lease
                && sent_lease != Some(until)
            {
                sent_lease = Some(until);
                link.send(&Order::Lease(until)).await;
            }

            if let Some(order) = orders.training
                && training.as_ref() != Some(&order)
            {
                training = Some(order.clone());
                link.send(&Order::Training(order)).await;
            }

            if let Some(context) = orders.start
                && !started
            {
                started = true;
                link.send(&Order::Start(context)).await;
            }

            if let Some(until) = orders.stop
                && sent_stop_deadline.is_none_or(|earlier| until < earlier)
            {
                sent_stop_deadline = Some(until);
                let remaining = until.saturating_duration_since(Instant::now());
                let grace = Millis::from(remaining);
                link.send(&Order::Stop { grace }).await;
            }

            tokio::select! {
                report = link.next() => match self.handle_report(report?, shim).await {
                    Some(exit) => return Some(exit),
                    None => continue,
                },
                changed = self.orders.changed() => changed.ok()?,
                () = sleep_until_deadline(
                    sent_stop_deadline.map(|until| until + self.shared.config.stop_timeout)
                ) => {
                    return None;
                }
            }
        }
    }

    /// Reports the result of the readiness probes, or stops a replica whose model has changed while
    /// it was loaded.
    async fn report_serving(&self, serving: bool, shim: &mut SupervisedShim) {
        if serving && shim.model_change.is_none() {
            shim.model_change = find_model_change(std::mem::take(&mut shim.models_in_place)).await;
        }
        if shim.model_change.is_some() {
            self.shared.order(self.key, |orders| orders.stop_within(Millis(0)));
        } else {
            self.shared.emit(self.key, EventKind::Update(Update::Serving(serving))).await;
        }
    }

    async fn handle_report(&self, report: Report, shim: &mut SupervisedShim) -> Option<Exit> {
        shim.start_permit = None;
        let stage = match report {
            Report::Notice { text } => {
                self.shared.emit(self.key, EventKind::Notice { text }).await;
                return None;
            }
            Report::Serving(serving) => {
                self.report_serving(serving, shim).await;
                return None;
            }
            Report::Progress(progress) => {
                self.shared.emit(self.key, EventKind::Update(Update::Progress(progress))).await;
                return None;
            }
            Report::Metrics(metrics) => {
                self.shared.emit(self.key, EventKind::Update(Update::Metrics(metrics))).await;
                return None;
            }
            Report::Software(software) => {
                self.shared.emit(self.key, EventKind::Update(Update::Software(software))).await;
                return None;
            }
            Report::Curves(curves) => {
                self.shared.emit(self.key, EventKind::Update(Update::Curves(curves))).await;
                return None;
            }
            Report::Outputs(outputs) => {
                self.shared.emit(self.key, EventKind::Update(Update::Outputs(outputs))).await;
                return None;
            }
            Report::Training(report) => {
                self.shared.emit(self.key, EventKind::Update(Update::Training(report))).await;
                return None;
            }
            Report::Health(health) => {
                self.shared.emit(self.key, EventKind::Update(Update::Health(health))).await;
                return None;
            }
            Report::Forecast(forecast) => {
                standby::prepare(&self.shared, &shim.launch, *forecast);
                return None;
            }
            Report::Readiness(readiness) => {
                // Earlier ones are about this replica's own time as a standby.
                if shim.last_state == Some(Observation::Running) {
                    let next_start = NextStart { readiness, standby_shim: None };
                    self.shared.set_next_start(self.key, next_start);
                }
                return None;
            }
            Report::Stage(stage) => stage,
        };

        let observation = match stage {
            Stage::Preparing { step } => {
                self.shared.report_progress(self.key, step);
                return None;
            }
            Stage::Exited(exit) => return Some(exit),
            Stage::Ready { store_port, free_port } => Observation::Ready { store_port, free_port },
            Stage::Running => Observation::Running,
        };

        // A new connection repeats the last state, which must not be reported twice.
        if shim.last_state.as_ref() != Some(&observation) {
            shim.last_state = Some(observation.clone());
            if observation == Observation::Running
                && let Some(gap) =
                    StorageLimits::of(&shim.launch, &self.path).gap(&shim.launch.containers)
            {
                self.shared.emit(self.key, EventKind::Notice { text: gap.to_owned() }).await;
            }
            self.shared.observe(self.key, observation).await;
        }

        None
    }

    async fn remove(self) {
        // Use the groups from the launch file, because an agent with another configuration may have
        // created them.
        let launch = record::read::<Launch>(&self.path, LAUNCH_FILE).ok().flatten();
        if let Some(launch) = launch {
            sweep::remove_containers(&self.path, &launch).await;
            sweep::remove_groups(launch.groups).await;
        }
        let path = self.path.clone();
        let removed = tokio::task::spawn_blocking(move || muster_disk::remove_tree(&path)).await;
        if let Ok(Err(error)) = removed {
            warn!(
                directory = %self.path.display(),
                %error,
                "cannot remove what a replica left behind"
            );
        }
        self.shared.replicas().remove(&self.key);
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

/// How long a shim may take to terminate after its final report or after it was killed.
const REAP_TIMEOUT: Duration = Duration::from_secs(20);

/// Reaps the shim's process, which has exited or is about to. A shim that hangs in the kernel, for
/// example on the file system of its log, is abandoned, so that the replica's exit is still
/// reported.
pub(super) async fn reap(child: Option<Child>) {
    if let Some(mut child) = child
        && !wait_for_exit(&mut child, REAP_TIMEOUT).await
    {
        warn!("a shim has not exited although it was killed; it hangs in the kernel");
    }
}

/// Waits for a child to exit without blocking a thread. Returns `false` on timeout.
pub(super) async fn wait_for_exit(child: &mut Child, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    let mut backoff = Backoff::new(Duration::from_micros(200), Duration::from_millis(50));
    loop {
        match child.try_wait() {
            Ok(None) if Instant::now() < deadline => backoff.wait().await,
            Ok(None) => return false,
            Ok(Some(_)) | Err(_) => return true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[tokio::test]
    async fn a_child_that_does_not_end_holds_nobody_up() {
        let spawn = |program: &str| Command::new(program).arg("1000").spawn().expect("it is there");
        let mut slow = spawn("sleep");
        let pid = rustix::process::Pid::from_child(&slow);
        assert!(!wait_for_exit(&mut slow, Duration::from_millis(20)).await);
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("it is ours");
        let waited = rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::empty());
        assert!(waited.is_ok_and(|ended| ended.is_some()));
        assert!(wait_for_exit(&mut spawn("true"), Duration::from_secs(60)).await);
    }
}
