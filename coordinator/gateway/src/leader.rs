//! The leader's loop that collects the reports of all gateways and commits replica counts.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_driver::{Clock, Driver, DriverError};
use muster_model::routes::{Backend, BackendName, ScaleMetric};
use muster_model::{JobId, MemberId, ObjectKey, Severity};
use muster_proto::v1::LoadReport;
use muster_sessions::AgentCalls;
use muster_sessions::traffic::Traffic;
use muster_state::{AnnounceGateway, Body, Notice, Reconcile, Scale, State, Step};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tracing::debug;

use crate::autoscaler::{Autoscaler, Sample, Situation};
use crate::backend::{BackendId, ready_replicas};
use crate::report::REPORT_INTERVAL;
use crate::usage::{self, USAGE_INTERVAL, Usage};

const MAX_PENDING_REPORTS: usize = 256;
/// How often an object gets an event about lost events of its loggers.
const LOG_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How often the leader looks for silent members.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Scales backends while this member leads; cheap to clone.
#[derive(Clone)]
pub struct Scaler {
    sender: mpsc::Sender<LoadReport>,
    receiver: Arc<Mutex<mpsc::Receiver<LoadReport>>>,
    traffic: Traffic,
}

impl Scaler {
    /// Creates a scaler, which also sums up the reports in `traffic`.
    pub fn new(traffic: Traffic) -> Self {
        let (sender, receiver) = mpsc::channel(MAX_PENDING_REPORTS);
        Self { sender, receiver: Arc::new(Mutex::new(receiver)), traffic }
    }

    pub(crate) fn receive(&self, report: LoadReport) {
        // The queue is full only while nothing can be committed.
        let _ = self.sender.try_send(report);
    }

    /// Runs the autoscaler whenever this member leads.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn run(
        self,
        driver: Driver,
        calls: Arc<AgentCalls>,
    ) -> Result<Infallible, DriverError> {
        loop {
            driver.leads().await?;
            let error = tokio::select! {
                Err(error) = self.lead(&driver, &calls) => error,
                error = driver.deposed() => error,
            };
            self.traffic.clear();
            if matches!(error, DriverError::Stopping) {
                return Err(error);
            }
            debug!(%error, "the autoscaler waits for a leader");
        }
    }

    async fn lead(
        &self,
        driver: &Driver,
        calls: &Arc<AgentCalls>,
    ) -> Result<Infallible, DriverError> {
        let mut reports = self.receiver.lock().await;
        let mut states = driver.states();
        let mut term = Term::new(self.traffic.clone());
        term.observe(driver.snapshot().await?);

        let mut ticks = tokio::time::interval(REPORT_INTERVAL);
        let mut usage_ticks = tokio::time::interval(USAGE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        usage_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut silence_ticks = tokio::time::interval(SILENCE_CHECK_INTERVAL);
        silence_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut readings = JoinSet::new();
        loop {
            let is_active = !term.autoscalers.is_empty();
            let tables = term.state.tables();
            let has_choice_of_url = tables.members.len() > 1 && !tables.routings.is_empty();
            let mut commands = Vec::new();
            tokio::select! {
                changed = states.changed() => {
                    changed.map_err(|_| DriverError::Stopping)?;
                    let state = Arc::clone(&states.borrow_and_update());
                    if term.observe(state) {
                        // Other gateways would otherwise learn of it only with the next heartbeat.
                        driver.broadcast_commit().await?;
                    }
                }
                Some(report) = reports.recv() => commands = term.record(report),
                _ = ticks.tick(), if is_active => commands = term.decide_all(),
                _ = usage_ticks.tick(), if is_active => {
                    let state = Arc::clone(&term.state);
                    let jobs = term.measured_jobs();
                    readings.spawn(usage::read(Arc::clone(calls), state, jobs));
                }
                _ = silence_ticks.tick(), if has_choice_of_url => {
                    let peers = driver.status().await?.peers;
                    let silent = peers.iter().filter(|peer| !peer.active);
                    commands = term.withdraw_urls(silent.map(|peer| MemberId(peer.id.0)).collect());
                }
                Some(Ok(read)) = readings.join_next() => term.usage.record(read),
            }

            for outcome in driver.submit_all(commands).await {
                // Whatever is still needed is decided again at the next tick or report.
                if let Err(error) = outcome {
                    debug!(%error, "a command of the autoscaler was not committed");
                }
            }
        }
    }
}

/// What a leader knows about the load. Backends that are idle at their smallest count have no
/// entry.
struct Term {
    start: Instant,
    state: Arc<State>,
    autoscalers: BTreeMap<BackendId, Autoscaler>,
    usage: Usage,
    traffic: Traffic,
    log_warnings: BTreeMap<ObjectKey, Instant>,
    /// The members that were silent at the previous check.
    silent: BTreeSet<MemberId>,
}

fn scales_by_usage(backend: &Backend) -> bool {
    matches!(backend.scaling.metric, ScaleMetric::Cpu | ScaleMetric::Memory)
}

fn can_scale(backend: &Backend) -> bool {
    backend.scaling.max != Some(backend.scaling.min)
}

/// Whether a backend's count can change although it gets no requests.
fn needs_watching(id: &BackendId, state: &State) -> bool {
    id.published(state).filter(|backend| can_scale(backend)).is_some_and(|backend| {
        let desired = id.desired_replicas(state);
        desired > backend.scaling.min || desired > 0 && scales_by_usage(backend)
    })
}

