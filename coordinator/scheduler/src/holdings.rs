//! What running jobs hold, in the units in which they can give it up.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_model::{Demand, JobId, Millis, Namespace, NodeId, PlacedReplica, Saving, Timestamp};

use crate::job::Job;
use crate::nodes::FOREVER;
use crate::quotas::{QueueId, QuotaClaim};
use crate::users::UserId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HoldingId {
    pub(crate) job: JobId,
    pub(crate) part: Part,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// The replicas of a gang that can only stop together.
    Core,
    /// An index of an array or an optional replica, by its position in `JobView::placed`.
    Replica(u32),
    /// What the current round has given to a job, by the number of the grant.
    Granted(u32),
}

/// How readily a holding is given up, the most readily first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Grip {
    /// It is being released already.
    Leaving,
    /// A replica of an elastic gang above its minimum.
    Surplus,
    Preemptible,
    Firm,
    /// Its placement is changing, so it cannot be a victim now.
    Changing,
}

/// The holdings of a tier are equal before the rules of preemption, except for their times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tier {
    pub(crate) grip: Grip,
    pub(crate) queue: Option<QueueId>,
    pub(crate) priority: i32,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Holding {
    pub(crate) id: HoldingId,
    pub(crate) tier: Tier,
    pub(crate) since: Timestamp,
    /// When the job reaches its time limit.
    pub(crate) end: Timestamp,
    pub(crate) is_service: bool,
    /// The job loses the work since this time. It is `FOREVER` for a job that saves on request.
    pub(crate) saved: Timestamp,
    pub(crate) saves: bool,
    /// How long the job had waited in all when it was placed.
    pub(crate) waited: Millis,
    /// As in [`Job::weight`].
    pub(crate) weight: u64,
}

/// A holding, with the thousandths of GPUs that it has on one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resident {
    pub(crate) holding: Holding,
    pub(crate) gpu_millis: u64,
}

/// The members of a tier, by the time of their placement.
pub(crate) type Members = BTreeSet<(Timestamp, HoldingId)>;

#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// Has an entry for each known node, and for each other node on which something is held.
    pub(crate) by_node: BTreeMap<NodeId, Vec<Resident>>,
    /// By grip and by the root of the queue's tree.
    tiers: BTreeMap<(Grip, Option<QueueId>), BTreeMap<Tier, Members>>,
    by_user: BTreeMap<UserId, BTreeMap<Tier, BTreeSet<HoldingId>>>,
    /// The replicas of each service that are not leaving.
    services: BTreeMap<(Namespace, String), BTreeSet<HoldingId>>,
    known_nodes: BTreeSet<NodeId>,
    len: usize,
    /// Counts the changes of holdings and nodes.
    version: u64,
    /// The version at which the holdings of each tree have last changed.
    tree_versions: BTreeMap<Option<QueueId>, u64>,
}

impl Holdings {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// A number that changes with the holdings of a tree. For `None`, it changes with any holding
    /// or node.
    pub(crate) fn version(&self, root: Option<QueueId>) -> u64 {
        if root.is_none() {
            return self.version;
        }
        self.tree_versions.get(&root).copied().unwrap_or(0)
    }

    fn note_change(&mut self, root: Option<QueueId>) {
        self.version += 1;
        self.tree_versions.insert(root, self.version);
    }

    /// Notes that a node is new or has changed.
    pub(crate) fn add_node(&mut self, node: NodeId) {
        self.note_change(None);
        self.known_nodes.insert(node);
        self.by_node.entry(node).or_default();
    }

    pub(crate) fn remove_node(&mut self, node: NodeId) {
        self.known_nodes.remove(&node);
        self.forget_if_unused(node);
    }

    fn forget_if_unused(&mut self, node: NodeId) {
        if self.by_node.get(&node).is_some_and(Vec::is_empty) && !self.known_nodes.contains(&node) {
            self.by_node.remove(&node);
        }
    }

