//! Follows the replicated state and keeps every object as it is shown.
//!
//! Only the leader has a feed: only it knows why gangs wait. It begins when somebody first asks for an object: to render each
//! change for nobody would cost as much as to commit it. A member that comes to lead builds it from the state, and watches
//! that were open elsewhere find that their versions are too old, list again, and go on.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use muster_model::{EventId, JobId, NodeId, ObjectKey, Rank, ReplicaId};
use muster_sessions::{Hub, Inbox};
use muster_state::{Index, State};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::history::{History, Key};
use super::render::{self, PodsBasis, Shown};
use crate::objects::implied_namespace;
use crate::pending::PendingReasons;
use muster_driver::{Driver, DriverError};

/// See the module's documentation.
#[derive(Debug)]
pub struct Feed {
    driver: Driver,
    hub: Arc<Hub>,
    waits: Arc<PendingReasons>,
    cluster: String,
    /// None while this member does not lead.
    history: Mutex<Option<History>>,
    /// Somebody waits for what is applied.
    poke: Notify,
    /// What the pods of each job were shown with last. See [`render::pods_basis`].
    bases: Arc<Mutex<BTreeMap<JobId, PodsBasis>>>,
    /// Counts what has been taken up. Whoever waits looks again.
    moved: watch::Sender<u64>,
}

/// The record that an object shows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Job(JobId),
    Pod(ReplicaId),
    /// Why the job waits.
    Wait(JobId),
    Node(NodeId),
    Event((JobId, EventId)),
    ObjectEvent((ObjectKey, EventId)),
    Object(ObjectKey),
}

/// Where each record was shown last.
type Memory = BTreeMap<Origin, Key>;

/// What was made of a state.
struct Rendered {
    state: Arc<State>,
    /// Jobs before their pods.
    shown: Vec<(Origin, Option<Shown>)>,
    namespaces: BTreeSet<String>,
}

/// Forgets what is gone, and says where it was shown.
fn forget(memory: &mut Memory, rendered: &Rendered) -> Vec<Key> {
    let mut gone = Vec::new();
    for (origin, _) in rendered.shown.iter().filter(|(_, shown)| shown.is_none()) {
        gone.extend(memory.remove(origin));
        if let Origin::Job(job) = origin {
            let rank = |rank| Origin::Pod(ReplicaId { job: *job, rank: Rank(rank) });
            let pods = memory.range(rank(0)..=rank(u32::MAX)).map(|(origin, _)| origin.clone());
            let pods: Vec<Origin> = pods.collect();
            gone.extend(pods.iter().filter_map(|origin| memory.remove(origin)));
        }
    }
    gone
}

impl Feed {
    /// A feed that renders nothing yet.
    #[must_use]
    pub fn new(driver: Driver, hub: Arc<Hub>, waits: Arc<PendingReasons>, cluster: String) -> Self {
        let moved = watch::Sender::new(0);
        Self {
            driver,
            hub,
            waits,
            cluster,
            history: Mutex::new(None),
            poke: Notify::new(),
            bases: Arc::default(),
            moved,
        }
    }

