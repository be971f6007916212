//! Runs cases at once, each on its own thread. They share their reads of the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use muster_tests::Kubernetes;
use parking_lot::FairMutex;
use serde_json::Value;

use super::case::Case;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A job and its pods, in the order of their names.
#[derive(Default)]
pub(super) struct Observation {
    pub(super) job: Value,
    pub(super) pods: Vec<Value>,
}

struct Snapshot {
    began: Instant,
    jobs: BTreeMap<String, Arc<Observation>>,
}

/// The namespace of a table.
pub(super) struct View<'a> {
    pub(super) cluster: &'a Kubernetes,
    pub(super) namespace: &'static str,
    collections: BTreeSet<String>,
    /// With an unfair lock, new reads would starve the threads that wait for the last one.
    latest: FairMutex<Option<Snapshot>>,
}

impl View<'_> {
    pub(super) fn pods_path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.namespace)
    }

    /// Returns a job as it was at some time after this call.
    pub(super) fn observe(&self, job: &str) -> Arc<Observation> {
        let asked = Instant::now();
        let mut latest = self.latest.lock();
        if latest.as_ref().is_none_or(|snapshot| snapshot.began < asked) {
            thread::park_timeout(POLL_INTERVAL);
            *latest = Some(self.read());
        }
        latest.as_ref().and_then(|snapshot| snapshot.jobs.get(job)).expect("it exists").clone()
    }

    fn read(&self) -> Snapshot {
        let began = Instant::now();
        let mut jobs: BTreeMap<String, Observation> = BTreeMap::new();
        let name = |value: &Value| value.as_str().expect("a name").to_owned();
        for job in self.collections.iter().flat_map(|path| self.cluster.list(path)) {
            let observation = jobs.entry(name(&job["metadata"]["name"])).or_default();
            observation.job = job;
        }
        for pod in self.cluster.list(&self.pods_path()) {
            let owner = name(&pod["metadata"]["ownerReferences"][0]["name"]);
            jobs.entry(owner).or_default().pods.push(pod);
        }
        let jobs = jobs.into_iter().map(|(name, job)| (name, Arc::new(job))).collect();
        Snapshot { began, jobs }
    }
}

pub(super) struct Table<'a> {
    view: View<'a>,
    cases: Vec<Case>,
    failed: Vec<String>,
}

impl<'a> Table<'a> {
    pub(super) fn new(cluster: &'a Kubernetes, namespace: &'static str, cases: Vec<Case>) -> Self {
        cluster.create_namespace(namespace);
        let collections = cases.iter().map(|case| case.shape.api.collection(namespace)).collect();
        let view = View { cluster, namespace, collections, latest: FairMutex::default() };
        Self { view, cases, failed: Vec::new() }
    }

    /// Calls `step` for all cases. One that fails prints why, and does not stop the others.
    pub(super) fn each(&mut self, step: impl Fn(&mut Case, &View<'_>) + Sync) {
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for case in &mut self.cases {
                let name = case.name.clone();
                let builder = thread::Builder::new().name(name.clone());
                let thread = builder.spawn_scoped(scope, || step(case, &self.view));
                threads.push((name, thread.expect("a thread starts")));
            }
            for (name, thread) in threads {
                if thread.join().is_err() {
                    self.failed.push(name);
                }
            }
        });
    }

    #[track_caller]
    pub(super) fn assert_all_passed(&self) {
        let Self { view, cases, failed } = self;
        assert!(failed.is_empty(), "in {}, of {} cases: {failed:?}", view.namespace, cases.len());
    }
}
