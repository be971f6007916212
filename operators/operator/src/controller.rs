//! One term of a leader: the watches that fill the cache, and the loop that reconciles the jobs in
//! its queue.

use std::cell::RefCell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use muster_kinds::Resource;
use muster_model::{Millis, Timestamp, Uid};
use muster_operator_core::{Claim, OPERATOR_LABEL, Settings, api_path};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::api::{Api, ApiError};
use crate::cache::Cache;
use crate::events::Events;
use crate::metrics::Metrics;
use crate::options::Options;
use crate::round;
use crate::watch::{Change, follow};

const MAX_CONCURRENT_JOBS: usize = 16;

/// How often a missing CRD or permission is tried again.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) fn now() -> Timestamp {
    Timestamp(Millis::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()).0)
}

pub(crate) struct Controller<'a> {
    pub(crate) api: &'a Api,
    pub(crate) options: &'a Options,
    pub(crate) metrics: &'a Metrics,
    pub(crate) settings: Settings,
    pub(crate) cache: RefCell<Cache>,
    pub(crate) events: Events,
    /// Limits the requests for pods and dependents of all jobs together.
    pub(crate) requests: Semaphore,
    cache_changed: Notify,
    pods_listed: Notify,
}

/// Logs a problem once, however often it recurs.
#[derive(Default)]
struct Complaint(Option<String>);

impl Complaint {
    fn raise(&mut self, sentence: String) {
        if self.0.as_ref() != Some(&sentence) {
            tracing::warn!("{sentence}");
            self.0 = Some(sentence);
        }
    }
}

impl<'a> Controller<'a> {
    pub(crate) fn new(api: &'a Api, options: &'a Options, metrics: &'a Metrics) -> Self {
        Self {
            api,
            options,
            metrics,
            settings: options.settings(),
            cache: RefCell::new(Cache::new(options.settings().takes_turns)),
            events: Events::default(),
            requests: Semaphore::new(2 * usize::from(options.max_requests)),
            cache_changed: Notify::new(),
            pods_listed: Notify::new(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let jobs = async {
            // A job whose pods are not known yet would be started again.
            self.pods_listed.notified().await;
            join_all(self.options.kinds().into_iter().map(|versions| self.watch_jobs(versions)))
                .await;
        };
        tokio::join!(
            self.watch_pods(),
            self.watch_nodes(),
            jobs,
            self.reconcile_jobs(),
            self.events.send(self.api)
        );
    }

    fn change(&self, change: impl FnOnce(&mut Cache)) {
        change(&mut self.cache.borrow_mut());
        self.cache_changed.notify_one();
    }

    async fn watch_pods(&self) {
        let collection = api_path("v1", self.options.namespace.as_deref(), "pods");
        let mut complaint = Complaint::default();
        loop {
            let mut apply = |change: Change| {
                if matches!(change, Change::ListEnded) {
                    self.pods_listed.notify_one();
                }
                self.change(|cache| cache.apply_pod(change));
            };
            let error = follow(self.api, &collection, OPERATOR_LABEL, &mut apply).await;
            complaint
                .raise(format!("No job runs until the operator may list and watch pods: {error}"));
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
        }
    }

    async fn watch_nodes(&self) {
        let mut complaint = Complaint::default();
        loop {
            let mut apply = |change: Change| self.change(|cache| cache.apply_node(change, now()));
            let error = follow(self.api, "/api/v1/nodes", "", &mut apply).await;
            complaint.raise(format!(
                "A lost node is noticed only when Kubernetes evicts its pods: {error}"
            ));
            self.change(|cache| cache.nodes.clear());
            tokio::time::sleep(10 * DISCOVERY_INTERVAL).await;
        }
    }

    /// Watches the first version of a kind that the cluster serves.
    async fn watch_jobs(&self, versions: Vec<Resource>) {
        let mut complaint = Complaint::default();
        let kind = versions[0].info().kind;
        loop {
            let mut sentence = format!(
                "{kind}s do not run until their CRD is installed; see `muster-operator crds`."
            );
            for &resource in &versions {
                let info = resource.info();
                let collection =
                    api_path(&info.api_version(), self.options.namespace.as_deref(), info.plural);
                let mut is_watching = false;
                let mut apply = |change: Change| {
                    if matches!(change, Change::ListEnded)
                        && !std::mem::replace(&mut is_watching, true)
                    {
                        tracing::info!("watching {kind}s of {}", info.api_version());
                    }
                    self.change(|cache| cache.apply_job(resource, change));
                };

                let error = follow(self.api, &collection, "", &mut apply).await;
                if error.is(ApiError::FORBIDDEN) {
                    sentence = format!(
                        "{kind}s do not run until the operator may list and watch them: {error}"
                    );
                }

                self.change(|cache| {
                    cache.apply_job(resource, Change::ListStarted);
                    cache.apply_job(resource, Change::ListEnded);
                });
            }

            complaint.raise(sentence);
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
        }
    }

    async fn reconcile_jobs(&self) {
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < MAX_CONCURRENT_JOBS {
                let Some(uid) = self.cache.borrow_mut().queue.pop(Instant::now()) else { break };
                running.push(async move {
                    let wake = Box::pin(round::run(self, &uid)).await;
                    self.cache.borrow_mut().queue.finish(&uid, wake);
                });
            }
            let has_room = running.len() < MAX_CONCURRENT_JOBS;
            let timer = if has_room { self.cache.borrow().queue.next_timer() } else { None };
            tokio::select! {
                Some(()) = running.next() => {}
                () = self.cache_changed.notified() => {}
                () = tokio::time::sleep_until(timer.unwrap_or_else(Instant::now)), if timer.is_some() => {}
            }
            // Reconciliations that send no request never wait, and must not keep the Lease from
            // being renewed.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Sets a job's claim, and wakes the jobs that may have to start or give way because of it.
    pub(crate) fn set_claim(&self, job: &Uid, claim: Option<Claim>) {
        self.change(|cache| cache.set_claim(job, claim));
    }
}
