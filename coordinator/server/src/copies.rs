//! Keeps copies of the versions of models and data sets on the nodes.
//!
//! In each round, the leader finds out which nodes hold which [`Tree`], plans which of them keep
//! it, sends the orders, and records the outcome in the statuses. A [`Policy`] says how many copies
//! are wanted and how the nodes are asked. A new leader needs nothing but the state.

mod plan;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use muster_controllers::model_versions::Model;
use muster_driver::{Driver, DriverError};
use muster_kinds::ResourceStatus;
use muster_kinds::models::{Catalog, CopyState, NodeCopy};
use muster_model::{NodeId, ObjectKey, Uid};
use muster_state::{Body, Node, PutStatus, State};
use tokio::time::{Instant, MissedTickBehavior};

pub(crate) use self::plan::{Holder, Wanted};

/// How often the leader looks for changed versions and nodes, and the pause after such a change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pauses between rounds double up to this while a copy is under way.
const MAX_BUSY_PAUSE: Duration = Duration::from_secs(2);

/// The files of a version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tree {
    /// The model or data set.
    pub(crate) owner: ObjectKey,
    pub(crate) digest: String,
}

/// What one node has of a tree.
#[derive(Debug, Clone, Default)]
pub(crate) struct Held {
    pub(crate) is_complete: bool,
    /// Whether the node protects it from eviction, and fetches what is missing.
    pub(crate) is_kept: bool,
    /// Why the node could not fetch it.
    pub(crate) error: String,
}

impl Held {
    /// Returns `None` for a copy that is only in the node's cache.
    pub(crate) fn describe(&self, node: &Node) -> Option<NodeCopy> {
        let state = match (self.is_kept, self.is_complete) {
            (true, true) => CopyState::Complete,
            (true, false) => CopyState::Copying,
            (false, _) if self.error.is_empty() => return None,
            (false, _) => CopyState::Failed,
        };
        Some(NodeCopy { node: node.name.to_string(), state, message: self.error.clone() })
    }
}

/// The state that one round works on.
pub(crate) struct Round<'s> {
    pub(crate) state: &'s State,
    /// The models or data sets, except any that only a newer version can read.
    pub(crate) owners: Vec<Model>,
    /// The trees of their versions, with their sizes in bytes.
    pub(crate) trees: BTreeMap<Tree, u64>,
}

impl Round<'_> {
    /// Returns the stored status of a model or a data set.
    pub(crate) fn status<S: ResourceStatus>(&self, owner: &ObjectKey) -> S {
        let stored = self.state.tables().objects.get(owner).and_then(|it| it.status.as_deref());
        // The nodes' answers rebuild a status that cannot be read.
        S::read(owner, stored).unwrap_or_default()
    }
}

/// Returns the tree of each version, with its size in bytes.
pub(crate) fn trees_of(owner: &Model) -> impl Iterator<Item = (Tree, u64)> {
    let versions = owner.spec.versions.iter();
    versions.map(|it| (Tree { owner: owner.key.clone(), digest: it.digest.clone() }, it.bytes))
}

/// Whether a node should get further copies. A cordoned one may be about to leave.
pub(crate) fn takes_copies(node: &Node) -> bool {
    node.phase.is_ready() && node.cordoned.is_none()
}

/// What distinguishes one kind of tree from the others.
pub(crate) trait Policy {
    const CATALOG: Catalog;
    const WANTED: Wanted;
    /// The pauses between rounds double up to this while no copy is under way.
    const MAX_PAUSE: Duration;

    /// Whether a node can be asked to hold such trees.
    fn can_hold(node: &Node) -> bool;

    /// Whether something outside the state has changed that calls for a round.
    async fn has_news(&mut self) -> bool {
        false
    }

