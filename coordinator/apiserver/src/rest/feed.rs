//! Follows the replicated state and caches the rendered form of every object.
//!
//! Only the leader runs a feed, because only it knows why jobs are waiting. The feed starts on the
//! first read, since rendering a change costs about as much as committing it. A new leader rebuilds
//! the feed from the state; clients that were watching the old leader find that their versions have
//! expired, list again, and resume.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_model::{EventId, JobId, NodeId, ObjectKey, Rank, ReplicaId};
use muster_sessions::{Hub, Inbox};
use muster_state::{Index, State};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::archive::Archive;
use super::history::{History, Key};
use super::render::{self, PodInputs, RenderedObject};
use crate::objects::{PodTemplates, implied_namespace};
use crate::pending::PendingReasons;
use crate::queues::{Overview, is_config};
use muster_driver::{Driver, DriverError};

/// The cache of rendered objects that serves gets, lists and watches.
#[derive(Debug)]
pub struct Feed {
    driver: Driver,
    hub: Arc<Hub>,
    waits: Arc<PendingReasons>,
    cluster: String,
    /// `None` while this member is not the leader or the feed has not started.
    history: Mutex<Option<History>>,
    /// Notified when a reader is waiting, which starts the feed.
    reader_waiting: Notify,
    pods: Arc<Mutex<RenderedPods>>,
    /// The usage of the queues in the state that was last rendered.
    queues: Arc<Mutex<Overview>>,
    /// Incremented after each update of the history, to wake up readers.
    updates: watch::Sender<u64>,
}

/// What the pods of each job were last rendered from.
#[derive(Debug, Default)]
struct RenderedPods {
    /// See [`render::pod_inputs`].
    inputs: BTreeMap<JobId, PodInputs>,
    templates: PodTemplates,
}

/// The record from which an object is rendered.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Job(JobId),
    Pod(ReplicaId),
    Workload(JobId),
    /// The event that explains why a job is waiting.
    Wait(JobId),
    Node(NodeId),
    Event((JobId, EventId)),
    ObjectEvent((ObjectKey, EventId)),
    Object(ObjectKey),
}

/// The history key under which each record was last rendered.
type KeysByOrigin = BTreeMap<Origin, Key>;

/// The objects rendered from one state.
struct RenderBatch {
    state: Arc<State>,
    /// Jobs precede their pods. `None` marks a removed record.
    rendered: Vec<(Origin, Option<RenderedObject>)>,
    namespaces: BTreeSet<String>,
    /// The jobs that have changed or left the archive, as they were in it.
    previously_archived: Vec<(JobId, RenderedObject)>,
}

/// Drops removed records from `keys`, including the pods of removed jobs, and returns their
/// history keys.
fn take_removed(keys: &mut KeysByOrigin, batch: &RenderBatch) -> Vec<Key> {
    let mut removed = Vec::new();
    for (origin, _) in batch.rendered.iter().filter(|(_, rendered)| rendered.is_none()) {
        removed.extend(keys.remove(origin));
        if let Origin::Job(job) = origin {
            let rank = |rank| Origin::Pod(ReplicaId { job: *job, rank: Rank(rank) });
            let pods = keys.range(rank(0)..=rank(u32::MAX)).map(|(origin, _)| origin.clone());
            let pods: Vec<Origin> = pods.collect();
            removed.extend(pods.iter().filter_map(|origin| keys.remove(origin)));
        }
    }
    removed
}

impl Feed {
    /// Creates a feed that has not started yet.
    pub fn new(driver: Driver, hub: Arc<Hub>, waits: Arc<PendingReasons>, cluster: String) -> Self {
        let updates = watch::Sender::new(0);
        Self {
            driver,
            hub,
            waits,
            cluster,
            history: Mutex::new(None),
            reader_waiting: Notify::new(),
            pods: Arc::default(),
            queues: Arc::default(),
            updates,
        }
    }