    pub(crate) fn insert(&mut self, job: &Job, holding: Holding) {
        let tiers = self.tiers.entry((holding.tier.grip, job.root(holding.id.part))).or_default();
        tiers.entry(holding.tier).or_default().insert((holding.since, holding.id));
        self.len += 1;
        self.note_change(job.root(holding.id.part));
        let of_user = self.by_user.entry(job.user).or_default();
        of_user.entry(holding.tier).or_default().insert(holding.id);
        if let Some(service) = service_of(job)
            && holding.tier.grip != Grip::Leaving
        {
            self.services.entry(service).or_default().insert(holding.id);
        }
        for replica in job.replicas(holding.id.part) {
            let residents = self.by_node.entry(replica.slot.node).or_default();
            settle_in(residents, holding, job.shape.gpu_millis(replica.role));
        }
    }

    pub(crate) fn remove(&mut self, job: &Job, holding: Holding) {
        let key = (holding.tier.grip, job.root(holding.id.part));
        let Some(tiers) = self.tiers.get_mut(&key) else { return };
        if let Some(members) = tiers.get_mut(&holding.tier)
            && members.remove(&(holding.since, holding.id))
            && members.is_empty()
        {
            tiers.remove(&holding.tier);
        }
        if tiers.is_empty() {
            self.tiers.remove(&key);
        }
        self.len -= 1;
        self.note_change(key.1);
        if let Some(of_user) = self.by_user.get_mut(&job.user) {
            remove_from(of_user, holding.tier, holding.id);
        }
        if let Some(service) = service_of(job) {
            remove_from(&mut self.services, service, holding.id);
        }
        for replica in job.replicas(holding.id.part) {
            if let Some(residents) = self.by_node.get_mut(&replica.slot.node) {
                residents.retain(|resident| resident.holding.id != holding.id);
            }
            self.forget_if_unused(replica.slot.node);
        }
    }

    /// The tiers with this grip in one tree of queues, or outside all queues.
    pub(crate) fn tiers_in(
        &self,
        grip: Grip,
        root: Option<QueueId>,
    ) -> impl Iterator<Item = (&Tier, &Members)> {
        self.tiers.get(&(grip, root)).into_iter().flatten()
    }

    pub(crate) fn tiers(&self, grip: Grip) -> impl Iterator<Item = (&Tier, &Members)> {
        let trees = self.tiers.range((grip, None)..).take_while(move |((of, _), _)| *of == grip);
        trees.flat_map(|(_, tiers)| tiers)
    }

    /// The tiers with this grip that are not in one tree.
    pub(crate) fn tiers_outside(
        &self,
        grip: Grip,
        root: Option<QueueId>,
    ) -> impl Iterator<Item = (&Tier, &Members)> {
        let trees = self.tiers.range((grip, None)..).take_while(move |((of, _), _)| *of == grip);
        trees.filter(move |((_, of), _)| *of != root).flat_map(|(_, tiers)| tiers)
    }

    /// The tiers with this grip in one queue of a tree.
    pub(crate) fn tiers_of(
        &self,
        grip: Grip,
        root: Option<QueueId>,
        queue: Option<QueueId>,
    ) -> impl Iterator<Item = (&Tier, &Members)> {
        let tier = move |priority| Tier { grip, queue, priority };
        let tiers = self.tiers.get(&(grip, root)).into_iter();
        tiers.flat_map(move |tiers| tiers.range(tier(i32::MIN)..=tier(i32::MAX)))
    }

    /// Whether any holding is preemptible or an optional replica.
    pub(crate) fn has_yielding_tiers(&self) -> bool {
        self.tiers.range((Grip::Surplus, None)..(Grip::Firm, None)).next().is_some()
    }

    pub(crate) fn tiers_of_user(&self, user: UserId) -> impl Iterator<Item = Tier> {
        self.by_user.get(&user).into_iter().flat_map(BTreeMap::keys).copied()
    }