    /// Returns the nodes with what they hold.
    async fn survey(&mut self, round: &Round<'_>) -> Vec<Holder>;

    /// Sends the holders their orders, and updates them with their answers.
    async fn order(&mut self, round: &Round<'_>, holders: &mut [Holder]);

    /// Returns the new status of a model or a data set.
    fn status(&self, round: &Round<'_>, owner: &Model, holders: &[Holder]) -> serde_json::Value;
}

/// What the plan depends on.
#[derive(Default, PartialEq)]
struct Inputs {
    generations: Vec<(Uid, u64)>,
    nodes: Vec<(NodeId, bool)>,
    term: u64,
}

impl Inputs {
    fn of<P: Policy>(state: &State, term: u64) -> Self {
        let owners = state.objects_of(P::CATALOG.resource());
        let generations: Vec<_> = owners.map(|(_, it)| (it.uid.clone(), it.generation)).collect();
        if generations.is_empty() {
            return Self::default();
        }
        let nodes = state.tables().nodes.iter().filter(|(_, node)| P::can_hold(node));
        let nodes = nodes.map(|(id, node)| (*id, takes_copies(node))).collect();
        Self { generations, nodes, term }
    }
}

/// The outcome of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Busy,
    /// A copy has failed, and no other is under way.
    Stalled,
    Settled,
}

impl Progress {
    fn of(holders: &[Holder]) -> Self {
        let copies = || holders.iter().flat_map(|holder| holder.copies.values());
        if copies().any(|copy| copy.is_kept && !copy.is_complete) {
            Self::Busy
        } else if copies().any(|copy| !copy.error.is_empty()) {
            Self::Stalled
        } else {
            Self::Settled
        }
    }
}

/// Keeps the copies that a policy wants while this member leads, until the driver stops.
pub(crate) async fn keep<P: Policy>(
    driver: Driver,
    mut policy: P,
) -> Result<Infallible, DriverError> {
    let mut inputs = Inputs::default();
    let mut progress = Progress::Settled;
    let mut pause = P::MAX_PAUSE;
    let mut last_round = Instant::now();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let now = ticks.tick().await;
        driver.leads().await?;
        let term = driver.role().term;
        let current = driver.read_applied(|state| Inputs::of::<P>(state, term));
        let has_changed = current != inputs || policy.has_news().await;
        if !has_changed && now < last_round + pause {
            continue;
        }

        let outcome = run_round(&driver, &mut policy).await;
        pause = match outcome {
            _ if has_changed => POLL_INTERVAL,
            Progress::Stalled if progress == Progress::Settled => MAX_BUSY_PAUSE,
            Progress::Busy => MAX_BUSY_PAUSE.min(pause * 2),
            Progress::Stalled | Progress::Settled => P::MAX_PAUSE.min(pause * 2),
        };
        inputs = current;
        progress = outcome;
        last_round = now;
    }
}

async fn run_round<P: Policy>(driver: &Driver, policy: &mut P) -> Progress {
    // A leader with an outdated state would take later versions for removed ones.
    let Ok(state) = driver.snapshot().await else { return Progress::Busy };
    let stored = state.objects_of(P::CATALOG.resource());
    let owners: Vec<Model> = stored.filter_map(|(key, it)| Model::parse(key, it).ok()).collect();
    let trees = owners.iter().flat_map(trees_of).collect();
    let round = Round { state: &state, owners, trees };

    let mut holders = policy.survey(&round).await;
    for (tree, bytes) in &round.trees {
        P::WANTED.assign(&mut holders, tree, *bytes);
    }
    policy.order(&round, &mut holders).await;

    let mut progress = Progress::of(&holders);
    let objects = &state.tables().objects;
    for owner in &round.owners {
        let status = policy.status(&round, owner, &holders).to_string();
        if let Some(based_on) = objects.version(&owner.key)
            && objects.get(&owner.key).is_some_and(|it| it.status.as_ref() != Some(&status))
        {
            let put = PutStatus { key: owner.key.clone(), based_on, status };
            if driver.submit(None, Body::PutStatus(put)).await.is_err() {
                progress = Progress::Busy;
            }
        }
    }
    progress
}