    /// Runs the feed whenever this member is the leader.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn run(&self) -> Result<Infallible, DriverError> {
        loop {
            self.driver.leads().await?;
            tokio::select! {
                () = self.reader_waiting.notified() => {}
                deposed = self.driver.deposed() => match deposed {
                    DriverError::Stopping => return Err(DriverError::Stopping),
                    _ => continue,
                },
            }
            if let Err(error @ DriverError::Stopping) = self.lead().await {
                return Err(error);
            }
            *self.lock() = None;
            self.updates.send_modify(|count| *count += 1);
        }
    }

    /// Runs the feed for one term of leadership.
    async fn lead(&self) -> Result<(), DriverError> {
        let inbox = self.hub.attach_feed();
        let result = self.follow(&inbox).await;
        // Otherwise the hub would keep filling an inbox that has no reader.
        self.hub.detach_feed();
        result
    }

    /// Renders the whole state, then each change, until this member is no longer the leader.
    /// `job_updates` delivers the jobs that have changed without a commit.
    async fn follow(&self, job_updates: &Arc<Inbox<BTreeSet<JobId>>>) -> Result<(), DriverError> {
        let mut keys = KeysByOrigin::default();
        let mut states = self.driver.states();
        *self.pods.lock() = RenderedPods::default();
        let initial = self.render(self.driver.snapshot().await?, None, BTreeSet::new()).await?;
        let mut previous = Arc::clone(&initial.state);
        let mut history = History::new(previous.applied().0);
        run_blocking_if_large(initial.rendered.len(), || {
            self.apply_batch(&mut history, &mut keys, initial, true);
        });
        *self.lock() = Some(history);
        self.updates.send_modify(|count| *count += 1);
        loop {
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| DriverError::Stopping)?,
                () = job_updates.changed() => {}
                _ = self.driver.deposed() => return Ok(()),
            }
            let state = Arc::clone(&states.borrow_and_update());
            let batch = self.render(state, Some(previous), job_updates.take_now()).await?;
            previous = Arc::clone(&batch.state);
            run_blocking_if_large(batch.rendered.len(), || {
                if let Some(history) = self.lock().as_mut() {
                    self.apply_batch(history, &mut keys, batch, false);
                }
            });
            self.updates.send_modify(|count| *count += 1);
        }
    }

    /// Renders `updated_jobs` and the records that differ from `older`, or all records if `older`
    /// is `None`. This can take seconds, so all but small changes are rendered on a blocking
    /// thread.
    async fn render(
        &self,
        state: Arc<State>,
        older: Option<Arc<State>>,
        updated_jobs: BTreeSet<JobId>,
    ) -> Result<RenderBatch, DriverError> {
        let waits = Arc::clone(&self.waits);
        let pods = Arc::clone(&self.pods);
        let queues = Arc::clone(&self.queues);
        let is_inline = updated_jobs.is_empty()
            && older.as_ref().is_some_and(|older| is_small_change(older, &state));

        let render = move || {
            let mut changed = ChangedRecords::between(older.as_deref(), &state);
            changed.jobs.extend(updated_jobs);
            let mut queues = queues.lock();
            changed.update_queues(&state, &mut queues);
            let previously_archived = changed.jobs.iter().filter_map(|id| {
                let older = older.as_deref().filter(|older| older.is_archived(*id))?;
                Some((*id, render::job(older, *id)?))
            });
            let previously_archived = previously_archived.collect();
            let (rendered, namespaces) = render(&state, &waits, &queues, changed, &mut pods.lock());
            RenderBatch { state, rendered, namespaces, previously_archived }
        };
        if is_inline {
            return Ok(render());
        }

        tokio::task::spawn_blocking(render).await.map_err(|_| DriverError::Stopping)
    }

    /// Adds a batch to the history. `is_initial` marks the first batch, which holds the whole
    /// state.
    fn apply_batch(
        &self,
        history: &mut History,
        keys: &mut KeysByOrigin,
        mut batch: RenderBatch,
        is_initial: bool,
    ) {
        history.advance_to(batch.state.applied().0);
        history.archive = Archive(Arc::clone(&batch.state));
        // Watchers know these jobs, so their next event is not an addition.
        for (id, job) in std::mem::take(&mut batch.previously_archived) {
            keys.insert(Origin::Job(id), job.key.clone());
            history.load(job.key, job.object, None);
        }

        // Remove first, because a new object may reuse the name of a removed one.
        for key in take_removed(keys, &batch).iter() {
            history.remove(key);
        }
        let mut put = |rendered: RenderedObject| {
            let RenderedObject { key, object, replica } = rendered;
            if is_initial {
                history.load(key.clone(), object, replica);
            } else {
                history.put(key.clone(), object, replica);
            }
            key
        };

        if is_initial {
            // Load built-in objects first, so that stored objects of the same name replace them.
            render::all_shipped().for_each(|rendered| drop(put(rendered)));
        }

        let mut archived = Vec::new();
        for (origin, rendered) in batch.rendered {
            let Some(key) = rendered.map(&mut put) else { continue };
            if matches!(origin, Origin::Job(id) if batch.state.is_archived(id)) {
                keys.remove(&origin);
                archived.push(key);
            } else {
                keys.insert(origin, key);
            }
        }

        for key in &archived {
            history.unload(key);
        }

        let resource = render::namespaces();
        for name in batch.namespaces {
            let key = (resource, String::new(), name);
            // An explicitly created namespace is already in the history.
            if history.get(&key).is_none() {
                let object = implied_namespace(resource, &key.2, &self.cluster);
                history.put(key, object.into(), None);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<History>> {
        match self.history.try_lock_for(BRIEF_LOCK_TIMEOUT) {
            Some(history) => history,
            // The lock may be held for a large update, so let other tasks move off this thread.
            None => tokio::task::block_in_place(|| self.history.lock()),
        }
    }

    /// Reads the history once it includes every acknowledged write.
    ///
    /// # Errors
    /// When this member is not the leader.
    pub(super) async fn read<T>(&self, read: impl FnOnce(&History) -> T) -> Result<T, DriverError> {
        let index = self.driver.read_linearizable(|state| state.applied()).await?;
        self.read_from(index, read).await
    }

    /// Like [`Feed::read`], but waits only for `index`, which this member has already applied.
    ///
    /// # Errors
    /// When this member is not the leader.
    pub(super) async fn read_from<T>(
        &self,
        Index(index): Index,
        read: impl FnOnce(&History) -> T,
    ) -> Result<T, DriverError> {
        let mut updates = self.updates.subscribe();
        loop {
            updates.borrow_and_update();
            if let Some(history) = self.lock().as_ref().filter(|history| history.applied() >= index)
            {
                return Ok(read(history));
            }
            // The feed may not have started yet.
            self.reader_waiting.notify_one();
            tokio::select! {
                // This cannot fail, because `self` owns the sender.
                _ = updates.changed() => {}
                deposed = self.driver.deposed() => return Err(deposed),
            }
        }
    }

    /// Like [`Feed::read`], for long scans. Other tasks move off this thread meanwhile.
    ///
    /// # Errors
    /// When this member is not the leader.
    pub(super) async fn scan<T>(&self, read: impl FnOnce(&History) -> T) -> Result<T, DriverError> {
        self.read(|history| tokio::task::block_in_place(|| read(history))).await
    }

    /// Reads the history without waiting for recent writes. Returns `None` if the feed is
    /// not running.
    pub(super) fn peek<T>(&self, read: impl FnOnce(&History) -> T) -> Option<T> {
        self.lock().as_ref().map(read)
    }

    /// Returns a receiver that is notified whenever the history may have changed.
    pub(super) fn updates(&self) -> watch::Receiver<u64> {
        self.updates.subscribe()
    }
}

/// Most holders of the history's lock release it within this time. Waiting for them costs less than
/// moving the thread's other tasks to a new thread.
const BRIEF_LOCK_TIMEOUT: Duration = Duration::from_micros(500);

/// Processing this many objects would delay the thread's other tasks, such as messages
/// between members.
const BLOCKING_THRESHOLD: usize = 1000;

/// Runs `work` on a number of objects. If there are many, other tasks move off this thread first.
pub(super) fn run_blocking_if_large<T>(objects: usize, work: impl FnOnce() -> T) -> T {
    if objects < BLOCKING_THRESHOLD { work() } else { tokio::task::block_in_place(work) }
}

/// Returns whether only a few stored objects changed, and at most one small job was submitted.
/// Rendering those inline is faster than waking a thread.
fn is_small_change(older: &State, state: &State) -> bool {
    const MAX_INLINE_OBJECTS: usize = 16;
    let old = older.tables();
    let new = state.tables();

    let mut jobs = new.jobs.changed_since(&old.jobs);
    let submitted = jobs.next().copied();
    if jobs.next().is_some() || submitted.is_some_and(|id| !is_small_new_job(older, state, id)) {
        return false;
    }

    let is_submitted = |id: &JobId| submitted == Some(*id);
    new.objects.changed_since(&old.objects).take(MAX_INLINE_OBJECTS + 1).count()
        <= MAX_INLINE_OBJECTS
        && !new.objects.changed_since(&old.objects).any(is_config)
        && new.archive.changed_since(&old.archive).next().is_none()
        && new.statuses.changed_since(&old.statuses).all(is_submitted)
        && new.gangs.changed_since(&old.gangs).all(is_submitted)
        && new.replicas.changed_since(&old.replicas).next().is_none()
        && new.events.changed_since(&old.events).all(|(job, _)| is_submitted(job))
}

/// Returns whether a job is new, and quick to render with its pods. In a namespace with a quota it
/// is not, because rendering the quota may count all jobs of the namespace.
fn is_small_new_job(older: &State, state: &State, id: JobId) -> bool {
    const MAX_INLINE_PODS: u32 = 16;
    const MAX_INLINE_MANIFEST_BYTES: usize = 16 << 10;
    let Some(job) = state.tables().jobs.get(&id) else { return false };
    older.job(id).is_none()
        && job.gang.size() <= MAX_INLINE_PODS
        && job.manifest.len() <= MAX_INLINE_MANIFEST_BYTES
        && state.quotas(job.key.namespace.as_str()).next().is_none()
}

/// The records that must be rendered again or were removed.
struct ChangedRecords {
    is_initial: bool,
    jobs: BTreeSet<JobId>,
    replicas: BTreeSet<ReplicaId>,
    nodes: BTreeSet<NodeId>,
    events: Vec<(JobId, EventId)>,
    objects: BTreeSet<ObjectKey>,
    object_events: Vec<(ObjectKey, EventId)>,
}

impl ChangedRecords {
    /// Collects the records that differ from `older`, or all records if `older` is `None`.
    fn between(older: Option<&State>, state: &State) -> Self {
        let tables = state.tables();
        let Some(older) = older else {
            return Self {
                is_initial: true,
                jobs: tables.jobs.iter().map(|(id, _)| *id).collect(),
                replicas: BTreeSet::new(),
                nodes: tables.nodes.iter().map(|(id, _)| *id).collect(),
                events: tables.events.iter().map(|(id, _)| *id).collect(),
                objects: tables.objects.iter().map(|(key, _)| key.clone()).collect(),
                object_events: tables.object_events.iter().map(|(id, _)| id.clone()).collect(),
            };
        };

        let old = older.tables();
        let jobs = tables.jobs.changed_since(&old.jobs);
        let jobs = jobs.chain(tables.archive.changed_since(&old.archive));
        let jobs = jobs.chain(tables.statuses.changed_since(&old.statuses));
        let jobs: BTreeSet<JobId> =
            jobs.chain(tables.gangs.changed_since(&old.gangs)).copied().collect();
        let replicas: BTreeSet<ReplicaId> =
            tables.replicas.changed_since(&old.replicas).copied().collect();

        // A node shows its free resources, which change with its replicas.
        let nodes_of_replicas = |state: &State| {
            let node = |id: &ReplicaId| state.replica(*id).map(|replica| replica.node);
            replicas.iter().filter_map(node).collect::<Vec<_>>()
        };
        let mut nodes: BTreeSet<NodeId> = tables.nodes.changed_since(&old.nodes).copied().collect();
        nodes.extend(nodes_of_replicas(older));
        nodes.extend(nodes_of_replicas(state));

        let mut objects: BTreeSet<ObjectKey> =
            tables.objects.changed_since(&old.objects).cloned().collect();
        // A quota shows the usage of the jobs in its namespace.
        let namespace = |id: &JobId| Some(&state.job(*id).or(older.job(*id))?.key.namespace);
        let namespaces: BTreeSet<_> = jobs.iter().filter_map(namespace).collect();
        let quotas = namespaces.into_iter().flat_map(|namespace| state.quotas(namespace.as_str()));
        objects.extend(quotas.map(|(key, _)| key.clone()));

        let mut events: Vec<_> = tables.events.changed_since(&old.events).copied().collect();
        for id in jobs.iter().filter(|id| state.is_earlier_run(**id) && !older.is_earlier_run(**id))
        {
            events.extend(state.events_of(*id).map(|event| (*id, event.id)));
        }

        Self {
            is_initial: false,
            jobs,
            replicas,
            nodes,
            events,
            objects,
            object_events: tables
                .object_events
                .changed_since(&old.object_events)
                .cloned()
                .collect(),
        }
    }

    /// Brings the usage of the queues up to date, and adds the queues whose status has changed.
    fn update_queues(&mut self, state: &State, queues: &mut Overview) {
        if self.is_initial {
            *queues = Overview::of(state);
            return;
        }
        let jobs = self.jobs.iter().copied().chain(self.replicas.iter().map(|id| id.job));
        let changed = queues.update(state, &self.objects, jobs.collect::<BTreeSet<_>>());
        self.objects.extend(changed);
    }
}

/// Whether lists and watches have the pods, events and Workload of a job. They keep only the job
/// itself if it is archived, and nothing of an earlier run, whose name Kubernetes does not allow.
fn has_listed_parts(state: &State, id: JobId) -> bool {
    !state.is_archived(id) && !state.is_earlier_run(id)
}

/// Renders the changed records. Also returns the namespaces that they are in.
fn render(
    state: &State,
    waits: &PendingReasons,
    queues: &Overview,
    changed: ChangedRecords,
    pods: &mut RenderedPods,
) -> (Vec<(Origin, Option<RenderedObject>)>, BTreeSet<String>) {
    let ChangedRecords {
        is_initial,
        mut jobs,
        mut replicas,
        nodes,
        events,
        objects,
        object_events,
    } = changed;

    let mut rendered = Vec::new();
    let mut namespaces = BTreeSet::new();
    if is_initial {
        namespaces.insert("default".to_owned());
        namespaces.extend(state.job_namespaces().map(ToString::to_string));
    }

    // A standalone pod shows the status of its replica.
    jobs.extend(replicas.iter().map(|id| id.job).filter(|id| render::is_pod(state, *id)));
    for id in jobs {
        let object = if state.is_earlier_run(id) { None } else { render::job(state, id) };
        let is_recent = has_listed_parts(state, id);
        let inputs = if is_recent { render::pod_inputs(state, waits, id) } else { None };
        if let Some((job, inputs)) = object.as_ref().zip(inputs) {
            namespaces.insert(job.key.1.clone());
            if pods.inputs.get(&id) != Some(&inputs) {
                // If the gang has shrunk, its former pods must be removed too.
                let size = pods.inputs.get(&id).map_or(0, |old| old.size).max(inputs.size);
                replicas.extend((0..size).map(|rank| ReplicaId { job: id, rank: Rank(rank) }));
                let finished = pods.inputs.get(&id).into_iter().chain([&inputs]);
                let finished = finished.flat_map(|inputs| &inputs.finished);
                replicas.extend(finished.map(|rank| ReplicaId { job: id, rank: *rank }));
                pods.inputs.insert(id, inputs);
            }
        } else {
            pods.inputs.remove(&id);
            pods.templates.remove(id);
        }

        rendered.push((Origin::Job(id), object));
        let workload = is_recent.then(|| render::workload(state, waits, id)).flatten();
        rendered.push((Origin::Workload(id), workload));
        rendered.push((Origin::Wait(id), render::waiting(state, waits, id)));
    }

    for id in replicas {
        let pod = has_listed_parts(state, id.job)
            .then(|| render::pod(state, waits, &mut pods.templates, id));
        rendered.push((Origin::Pod(id), pod.flatten()));
    }

    let nodes = nodes.into_iter().map(|id| (Origin::Node(id), render::node(state, id)));
    rendered.extend(nodes);
    for id in events {
        let event = has_listed_parts(state, id.0).then(|| render::event(state, id));
        rendered.push((Origin::Event(id), event.flatten()));
    }

    for key in objects {
        let mut object = render::object(state, &key).or_else(|| render::shipped(&key));
        if let Some(value) = object.as_mut().and_then(|rendered| rendered.object.as_whole_mut()) {
            queues.add_status(&key, value);
        }
        if object.is_some() && !key.namespace.is_empty() {
            namespaces.insert(key.namespace.clone());
        }
        rendered.push((Origin::Object(key), object));
    }

    for id in object_events {
        let object = render::object_event(state, &id);
        rendered.push((Origin::ObjectEvent(id), object));
    }

    (rendered, namespaces)
}
