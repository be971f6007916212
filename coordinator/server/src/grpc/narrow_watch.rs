//! Watches of one object, or of one job's events, that read the state instead of the feed.
//!
//! `muster run` opens such watches. Once started, the feed renders every change of every object and
//! keeps the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_apiserver::queues::Overview;
use muster_apiserver::{object_key, status_of, stored_object};
use muster_driver::DriverError;
use muster_kinds::{Resource, Source};
use muster_model::{EventId, JobId, ObjectKey, Uid};
use muster_proto::v1 as wire;
use muster_sessions::WatchSubscription;
use muster_state::{Index, State};
use tokio::sync::watch;
use tonic::Status;

use super::api::ApiContext;
use super::objects::to_wire;

/// An experiment changes with each trial, and lists all of them. Rendering is therefore followed by
/// a pause of this many times its duration, up to [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
enum Subject {
    Object(Resource, ObjectKey),
    JobEvents(JobId),
}

impl Subject {
    fn of(state: &State, resource: Resource, request: &wire::WatchRequest) -> Option<Self> {
        let wire::WatchRequest { namespace, name, job_uid, .. } = request;
        let info = resource.info();
        // The status of quotas and queues changes without a new version of their records.
        let shows_usage = info.kind == "ResourceQuota" || Overview::has_status(resource);
        match resource.source() {
            Source::Events => state.job_by_uid(&Uid(job_uid.clone())).map(Self::JobEvents),
            Source::Stored if info.namespaced && !shows_usage => {
                let is_named = !namespace.is_empty() && !name.is_empty();
                is_named.then(|| Self::Object(resource, object_key(resource, namespace, name)))
            }
            _ => None,
        }
    }

    /// Returns the versions of the records that are rendered.
    fn versions(&self, state: &State) -> Vec<Index> {
        let tables = state.tables();
        match self {
            Self::Object(_, key) => tables.objects.version(key).into_iter().collect(),
            Self::JobEvents(job) => {
                let events = tables.events.range((*job, EventId(0))..=(*job, EventId(u64::MAX)));
                events.filter_map(|(id, _)| tables.events.version(id)).collect()
            }
        }
    }

    fn render(&self, context: &ApiContext, state: &State) -> Vec<wire::Object> {
        match self {
            Self::Object(resource, key) => {
                stored_object(state, *resource, key).iter().map(to_wire).collect()
            }
            Self::JobEvents(job) => context.events(state, &BTreeSet::from([*job])),
        }
    }
}

/// A watch whose updates hold everything that it covers.
pub(super) struct NarrowWatch {
    context: ApiContext,
    subject: Subject,
    states: watch::Receiver<Arc<State>>,
    /// For a job's events: the reason why it waits changes without a commit.
    job_watcher: Option<WatchSubscription>,
    /// The versions that were last rendered.
    versions: Vec<Index>,
    pause: Duration,
}

impl NarrowWatch {
    /// Returns `None` if the request needs the feed.
    pub(super) async fn open(
        context: &ApiContext,
        resource: Resource,
        request: &wire::WatchRequest,
    ) -> Result<Option<Self>, Status> {
        let subject = context.read(|state| Subject::of(state, resource, request)).await?;
        Ok(subject.map(|subject| Self {
            context: context.clone(),
            states: context.driver.states(),
            job_watcher: matches!(subject, Subject::JobEvents(_)).then(|| context.hub.watch()),
            subject,
            versions: Vec::new(),
            pause: Duration::ZERO,
        }))
    }

    /// Returns the current objects.
    pub(super) async fn list(&mut self) -> Result<Vec<wire::Object>, Status> {
        let context = self.context.clone();
        let subject = self.subject.clone();
        let render = move |state: &State| {
            let started = Instant::now();
            (subject.versions(state), subject.render(&context, state), started.elapsed())
        };
        let (versions, objects, cost) = self.context.render(render).await?;
        self.versions = versions;
        self.pause = (cost * PAUSE_FACTOR).min(MAX_PAUSE);
        Ok(objects)
    }

    /// Waits until the objects may have changed, and returns them.
    pub(super) async fn next(&mut self) -> Result<Vec<wire::Object>, Status> {
        tokio::time::sleep(self.pause).await;
        let Self { context, subject, states, job_watcher, versions, .. } = &mut *self;
        let subject = &*subject;
        let versions = &*versions;
        let records_changed = async {
            let changed = states.wait_for(|state| subject.versions(state) != *versions);
            changed.await.map(drop).map_err(|_| DriverError::Stopping)
        };
        let job_changed = async {
            let (Subject::JobEvents(job), Some(watcher)) = (subject, job_watcher.as_ref()) else {
                return std::future::pending::<()>().await;
            };
            while !watcher.take().await.jobs.contains(job) {}
        };
        tokio::select! {
            changed = records_changed => changed.map_err(|error| status_of(&error))?,
            () = job_changed => {}
            deposed = context.driver.deposed() => return Err(status_of(&deposed)),
        }
        self.list().await
    }
}
