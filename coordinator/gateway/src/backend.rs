//! Sends a request to one of a backend's replicas, and to another if that one is gone.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use muster_model::routes::{self, BackendName};
use muster_model::{Millis, ObjectKey};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_state::State;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::address::model_in_path;
use crate::balancer::{Admission, Balancer, Place, ReplicaPermit, Rules};
use crate::batcher::Batcher;
use crate::body::{Body, Observer};
use crate::call::{Call, Purpose};
use crate::gateway::Gateway;
use crate::logger::Logger;
use crate::meter::Meter;
use crate::pool::{Destination, Failure, Pool};
use crate::refusal::{Outcome, Refusal, json_response};
use crate::{batcher, grpc, logger};

const RESUME_TASK: TaskKind =
    TaskKind { name: "gateway-resume", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// How long a request waits for a backend's first replica, unless its timeout is longer.
const START_TIMEOUT: Millis = Millis(600_000);
/// How long a request keeps trying replicas that the state calls ready. The state needs a lease and
/// an election to learn that a node is gone.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a replica gets no requests after a failed connection.
const MIN_SUSPENSION: Duration = Duration::from_millis(50);
/// A failure that took long, as with a silent node, suspends a replica for this many times as long.
const SUSPENSION_FACTOR: u32 = 3;
const CHECK_TIMEOUT: Millis = Millis(10_000);

/// Identifies a backend, or the route of a graph, in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BackendId {
    pub(crate) object: ObjectKey,
    pub(crate) name: BackendName,
}

impl BackendId {
    pub(crate) fn published<'s>(&self, state: &'s State) -> Option<&'s routes::Backend> {
        state.routing(&self.object)?.backends.get(&self.name).map(Box::as_ref)
    }

    /// Whether the backend or the graph still exists.
    pub(crate) fn exists(&self, state: &State) -> bool {
        state.routing(&self.object).is_some_and(|routing| {
            routing.backends.contains_key(&self.name) || routing.routes.contains_key(&self.name.0)
        })
    }

    pub(crate) fn desired_replicas(&self, state: &State) -> u32 {
        self.published(state)
            .map_or(0, |backend| state.desired_replicas(&self.object, &self.name, &backend.scaling))
    }
}

/// Returns how many of a backend's replicas take requests.
pub(crate) fn ready_replicas(state: &State, backend: &routes::Backend) -> u32 {
    backend.jobs.iter().filter(|job| state.ready_replica(**job).is_some()).count() as u32
}

/// What the gateway keeps for a backend, from its first request on.
pub(crate) struct Backend {
    pub(crate) id: BackendId,
    pub(crate) meter: Arc<Meter>,
    pub(crate) batcher: Batcher,
    pub(crate) logger: Logger,
    settings: Mutex<Arc<routes::Backend>>,
    balancer: Arc<Balancer<Pool>>,
}

impl Observer for ReplicaPermit<Pool> {}

impl Backend {
    /// Creates a backend, which needs a [`Backend::refresh`] before it is used.
    pub(crate) fn new(id: BackendId, settings: routes::Backend, meter: Arc<Meter>) -> Self {
        Self {
            id,
            meter,
            batcher: Batcher::default(),
            logger: Logger::default(),
            settings: Mutex::new(Arc::new(settings)),
            balancer: Arc::default(),
        }
    }

    pub(crate) fn settings(&self) -> Arc<routes::Backend> {
        Arc::clone(&self.settings.lock())
    }

