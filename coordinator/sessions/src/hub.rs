//! Fans out the effects of commits to agent sessions, watchers and the planner.
//!
//! Subscribers have no queues. Each has a set of the items that have changed since its last read,
//! and reads their current values from the state. A slow subscriber therefore costs memory in
//! proportion to the number of objects, not of changes, and always sees the latest state.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_model::{JobId, JobKey, NodeId, ReplicaId, Uid};
use muster_state::Effect;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The pending changes of one subscriber.
#[derive(Debug, Default)]
pub struct Inbox<T> {
    changed: Mutex<T>,
    wake: Notify,
}

/// The pending changes of an agent's session.
#[derive(Debug, Default)]
pub struct SessionChanges {
    /// Replicas whose order may have changed.
    pub replicas: BTreeSet<ReplicaId>,
    /// Jobs that have been deleted.
    pub gone: BTreeSet<Uid>,
    /// Calls that were opened or closed, in chronological order.
    pub calls: Vec<muster_proto::v1::coordinator_message::Body>,
}

/// The pending changes of a watcher.
#[derive(Debug, Default)]
pub struct WatchChanges {
    /// Jobs that were created or have changed.
    pub jobs: BTreeSet<JobId>,
    /// Jobs that have been deleted.
    pub gone: BTreeMap<JobId, (JobKey, Uid)>,
    /// Nodes that have changed.
    pub nodes: BTreeSet<NodeId>,
}

/// A node's current session.
#[derive(Debug)]
struct Session {
    inbox: Arc<Inbox<SessionChanges>>,
    /// Dropped when the session is replaced or must restart, which resolves its [`Replaced`].
    current: Option<oneshot::Sender<Infallible>>,
}

/// Resolves to an error once a session has been replaced or must restart.
pub type Replaced = oneshot::Receiver<Infallible>;

#[derive(Debug, Default)]
struct Subscribers {
    sessions: BTreeMap<NodeId, Session>,
    watchers: BTreeMap<u64, Arc<Inbox<WatchChanges>>>,
    /// Jobs that have changed without a commit. The HTTP API's feed finds all other changes by
    /// comparing states.
    feed: Option<Arc<Inbox<BTreeSet<JobId>>>>,
    /// The number of clients that watch over HTTP.
    http_watchers: usize,
    next_watcher: u64,
}

/// Notifies subscribers of the changes that commits make.
#[derive(Debug, Default)]
pub struct Hub {
    subscribers: Mutex<Subscribers>,
    plan: Notify,
    submissions: AtomicU64,
}

/// Counts a client as watching over HTTP until it is dropped.
#[derive(Debug)]
pub struct HttpWatchGuard(Arc<Hub>);

/// A watcher's subscription, which ends when it is dropped.
#[derive(Debug)]
pub struct WatchSubscription {
    id: u64,
    hub: Arc<Hub>,
    inbox: Arc<Inbox<WatchChanges>>,
}

impl<T: Default> Inbox<T> {
    /// Waits until something has changed, and takes the changes.
    pub async fn take(&self) -> T {
        self.wake.notified().await;
        std::mem::take(&mut *self.changed.lock())
    }