    pub(crate) fn of_user(
        &self,
        user: UserId,
        tier: Tier,
    ) -> impl DoubleEndedIterator<Item = HoldingId> {
        self.by_user.get(&user).and_then(|tiers| tiers.get(&tier)).into_iter().flatten().copied()
    }

    /// The replicas of a job's service that are not leaving, the oldest first.
    pub(crate) fn replicas_of_service(&self, job: &Job) -> impl Iterator<Item = HoldingId> {
        let replicas = service_of(job).and_then(|service| self.services.get(&service));
        replicas.into_iter().flatten().copied()
    }
}

fn service_of(job: &Job) -> Option<(Namespace, String)> {
    let (namespace, set) = job.view.service_set()?;
    Some((namespace.clone(), set.to_owned()))
}

fn remove_from<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<HoldingId>>, key: K, id: HoldingId) {
    if sets.get_mut(&key).is_some_and(|set| set.remove(&id) && set.is_empty()) {
        sets.remove(&key);
    }
}

/// Adds one replica of a holding to a node. The replicas of one holding must be added in a row.
pub(crate) fn settle_in(residents: &mut Vec<Resident>, holding: Holding, gpu_millis: u64) {
    match residents.last_mut() {
        Some(last) if last.holding.id == holding.id => {
            last.gpu_millis = last.gpu_millis.saturating_add(gpu_millis);
        }
        _ => residents.push(Resident { holding, gpu_millis }),
    }
}

impl Grip {
    pub(crate) const ALL: [Self; 5] =
        [Self::Leaving, Self::Surplus, Self::Preemptible, Self::Firm, Self::Changing];
}

impl Job {
    fn root(&self, part: Part) -> Option<QueueId> {
        self.held_by(part)?.assignment.root
    }

    /// The claim that includes a part. It also covers the other replicas of the same admission.
    pub(crate) fn held_by(&self, part: Part) -> Option<&QuotaClaim> {
        self.held.get(self.claim_of_replica.get(self.span(part).start).copied().unwrap_or(0))
    }

    fn span(&self, part: Part) -> Range<usize> {
        match part {
            Part::Core => 0..self.core_size,
            Part::Replica(index) => index as usize..index as usize + 1,
            Part::Granted(_) => 0..0,
        }
    }

    pub(crate) fn replicas(&self, part: Part) -> &[PlacedReplica] {
        &self.view.placed[self.span(part)]
    }

    pub(crate) fn holdings(&self) -> impl Iterator<Item = Holding> {
        let singles =
            (self.core_size..self.view.placed.len()).map(|index| Part::Replica(index as u32));
        [Part::Core].into_iter().chain(singles).filter_map(|part| self.holding(part))
    }

    pub(crate) fn holding(&self, part: Part) -> Option<Holding> {
        let view = &self.view;
        let replicas = self.replicas(part);
        let first = replicas.first()?;
        let assignment = &self.held_by(part)?.assignment;

        let grip = if matches!(view.demand, Demand::Repair { .. }) {
            Grip::Changing
        } else if view.is_releasing || first.is_releasing {
            Grip::Leaving
        } else if part != Part::Core && !self.is_array {
            Grip::Surplus
        } else if view.settings.policy.preemptible {
            Grip::Preemptible
        } else {
            Grip::Firm
        };

        let since = first.since;
        Some(Holding {
            id: HoldingId { job: view.id, part },
            tier: Tier { grip, queue: assignment.queue, priority: assignment.priority },
            since,
            end: self.end(assignment, since),
            is_service: view.service_set().is_some(),
            saved: match view.saving {
                Saving::Unknown => since,
                Saving::Since(saved) => saved.max(since),
                Saving::OnRequest => FOREVER,
            },
            saves: view.saving != Saving::Unknown,
            waited: since.since(view.submitted.plus(view.earlier_run_time)),
            weight: self.weight(replicas.iter().map(|replica| replica.role)),
        })
    }
}
