//! What the watches have shown: jobs, their pods by owner, and unhealthy nodes. Every change queues
//! the jobs concerned.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use muster_kinds::Resource;
use muster_model::{MetaField, Millis, ObjectMeta, Timestamp, Uid};
use muster_operator_core::{Claim, Job, NodeFault, Nodes, Pod, TurnPosition, Turns};
use serde_json::Value;

use crate::queue::Queue;
use crate::round::Memo;
use crate::watch::Change;

/// How long a deleted node is remembered. Kubernetes removes its pods within a minute.
const DELETED_NODE_RETENTION: Millis = Millis(600_000);

const MAX_DEPARTED_PODS: usize = 64;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

type PodsByOwner = HashMap<Uid, BTreeMap<Uid, Arc<Pod>>>;

struct CachedJob {
    resource: Resource,
    version: String,
    /// The object as JSON, which takes a tenth of the memory of its parsed form.
    text: Box<str>,
    departed: Vec<Arc<Pod>>,
    memo: Option<Box<Memo>>,
}

/// One job's part of the cache, taken out for a reconciliation.
pub(crate) struct Checkout {
    pub(crate) job: Job,
    pub(crate) departed: Vec<Arc<Pod>>,
    pub(crate) memo: Box<Memo>,
}

#[derive(Default)]
pub(crate) struct Cache {
    pub(crate) nodes: Nodes,
    pub(crate) turns: Turns,
    pub(crate) queue: Queue,
    takes_turns: bool,
    jobs: HashMap<Uid, CachedJob>,
    pods: PodsByOwner,
    /// The lists in progress. That of pods replaces the old one at once, so that the cache always
    /// shows one moment.
    listed_pods: PodsByOwner,
    listed_nodes: HashSet<String>,
    listed_jobs: HashMap<Resource, HashSet<Uid>>,
}

fn uid_of(object: &Value) -> Uid {
    Uid(object.uid().to_owned())
}

/// Whether a version of an object may be later than another. Versions that are no numbers have no
/// order.
fn may_be_later(new: &str, old: &str) -> bool {
    match (new.parse::<u128>(), old.parse::<u128>()) {
        (Ok(new), Ok(old)) => new > old,
        _ => new != old,
    }
}

impl Cache {
    pub(crate) fn new(takes_turns: bool) -> Self {
        Self { takes_turns, ..Self::default() }
    }

    /// Returns `None` if the job is gone.
    pub(crate) fn check_out(&mut self, uid: &Uid) -> Option<Checkout> {
        let cached = self.jobs.get_mut(uid)?;
        Some(Checkout {
            job: Job::read(cached.resource, &serde_json::from_str(&cached.text).ok()?),
            departed: std::mem::take(&mut cached.departed),
            memo: cached.memo.take().unwrap_or_default(),
        })
    }

    pub(crate) fn check_in(&mut self, uid: &Uid, memo: Box<Memo>, departed: Vec<Arc<Pod>>) {
        if let Some(cached) = self.jobs.get_mut(uid) {
            cached.memo = Some(memo);
            cached.departed.extend(departed);
            cached.departed.truncate(MAX_DEPARTED_PODS);
        }
    }