    /// Takes settings and replicas from the state. Returns false if the backend no longer exists;
    /// its waiting requests then look up their route again.
    pub(crate) fn refresh(&self, state: &State, stop: &CancellationToken) -> bool {
        let Some(settings) = self.id.published(state) else {
            self.replace(
                Rules { without_replicas: Some(Refusal::Retired), ..Rules::default() },
                &[],
            );
            return false;
        };

        *self.settings.lock() = Arc::new(settings.clone());
        let old = self.balancer.replicas();
        let pool = |replica| {
            let destination = Destination::Replica {
                replica,
                endpoint: settings.endpoint.clone(),
                grpc_endpoint: settings
                    .grpc_endpoint
                    .as_ref()
                    .unwrap_or(&settings.endpoint)
                    .clone(),
                is_http2: settings.is_http2,
            };
            let existing = old.iter().find(|pool| pool.destination == destination).cloned();
            existing.unwrap_or_else(|| Pool::new(destination, stop))
        };

        let ready = settings.jobs.iter().filter_map(|job| state.ready_replica(*job));
        let pools: Vec<Arc<Pool>> = ready.map(pool).collect();
        let failure = settings.failure.as_ref().map(|failure| {
            Refusal::Unavailable(format!("{} has no ready replica: {failure}", self.id.name))
        });
        let rules = Rules {
            concurrency: settings.concurrency.filter(|limit| *limit > 0),
            max_queue: settings.max_queue as usize,
            without_replicas: failure,
        };
        self.replace(rules, &pools);
        true
    }

    fn replace(&self, rules: Rules, pools: &[Arc<Pool>]) {
        let old = self.balancer.replicas();
        self.balancer.update(rules, pools);
        let gone = old.iter().filter(|old| !pools.iter().any(|pool| Arc::ptr_eq(pool, old)));
        gone.for_each(|pool| pool.close());
    }

    pub(crate) fn pools(&self) -> Vec<Arc<Pool>> {
        self.balancer.replicas()
    }