impl Term {
    fn new(traffic: Traffic) -> Self {
        Self {
            start: Instant::now(),
            state: Arc::default(),
            autoscalers: BTreeMap::new(),
            usage: Usage::default(),
            traffic,
            log_warnings: BTreeMap::new(),
            silent: BTreeSet::new(),
        }
    }

    fn now(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// Moves on to a newer state. Returns whether it concerns the gateways of other members.
    fn observe(&mut self, new: Arc<State>) -> bool {
        let old = std::mem::replace(&mut self.state, Arc::clone(&new));
        let before = old.tables();
        let after = new.tables();
        let now = self.now();
        let mut has_changed = false;
        for object in after.routings.changed_since(&before.routings) {
            has_changed = true;
            if new.routing(object).is_none() {
                self.traffic.forget(object);
            }
            for name in new.routing(object).into_iter().flat_map(|routing| routing.backends.keys())
            {
                let id = BackendId { object: object.clone(), name: name.clone() };
                if needs_watching(&id, &new) {
                    self.autoscalers.entry(id).or_insert_with(|| Autoscaler::new(now));
                }
            }
        }
        after.members.len() > 1
            && (has_changed
                || !after.routings.is_empty() && !new.services_changed_since(&old).is_empty())
    }

    fn record(&mut self, report: LoadReport) -> Vec<Body> {
        let LoadReport { member, url, backends } = report;
        let member = MemberId(member);
        let state = Arc::clone(&self.state);
        let now = self.now();
        let mut commands = Vec::new();
        if state.member(member).is_some_and(|known| known.gateway.as_ref() != Some(&url)) {
            commands.push(Body::AnnounceGateway(AnnounceGateway { member, url }));
        }

        for load in backends {
            let object = ObjectKey {
                resource: load.resource.clone(),
                namespace: load.namespace.clone(),
                name: load.name.clone(),
            };

            let id = BackendId { object, name: BackendName(load.backend.clone()) };
            if !load.log_error.is_empty() {
                commands.extend(self.warn_of_lost_events(&id, &load.log_error));
            }
            if !id.exists(&state) || load.requests == 0 && load.busy_micros == 0 {
                continue;
            }

            self.traffic.record(&id.object, &id.name, &load, Clock.now());
            if !id.published(&state).is_some_and(can_scale) {
                continue;
            }

            let sample = Sample {
                end: now,
                span: load.span_micros.max(1) as f64 / 1e6,
                busy: load.busy_micros as f64 / 1e6,
                requests: f64::from(load.requests),
            };

            let autoscaler =
                self.autoscalers.entry(id.clone()).or_insert_with(|| Autoscaler::new(now));
            autoscaler.record(member, sample);
            if id.desired_replicas(&state) == 0 {
                commands.extend(decide(&id, autoscaler, &state, &self.usage, now));
            }
        }

        commands
    }

    /// Withdraws the URLs of members that stay silent, so that statuses show one that works. A
    /// member announces its URL again when it returns.
    fn withdraw_urls(&mut self, silent: BTreeSet<MemberId>) -> Vec<Body> {
        let before = std::mem::replace(&mut self.silent, silent);
        let has_url = |id: &MemberId| self.state.member(*id).is_some_and(|it| it.gateway.is_some());
        let gone = before.intersection(&self.silent).copied().filter(has_url);
        gone.map(|member| Body::AnnounceGateway(AnnounceGateway { member, url: String::new() }))
            .collect()
    }

    fn warn_of_lost_events(&mut self, id: &BackendId, reason: &str) -> Option<Body> {
        self.log_warnings.retain(|_, at| at.elapsed() < LOG_WARNING_INTERVAL);
        if self.log_warnings.contains_key(&id.object) {
            return None;
        }
        self.log_warnings.insert(id.object.clone(), Instant::now());
        let objects = &self.state.tables().objects;
        let notice = Notice {
            severity: Severity::Warning,
            reason: "LogEventsLost".into(),
            message: format!("The logger of {} lost events: {reason}", id.name),
        };
        Some(Body::Reconcile(Box::new(Reconcile {
            object: id.object.clone(),
            uid: objects.get(&id.object)?.uid.clone(),
            based_on: objects.version(&id.object)?,
            step: Step { events: vec![notice], ..Step::default() },
        })))
    }

    fn decide_all(&mut self) -> Vec<Body> {
        let now = self.now();
        let mut commands = Vec::new();
        self.autoscalers.retain(|id, autoscaler| {
            commands.extend(decide(id, autoscaler, &self.state, &self.usage, now));
            id.published(&self.state).is_some()
                && (!autoscaler.is_idle() || needs_watching(id, &self.state))
        });
        commands
    }

    fn measured_jobs(&self) -> Vec<JobId> {
        let backends = self.autoscalers.keys().filter_map(|id| id.published(&self.state));
        let measured = backends.filter(|backend| scales_by_usage(backend));
        measured.flat_map(|backend| backend.jobs.clone()).collect()
    }
}

fn decide(
    id: &BackendId,
    autoscaler: &mut Autoscaler,
    state: &State,
    usage: &Usage,
    now: f64,
) -> Option<Body> {
    let backend = id.published(state)?;
    let situation = Situation {
        scaling: &backend.scaling,
        concurrency: backend.concurrency,
        desired: id.desired_replicas(state),
        ready: ready_replicas(state, backend),
        usage: usage.percent(state, backend),
    };
    let decision = autoscaler.decide(situation, now)?;
    Some(Body::Scale(Scale {
        object: id.object.clone(),
        backend: id.name.clone(),
        replicas: decision.replicas,
        message: decision.reason,
    }))
}