    /// Follows the state for ever.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn run(&self) -> Result<Infallible, DriverError> {
        loop {
            self.driver.leads().await?;
            tokio::select! {
                () = self.poke.notified() => {}
                deposed = self.driver.deposed() => match deposed {
                    DriverError::Stopping => return Err(DriverError::Stopping),
                    _ => continue,
                },
            }
            if let Err(error @ DriverError::Stopping) = self.lead().await {
                return Err(error);
            }
            *self.lock() = None;
            self.moved.send_modify(|count| *count += 1);
        }
    }

    async fn lead(&self) -> Result<(), DriverError> {
        let inbox = self.hub.attach_feed();
        let led = self.follow(&inbox).await;
        // Else changes would pile up in it, which are told to everybody.
        self.hub.detach_feed();
        led
    }

    async fn follow(&self, details: &Arc<Inbox<BTreeSet<JobId>>>) -> Result<(), DriverError> {
        let mut memory = Memory::default();
        let mut states = self.driver.states();
        self.bases.lock().clear();
        let everything = self.render(self.driver.snapshot().await?, None, BTreeSet::new()).await?;
        let mut seen = Arc::clone(&everything.state);
        let mut history = History::new(seen.applied().0);
        aside(everything.shown.len(), || {
            self.take_up(&mut history, &mut memory, everything, true);
        });
        *self.lock() = Some(history);
        self.moved.send_modify(|count| *count += 1);
        loop {
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| DriverError::Stopping)?,
                () = details.changed() => {}
                _ = self.driver.deposed() => return Ok(()),
            }
            let state = Arc::clone(&states.borrow_and_update());
            let rendered = self.render(state, Some(seen), details.take_now()).await?;
            seen = Arc::clone(&rendered.state);
            aside(rendered.shown.len(), || {
                if let Some(history) = self.lock().as_mut() {
                    self.take_up(history, &mut memory, rendered, false);
                }
            });
            self.moved.send_modify(|count| *count += 1);
        }
    }

    /// Renders what differs from an older state, or everything, where nothing else waits: it may take seconds.
    async fn render(
        &self,
        state: Arc<State>,
        older: Option<Arc<State>>,
        details: BTreeSet<JobId>,
    ) -> Result<Rendered, DriverError> {
        let (waits, bases) = (Arc::clone(&self.waits), Arc::clone(&self.bases));
        let is_at_once =
            details.is_empty() && older.as_ref().is_some_and(|one| is_little(one, &state));
        let render = move || {
            let mut changed = Changed::between(older.as_deref(), &state);
            changed.jobs.extend(details);
            let (shown, namespaces) = render(&state, &waits, changed, &mut bases.lock());
            Rendered { state, shown, namespaces }
        };
        if is_at_once {
            return Ok(render());
        }
        tokio::task::spawn_blocking(render).await.map_err(|_| DriverError::Stopping)
    }

    fn take_up(&self, history: &mut History, memory: &mut Memory, rendered: Rendered, first: bool) {
        history.reached(rendered.state.applied().0);
        // First: what is new may have the name of something that is gone.
        forget(memory, &rendered).iter().for_each(|key| history.remove(key));
        let mut put = |shown: Shown| {
            let Shown { key, object, replica } = shown;
            if first {
                history.load(key.clone(), object, replica);
            } else {
                history.put(key.clone(), object, replica);
            }
            key
        };
        if first {
            // Before those of the same name that were made.
            render::all_shipped().for_each(|shown| drop(put(shown)));
        }
        for (origin, shown) in rendered.shown {
            if let Some(shown) = shown {
                memory.insert(origin, put(shown));
            }
        }
        let resource = render::namespaces();
        for name in rendered.namespaces {
            let key = (resource, String::new(), name);
            // One that was made is there already.
            if history.get(&key).is_none() {
                let object = implied_namespace(resource, &key.2, &self.cluster);
                history.put(key, object, None);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<History>> {
        match self.history.try_lock() {
            Some(history) => history,
            // Many objects may just be taken up: other tasks leave this thread meanwhile.
            None => tokio::task::block_in_place(|| self.history.lock()),
        }
    }

    /// Looks at the objects; everything that was acknowledged before is in.
    ///
    /// # Errors
    /// When this member does not lead.
    pub(super) async fn read<T>(&self, read: impl FnOnce(&History) -> T) -> Result<T, DriverError> {
        let index = self.driver.read_linearizable(|state| state.applied()).await?;
        self.read_from(index, read).await
    }

    /// As [`Feed::read`], with everything up to an entry that this member has applied.
    ///
    /// # Errors
    /// When this member does not lead.
    pub(super) async fn read_from<T>(
        &self,
        Index(index): Index,
        read: impl FnOnce(&History) -> T,
    ) -> Result<T, DriverError> {
        let mut moved = self.moved.subscribe();
        loop {
            moved.borrow_and_update();
            if let Some(history) = self.lock().as_ref().filter(|history| history.applied() >= index)
            {
                return Ok(read(history));
            }
            // There may be no feed yet.
            self.poke.notify_one();
            tokio::select! {
                // The sender lives as long as this.
                _ = moved.changed() => {}
                deposed = self.driver.deposed() => return Err(deposed),
            }
        }
    }

    /// As [`Feed::read`], for a walk over many objects, during which other tasks leave this thread.
    ///
    /// # Errors
    /// When this member does not lead.
    pub(super) async fn scan<T>(&self, read: impl FnOnce(&History) -> T) -> Result<T, DriverError> {
        self.read(|history| tokio::task::block_in_place(|| read(history))).await
    }

    /// Looks at the objects as they are here; none while this member does not lead.
    pub(super) fn peek<T>(&self, read: impl FnOnce(&History) -> T) -> Option<T> {
        self.lock().as_ref().map(read)
    }

    /// Tells whenever something may have changed.
    pub(super) fn moved(&self) -> watch::Receiver<u64> {
        self.moved.subscribe()
    }
}

/// So many objects take long enough to hold up what else a thread has to do, such as messages between members.
const MANY: usize = 1000;

/// Does something with so many objects. Where that takes long, other tasks leave this thread first.
pub(super) fn aside<T>(objects: usize, work: impl FnOnce() -> T) -> T {
    if objects < MANY { work() } else { tokio::task::block_in_place(work) }
}

/// Whether a state differs from an older one by a few objects that run nothing. To wake a thread for these takes longer than
/// to render them.
fn is_little(older: &State, state: &State) -> bool {
    const FEW: usize = 16;
    let (old, new) = (older.tables(), state.tables());
    new.objects.changed_since(&old.objects).take(FEW + 1).count() <= FEW
        && new.jobs.changed_since(&old.jobs).next().is_none()
        && new.statuses.changed_since(&old.statuses).next().is_none()
        && new.gangs.changed_since(&old.gangs).next().is_none()
        && new.replicas.changed_since(&old.replicas).next().is_none()
        && new.events.changed_since(&old.events).next().is_none()
}

/// Records that are to be rendered anew, or are gone.
struct Changed {
    is_first: bool,
    jobs: BTreeSet<JobId>,
    replicas: BTreeSet<ReplicaId>,
    nodes: BTreeSet<NodeId>,
    events: Vec<(JobId, EventId)>,
    objects: BTreeSet<ObjectKey>,
    object_events: Vec<(ObjectKey, EventId)>,
}

impl Changed {
    /// What differs from an older state; without one, everything.
    fn between(older: Option<&State>, state: &State) -> Self {
        let tables = state.tables();
        let Some(older) = older else {
            return Self {
                is_first: true,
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
        let jobs = jobs.chain(tables.statuses.changed_since(&old.statuses));
        let jobs: BTreeSet<JobId> =
            jobs.chain(tables.gangs.changed_since(&old.gangs)).copied().collect();
        let replicas: BTreeSet<ReplicaId> =
            tables.replicas.changed_since(&old.replicas).copied().collect();
        // A node is shown with what is free there.
        let places = |state: &State| {
            let node = |id: &ReplicaId| state.replica(*id).map(|replica| replica.node);
            replicas.iter().filter_map(node).collect::<Vec<_>>()
        };
        let mut nodes: BTreeSet<NodeId> = tables.nodes.changed_since(&old.nodes).copied().collect();
        nodes.extend(places(older));
        nodes.extend(places(state));
        let mut objects: BTreeSet<ObjectKey> =
            tables.objects.changed_since(&old.objects).cloned().collect();
        // What jobs come to is shown with the quotas of their namespaces.
        let namespace = |id: &JobId| Some(&state.job(*id).or(older.job(*id))?.key.namespace);
        let namespaces: BTreeSet<_> = jobs.iter().filter_map(namespace).collect();
        let quotas = namespaces.into_iter().flat_map(|namespace| state.quotas(namespace.as_str()));
        objects.extend(quotas.map(|(key, _)| key.clone()));
        Self {
            is_first: false,
            jobs,
            replicas,
            nodes,
            events: tables.events.changed_since(&old.events).copied().collect(),
            objects,
            object_events: tables
                .object_events
                .changed_since(&old.object_events)
                .cloned()
                .collect(),
        }
    }
}

fn render(
    state: &State,
    waits: &PendingReasons,
    changed: Changed,
    bases: &mut BTreeMap<JobId, PodsBasis>,
) -> (Vec<(Origin, Option<Shown>)>, BTreeSet<String>) {
    let Changed { is_first, mut jobs, mut replicas, nodes, events, objects, object_events } =
        changed;
    let (mut shown, mut namespaces) = (Vec::new(), BTreeSet::new());
    if is_first {
        namespaces.insert("default".to_owned());
    }
    // A job that is a pod shows what its replica does.
    jobs.extend(replicas.iter().map(|id| id.job).filter(|id| render::is_pod(state, *id)));
    for id in jobs {
        let object = render::job(state, id);
        let basis = render::pods_basis(state, waits, id);
        if let Some((job, basis)) = object.as_ref().zip(basis) {
            namespaces.insert(job.key.1.clone());
            if bases.get(&id) != Some(&basis) {
                // A gang that has shrunk had more pods.
                let size = bases.get(&id).map_or(0, |old| old.size).max(basis.size);
                replicas.extend((0..size).map(|rank| ReplicaId { job: id, rank: Rank(rank) }));
                bases.insert(id, basis);
            }
        } else {
            bases.remove(&id);
        }
        shown.push((Origin::Job(id), object));
        shown.push((Origin::Wait(id), render::waiting(state, waits, id)));
    }
    let pods = replicas.into_iter().map(|id| (Origin::Pod(id), render::pod(state, waits, id)));
    shown.extend(pods);
    let nodes = nodes.into_iter().map(|id| (Origin::Node(id), render::node(state, id)));
    shown.extend(nodes);
    let events = events.into_iter().map(|id| (Origin::Event(id), render::event(state, id)));
    shown.extend(events);
    for key in objects {
        let object = render::object(state, &key).or_else(|| render::shipped(&key));
        if object.is_some() && !key.namespace.is_empty() {
            namespaces.insert(key.namespace.clone());
        }
        shown.push((Origin::Object(key), object));
    }
    for id in object_events {
        let object = render::object_event(state, &id);
        shown.push((Origin::ObjectEvent(id), object));
    }
    (shown, namespaces)
}