    pub(crate) fn pods_of(&self, job: &Uid) -> Vec<Arc<Pod>> {
        self.pods.get(job).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    pub(crate) fn set_claim(&mut self, job: &Uid, claim: Option<Claim>) {
        for concerned in self.turns.set(job, claim) {
            self.queue.push(&concerned);
        }
    }

    /// Stores the answer to a write, so that the next reconciliation does not have to wait for the
    /// watch.
    pub(crate) fn update_job(&mut self, resource: Resource, object: Value) {
        if self.jobs.contains_key(&uid_of(&object)) {
            self.store_job(resource, object);
        }
    }

    fn store_job(&mut self, resource: Resource, mut object: Value) {
        let uid = uid_of(&object);
        let version = object.resource_version().to_owned();
        if self.jobs.get(&uid).is_some_and(|cached| !may_be_later(&version, &cached.version)) {
            return;
        }
        object.remove_meta(MetaField::ManagedFields);
        object.remove_annotation(LAST_APPLIED);
        let text = object.to_string().into();
        if let Some(cached) = self.jobs.get_mut(&uid) {
            (cached.version, cached.text) = (version, text);
        } else {
            self.jobs.insert(
                uid.clone(),
                CachedJob { resource, version, text, departed: Vec::new(), memo: None },
            );
            // The gang may have the turn from an earlier leader. Its reconciliation will tell.
            if self.takes_turns && self.pods_of(&uid).iter().any(|pod| pod.awaits_node()) {
                self.set_claim(&uid, Some(Claim::Turn(TurnPosition::Placing)));
            }
        }
        self.queue.push(&uid);
    }

    fn remove_job(&mut self, uid: &Uid) {
        self.jobs.remove(uid);
        // Its last turn in the queue takes back its claim and its timer.
        self.queue.push(uid);
    }

    pub(crate) fn apply_job(&mut self, resource: Resource, change: Change) {
        match change {
            Change::ListStarted => drop(self.listed_jobs.remove(&resource)),
            Change::Listed(object) => {
                self.listed_jobs.entry(resource).or_default().insert(uid_of(&object));
                self.store_job(resource, object);
            }
            Change::ListEnded => {
                let listed = self.listed_jobs.remove(&resource).unwrap_or_default();
                let gone = self
                    .jobs
                    .iter()
                    .filter(|(uid, job)| job.resource == resource && !listed.contains(*uid));
                for uid in gone.map(|(uid, _)| uid.clone()).collect::<Vec<_>>() {
                    self.remove_job(&uid);
                }
            }
            Change::Applied(object) => self.store_job(resource, object),
            Change::Deleted(object) => self.remove_job(&uid_of(&object)),
        }
    }

    pub(crate) fn apply_pod(&mut self, change: Change) {
        match change {
            Change::ListStarted => self.listed_pods.clear(),
            Change::Listed(object) => {
                if let Some(pod) = Pod::read(&object) {
                    self.listed_pods
                        .entry(pod.owner.clone())
                        .or_default()
                        .insert(pod.uid.clone(), Arc::new(pod));
                }
            }
            Change::ListEnded => {
                let old = std::mem::replace(&mut self.pods, std::mem::take(&mut self.listed_pods));
                old.keys().chain(self.pods.keys()).for_each(|owner| self.queue.push(owner));
            }
            Change::Applied(object) => match Pod::read(&object) {
                Some(pod) => {
                    let pods = self.pods.entry(pod.owner.clone()).or_default();
                    if pods.get(&pod.uid).is_none_or(|known| **known != pod) {
                        self.queue.push(&pod.owner);
                        pods.insert(pod.uid.clone(), Arc::new(pod));
                    }
                }
                None => self.remove_orphan(&uid_of(&object)),
            },
            Change::Deleted(object) => match Pod::read(&object) {
                Some(pod) => {
                    self.remove_pod(&pod.owner, &pod.uid);
                    if let Some(job) = self.jobs.get_mut(&pod.owner)
                        && pod.has_failed_container()
                        && job.departed.len() < MAX_DEPARTED_PODS
                    {
                        job.departed.push(Arc::new(pod));
                    }
                }
                None => self.remove_orphan(&uid_of(&object)),
            },
        }
    }

    /// Forgets a pod that has lost its owner reference.
    fn remove_orphan(&mut self, uid: &Uid) {
        let owner = self
            .pods
            .iter()
            .find(|(_, pods)| pods.contains_key(uid))
            .map(|(owner, _)| owner.clone());
        if let Some(owner) = owner {
            self.remove_pod(&owner, uid);
        }
    }

    fn remove_pod(&mut self, owner: &Uid, uid: &Uid) {
        if let Some(pods) = self.pods.get_mut(owner) {
            pods.remove(uid);
            if pods.is_empty() {
                self.pods.remove(owner);
            }
        }
        self.queue.push(owner);
    }

    pub(crate) fn apply_node(&mut self, change: Change, now: Timestamp) {
        match change {
            Change::ListStarted => self.listed_nodes.clear(),
            Change::Listed(node) => {
                self.listed_nodes.insert(node.name().to_owned());
                self.set_node(node.name().to_owned(), NodeFault::read(&node));
            }
            Change::ListEnded => {
                let listed = std::mem::take(&mut self.listed_nodes);
                let gone: Vec<String> =
                    self.nodes.keys().filter(|name| !listed.contains(*name)).cloned().collect();
                for name in gone {
                    self.set_node(name, Some(NodeFault::Deleted { at: now }));
                }
            }
            Change::Applied(node) => self.set_node(node.name().to_owned(), NodeFault::read(&node)),
            Change::Deleted(node) => {
                self.nodes.retain(|_, fault| match fault {
                    NodeFault::Deleted { at } => now.since(*at) <= DELETED_NODE_RETENTION,
                    _ => true,
                });
                self.set_node(node.name().to_owned(), Some(NodeFault::Deleted { at: now }));
            }
        }
    }

    fn set_node(&mut self, name: String, fault: Option<NodeFault>) {
        if self.nodes.get(&name) == fault.as_ref() {
            return;
        }
        for (owner, pods) in &self.pods {
            if pods.values().any(|pod| pod.node.as_ref() == Some(&name)) {
                self.queue.push(owner);
            }
        }
        match fault {
            Some(fault) => self.nodes.insert(name, fault),
            None => self.nodes.remove(&name),
        };
    }
}