    /// Waits until something has changed, without taking the changes.
    pub async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Takes the pending changes without waiting.
    pub fn take_now(&self) -> T {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Adds to the pending changes, and wakes the subscriber.
    pub fn put(&self, add: impl FnOnce(&mut T)) {
        add(&mut self.changed.lock());
        self.wake.notify_one();
    }
}

impl Hub {
    /// Notifies the subscribers that the effects of a commit concern.
    pub fn publish(&self, effects: &[Effect]) {
        let subscribers = self.subscribers.lock();
        let notify_session = |node: &NodeId, replica: ReplicaId| {
            if let Some(session) = subscribers.sessions.get(node) {
                session.inbox.put(|changes| {
                    changes.replicas.insert(replica);
                });
            }
        };

        for effect in effects {
            match effect {
                Effect::Order(node, replica) | Effect::Clear(node, replica) => {
                    notify_session(node, *replica);
                }
                Effect::JobChanged(job) => subscribers.notify_watchers(|changes| {
                    changes.jobs.insert(*job);
                }),
                Effect::JobGone(job, key, uid) => {
                    subscribers.notify_watchers(|changes| {
                        changes.jobs.remove(job);
                        changes.gone.insert(*job, (key.clone(), uid.clone()));
                    });
                    for session in subscribers.sessions.values() {
                        session.inbox.put(|changes| {
                            changes.gone.insert(uid.clone());
                        });
                    }
                }
                Effect::NodeChanged(node) => subscribers.notify_watchers(|changes| {
                    changes.nodes.insert(*node);
                }),
                // The driver publishes the address book itself.
                Effect::MembersChanged => {}
                Effect::Plan => self.plan.notify_one(),
            }
        }
    }

    /// Notifies watchers of a change to a job that is not stored in the state, such as why
    /// it waits.
    pub fn job_detail_changed(&self, job: JobId) {
        let subscribers = self.subscribers.lock();
        subscribers.notify_watchers(|changes| {
            changes.jobs.insert(job);
        });
        if let Some(feed) = &subscribers.feed {
            feed.put(|jobs| {
                jobs.insert(job);
            });
        }
    }

    /// Waits until a new plan is requested.
    pub async fn plan_needed(&self) {
        self.plan.notified().await;
    }