    /// Handles a request at this member: measures it, logs it, and sends it alone or in a batch.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        gateway: &Arc<Gateway>,
        call: &mut Call,
    ) -> Outcome {
        if !call.purpose.is_load() {
            return self.check(gateway, call).await;
        }

        let measurement = self.meter.begin();
        let settings = self.settings();
        let outcome = async {
            let response_log = match &settings.logging {
                Some(logging) => Box::pin(logger::begin(gateway, self, logging, call)).await?,
                None => None,
            };
            let batched = match settings.batching {
                Some(batching) => Box::pin(batcher::join(gateway, self, batching, call)).await?,
                None => None,
            };
            let mut response = match batched {
                Some(response) => response,
                None => self.send(gateway, call).await?,
            };
            if let Some(response_log) = response_log {
                response_log.attach(&mut response);
            }

            Ok::<_, Refusal>(response)
        };

        measurement.conclude(outcome.await)
    }

    /// Sends a request to the least busy replica, once one has room.
    pub(crate) async fn send(&self, gateway: &Gateway, call: &mut Call) -> Outcome {
        let arrived = Instant::now();
        let limit = self.settings().timeout;
        let mut first_failure: Option<Instant> = None;
        let mut may_repeat = call.is_repeatable();
        loop {
            let place = if first_failure.is_some() { Place::Front } else { Place::Back };
            let mut lease = self.acquire(gateway, arrived, place, limit).await?;
            let started = Instant::now();
            let pool = Arc::clone(lease.replica());
            let sent = timeout(duration(limit), pool.send(&gateway.dialer, call)).await;
            let failure = match sent.map_err(|_| Refusal::Timeout(limit))? {
                Ok(mut response) => {
                    lease.responded(response.status().is_success().then(|| started.elapsed()));
                    response.body_mut().observe(Box::new(lease));
                    return Ok(response);
                }
                Err(failure) => failure,
            };

            let failing_since = *first_failure.get_or_insert_with(Instant::now);
            let name = &self.id.name;
            match failure {
                Failure::Refused(refusal) => return Err(refusal),
                Failure::Unsent(cause) => {
                    self.suspend(gateway, lease, started.elapsed() * SUSPENSION_FACTOR);
                    if failing_since.elapsed() > UNREACHABLE_TIMEOUT.min(duration(limit)) {
                        let message = format!("no replica of {name} can be reached: {cause}");
                        return Err(Refusal::Unavailable(message));
                    }
                }
                Failure::Lost { cause, has_body } => {
                    self.suspend(gateway, lease, Duration::ZERO);
                    // Only once, because the request itself may be what kills replicas.
                    if !(has_body && std::mem::take(&mut may_repeat)) {
                        let message = format!("a replica of {name} did not respond: {cause}");
                        return Err(Refusal::Broken(message));
                    }
                }
            }
        }
    }

    async fn acquire(
        &self,
        gateway: &Gateway,
        arrived: Instant,
        place: Place,
        limit: Millis,
    ) -> Result<ReplicaPermit<Pool>, Refusal> {
        let (is_first, grant) = match self.balancer.acquire(arrived, place)? {
            Admission::Granted(lease) => return Ok(lease),
            Admission::Queued { is_first, grant } => (is_first, grant),
        };

        // A member that is stopping neither learns of new replicas nor tries failed ones again.
        let stop = gateway.dialer.tasks.token();
        let is_starting = !self.balancer.has_replicas();
        if is_starting && is_first {
            gateway.meters.report_now();
        }

        let limit = if is_starting { limit.max(START_TIMEOUT) } else { limit };
        let waited = tokio::select! {
            waited = timeout(duration(limit), grant) => waited,
            () = stop.cancelled(), if is_starting || place == Place::Front => {
                return Err(Refusal::Unavailable("this member is stopping; try again".into()));
            }
        };

        match waited {
            Ok(grant) => grant.unwrap_or(Err(Refusal::Retired)),
            Err(_) if self.balancer.has_replicas() => Err(Refusal::Overloaded),
            Err(_) => Err(Refusal::NotReady(limit)),
        }
    }

    fn suspend(&self, gateway: &Gateway, lease: ReplicaPermit<Pool>, span: Duration) {
        let until = Instant::now() + span.max(MIN_SUSPENSION);
        lease.suspend(until);
        let balancer = Arc::clone(&self.balancer);
        gateway.dialer.tasks.spawn(RESUME_TASK, async move {
            tokio::time::sleep_until(until.into()).await;
            balancer.resume();
            Ok::<(), Infallible>(())
        });
    }

    /// Handles a health check or a scrape. A backend at zero is healthy, and is not started for it.
    async fn check(&self, gateway: &Gateway, call: &mut Call) -> Outcome {
        let name = &self.id.name;
        if let Some(pool) = self.balancer.any_replica() {
            let sent = timeout(duration(CHECK_TIMEOUT), pool.send(&gateway.dialer, call)).await;
            return match sent.map_err(|_| Refusal::Timeout(CHECK_TIMEOUT))? {
                Ok(response) => Ok(response),
                Err(Failure::Refused(refusal)) => Err(refusal),
                // The queue knows how to find a replica that works.
                Err(Failure::Unsent(_) | Failure::Lost { .. }) => self.send(gateway, call).await,
            };
        }
        let failure = self.settings().failure.clone();
        if failure.is_some() || self.id.desired_replicas(&gateway.state()) > 0 {
            let reason = failure.unwrap_or_else(|| "one is starting".into());
            return Err(Refusal::Unavailable(format!("{name} has no ready replica: {reason}")));
        }
        Ok(healthy(call))
    }
}

/// Returns the response of a healthy server to a health check or a scrape.
pub(crate) fn healthy(call: &Call) -> http::Response<Body> {
    if call.is_grpc {
        return grpc::reply(grpc::HEALTHY_MESSAGE);
    }
    let body = match model_in_path(call.target.path()) {
        _ if call.purpose == Purpose::Scrape => return http::Response::default(),
        Some(model) => json!({"name": model, "ready": true}),
        None => json!({"live": true, "ready": true}),
    };
    json_response(StatusCode::OK, body.to_string())
}

pub(crate) fn duration(span: Millis) -> Duration {
    Duration::from_millis(span.0)
}