    /// Counts a submission by a client.
    pub fn submitted(&self) {
        self.submissions.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of client submissions since this member started.
    pub fn submissions(&self) -> u64 {
        self.submissions.load(Ordering::Relaxed)
    }

    /// Creates the inbox of a node's session. An earlier session of the node receives no more
    /// changes and must end.
    pub fn attach_session(&self, node: NodeId) -> (Arc<Inbox<SessionChanges>>, Replaced) {
        let (current, replaced) = oneshot::channel();
        let inbox = Arc::new(Inbox::default());
        let session = Session { inbox: Arc::clone(&inbox), current: Some(current) };
        self.subscribers.lock().sessions.insert(node, session);
        (inbox, replaced)
    }

    /// Ends a node's session, if it has one, so that its agent reconnects.
    pub fn renew_session(&self, node: NodeId) {
        if let Some(session) = self.subscribers.lock().sessions.get_mut(&node) {
            session.current = None;
        }
    }

    /// Removes a session unless a later one has replaced it. Returns whether it was removed.
    pub fn detach_session(&self, node: NodeId, inbox: &Arc<Inbox<SessionChanges>>) -> bool {
        let mut subscribers = self.subscribers.lock();
        let current = subscribers.sessions.get(&node);
        let is_current = current.is_some_and(|current| Arc::ptr_eq(&current.inbox, inbox));
        if is_current {
            subscribers.sessions.remove(&node);
        }
        is_current
    }

    /// The inbox of a node's session.
    pub(crate) fn session(&self, node: NodeId) -> Option<Arc<Inbox<SessionChanges>>> {
        self.subscribers.lock().sessions.get(&node).map(|session| Arc::clone(&session.inbox))
    }

    /// The nodes whose agents have a session.
    pub fn connected(&self) -> BTreeSet<NodeId> {
        self.subscribers.lock().sessions.keys().copied().collect()
    }

    /// Returns the number of agent sessions.
    pub fn session_count(&self) -> usize {
        self.subscribers.lock().sessions.len()
    }

    /// Returns the number of watchers over gRPC and HTTP.
    pub fn watcher_count(&self) -> usize {
        let subscribers = self.subscribers.lock();
        subscribers.watchers.len() + subscribers.http_watchers
    }

    /// Registers a client that watches over HTTP.
    pub fn register_http_watcher(self: &Arc<Self>) -> HttpWatchGuard {
        self.subscribers.lock().http_watchers += 1;
        HttpWatchGuard(Arc::clone(self))
    }

    /// Creates the feed's inbox of jobs that have changed without a commit, replacing any
    /// earlier one.
    pub fn attach_feed(&self) -> Arc<Inbox<BTreeSet<JobId>>> {
        let inbox = Arc::new(Inbox::default());
        self.subscribers.lock().feed = Some(Arc::clone(&inbox));
        inbox
    }

    /// Removes the feed's inbox.
    pub fn detach_feed(&self) {
        self.subscribers.lock().feed = None;
    }

    /// Starts a watch.
    pub fn watch(self: &Arc<Self>) -> WatchSubscription {
        let mut subscribers = self.subscribers.lock();
        let id = subscribers.next_watcher;
        subscribers.next_watcher += 1;
        let inbox = Arc::new(Inbox::default());
        subscribers.watchers.insert(id, Arc::clone(&inbox));
        drop(subscribers);
        WatchSubscription { id, hub: Arc::clone(self), inbox }
    }
}

impl Subscribers {
    fn notify_watchers(&self, mut add: impl FnMut(&mut WatchChanges)) {
        for inbox in self.watchers.values() {
            inbox.put(&mut add);
        }
    }
}

impl Drop for HttpWatchGuard {
    fn drop(&mut self) {
        self.0.subscribers.lock().http_watchers -= 1;
    }
}

impl WatchSubscription {
    /// Waits until something has changed, and takes the changes.
    pub async fn take(&self) -> WatchChanges {
        self.inbox.take().await
    }
}

impl Drop for WatchSubscription {
    fn drop(&mut self) {
        self.hub.subscribers.lock().watchers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{JobKind, JobName, Namespace, Rank};
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[tokio::test]
    async fn a_slow_session_finds_everything_that_changed_once() {
        let hub = Hub::default();
        let (inbox, mut replaced) = hub.attach_session(NodeId(1));
        let replica = |rank| ReplicaId { job: JobId(1), rank: Rank(rank) };
        for _ in 0..3 {
            hub.publish(&[
                Effect::Order(NodeId(1), replica(0)),
                Effect::Order(NodeId(2), replica(1)),
            ]);
        }
        hub.publish(&[Effect::Clear(NodeId(1), replica(2))]);
        let changes = inbox.take().await;
        assert_eq!(changes.replicas, BTreeSet::from([replica(0), replica(2)]));
        assert_eq!(replaced.try_recv(), Err(TryRecvError::Empty));
        let (other, mut renewed) = hub.attach_session(NodeId(1));
        assert_eq!(replaced.try_recv(), Err(TryRecvError::Closed), "it has to end");
        hub.detach_session(NodeId(1), &inbox);
        assert_eq!(hub.session_count(), 1, "a replaced session does not detach its successor");
        hub.renew_session(NodeId(1));
        assert_eq!(renewed.try_recv(), Err(TryRecvError::Closed), "it has to restart");
        assert!(hub.detach_session(NodeId(1), &other), "and is the node's until it has ended");
        assert_eq!(hub.session_count(), 0);
    }

    #[tokio::test]
    async fn a_watcher_hears_of_jobs_and_their_ends_and_is_gone_when_dropped() {
        let hub = Arc::new(Hub::default());
        let watcher = hub.watch();
        let key = JobKey {
            namespace: Namespace::default_namespace(),
            kind: JobKind("PyTorchJob".into()),
            name: JobName::new("a").unwrap(),
        };
        hub.publish(&[Effect::JobChanged(JobId(1)), Effect::JobChanged(JobId(2))]);
        hub.publish(&[Effect::JobGone(JobId(1), key, Uid("u".into()))]);
        let changes = watcher.take().await;
        assert_eq!(changes.jobs, BTreeSet::from([JobId(2)]));
        assert!(changes.gone.contains_key(&JobId(1)));
        drop(watcher);
        assert_eq!(hub.watcher_count(), 0);
    }
}
