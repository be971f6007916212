//! Chooses the nodes of a restarting gang. The gang keeps its healthy nodes, so that it does not
//! lose them to queued jobs. Bad nodes are replaced, preferably by hot spares. An elastic gang also
//! shrinks or grows to fit the available room.

use std::collections::BTreeMap;

use muster_model::annotations::SPARE;
use muster_model::{JobId, NodeId, Resources, RoleIndex, RoleSpec, Taint};

use super::placement;
use crate::draft::Draft;
use crate::record::{Job, Node, Replica, Survivor};
use crate::{contents, training};

/// Limit for the waiting jobs that are checked before a gang grows. Each check is a pass over all
/// nodes.
const MAX_WAITING_JOBS_CHECKED: usize = 16;

/// Returns the node of each rank of the next generation, or `None` if the gang must be rescheduled.
pub(super) fn next_nodes(draft: &Draft<'_>, job: JobId) -> Option<Vec<NodeId>> {
    let spec = &draft.expect_job(job).gang;
    let mut places: Vec<Vec<Option<NodeId>>> = vec![Vec::new(); spec.roles.len()];
    let mut leaving = Vec::new();
    for id in draft.replica_ids(job) {
        let replica = draft.replica(id)?;
        let is_paused = replica.survivor == Survivor::Paused;
        let stays = placement::may_stay(draft, id)
            && (is_paused || !is_overcommitted(draft, replica.node, spec.role(replica.role)));
        if !stays {
            if is_paused {
                return None;
            }
            leaving.push(replica);
        }
        places[replica.role.0].push(stays.then_some(replica.node));
    }
    if leaving.is_empty() && spec.size() == *spec.sizes().end() {
        return Some(places.into_iter().flatten().flatten().collect());
    }
    let mut allocator = Allocator::new(draft, job, &leaving);
    // If no node is kept, use only spares; otherwise the scheduler finds a better placement.
    let only_spares = spec.elastic.is_none() && leaving.len() == spec.size() as usize;
    let mut nodes = Vec::new();
    for (index, mut places) in places.into_iter().enumerate() {
        let (role, elastic) = (&spec.roles[index], spec.elastic_of(RoleIndex(index)));
        let minimum = elastic.map_or(role.replicas, |range| range.min) as usize;
        let mut desired = elastic.map_or(role.replicas, |range| range.desired) as usize;
        let max_shrinkage = training::max_shrinkage(draft, job) as usize;
        desired = desired.max(places.iter().flatten().count().saturating_sub(max_shrinkage));
        // Surviving replicas cannot change their world size.
        if desired > places.len()
            && draft.expect_gang(job).paused == 0
            && older_waiting(draft, job).is_none()
        {
            places.resize(desired, None);
        }
        let mut candidates = allocator.candidates(role, &places);
        let mut count = places.iter().flatten().count();
        for (index, place) in places.iter_mut().enumerate().filter(|(_, node)| node.is_none()) {
            if count >= desired {
                break;
            }
            let replaces = index < role.replicas as usize;
            let may_share = !role.pod.options().spread() || count < minimum;
            candidates.retain(|candidate| {
                (may_share || candidate.replicas == 0)
                    && if candidate.is_spare { replaces } else { !only_spares }
            });
            *place = allocator.reserve(role, &mut candidates);
            count += usize::from(place.is_some());
        }
        if count < minimum {
            return None;
        }
        nodes.extend(places.into_iter().flatten().take(desired));
    }
    Some(nodes)
}

/// Whether a node has more reserved than its capacity of a resource that the role needs, as after
/// the loss of a GPU.
fn is_overcommitted(draft: &Draft<'_>, id: NodeId, role: &RoleSpec) -> bool {
    let (reserved, request) = (draft.base.reserved(id), role.pod.request());
    let capacity = |name| draft.node(id).map_or(0, |node| node.capacity.get(name));
    request.iter().any(|(name, _)| capacity(name) < reserved.get(name))
}

/// Returns an older waiting job that has priority over this gang's growth: it competes for the same
/// nodes and would fit into the empty cluster.
pub(super) fn older_waiting<'a>(draft: &Draft<'a>, job: JobId) -> Option<&'a Job> {
    let base = draft.base;
    let places = |role: &RoleSpec| {
        let (rules, request) = (role.pod.node_rules(), role.pod.request());
        let count = move |node: &Node| {
            let counts = request.iter().map(|(name, amount)| node.capacity.get(name) / amount);
            node.obstacle(&rules).map_or(counts.min().unwrap_or(u32::MAX.into()), |_| 0)
        };
        base.tables().nodes.iter().map(move |(_, node)| count(node))
    };
    let own = draft.expect_job(job).gang.roles.last()?;
    let older = base
        .indexes()
        .waiting
        .range(..job)
        .take(MAX_WAITING_JOBS_CHECKED)
        .filter_map(|id| base.job(*id));
    older.filter(|older| contents::contents(older, |key| draft.object(key)).is_ok()).find(|older| {
        let gang = older.gang.resized(*older.gang.sizes().start());
        let fits =
            |role: &RoleSpec| places(role).sum::<u64>() >= role.replicas.min(gang.places(0)).into();
        let competes = |role: &RoleSpec| {
            places(role).zip(places(own)).any(|(theirs, ours)| theirs.min(ours) > 0)
        };
        gang.roles.iter().all(fits) && gang.roles.iter().any(competes)
    })
}

/// Tracks the reservations on the nodes while replicas are assigned.
struct Allocator<'d, 'a> {
    draft: &'d Draft<'a>,
    ledger: imbl::OrdMap<NodeId, Resources>,
}

/// A node that a role may use.
struct Candidate {
    id: NodeId,
    free: Resources,
    is_spare: bool,
    /// Whether the node has a `PreferNoSchedule` taint, or devices that the role does not need.
    is_last_resort: bool,
    /// The number of the role's replicas on the node.
    replicas: i64,
}

impl<'d, 'a> Allocator<'d, 'a> {
    fn new(draft: &'d Draft<'a>, job: JobId, leaving: &[&Replica]) -> Self {
        let mut ledger = draft.ledger();
        for replica in leaving {
            let sum = ledger.entry(replica.node).or_default();
            *sum = sum.saturating_sub(&draft.expect_job(job).gang.role(replica.role).pod.request());
        }
        Self { draft, ledger }
    }

    fn candidates(&self, role: &RoleSpec, places: &[Option<NodeId>]) -> Vec<Candidate> {
        let (rules, request) = (placement::rules_with_spares(role), role.pod.request());
        let has_devices =
            |resources: &Resources| resources.iter().any(|(name, _)| name.is_extended());
        let mut replicas = BTreeMap::new();
        places.iter().flatten().for_each(|id| *replicas.entry(*id).or_insert(0) += 1);
        let candidate = |id: NodeId| {
            let node = self.draft.node(id).filter(|node| node.obstacle(&rules).is_none())?;
            let taints: Vec<Taint> =
                node.taints.iter().map(|node_taint| node_taint.taint.clone()).collect();
            let is_spare = taints.iter().any(|taint| taint.key == SPARE);
            let wastes_devices = has_devices(&node.capacity) && !has_devices(&request);
            (!(is_spare && wastes_devices)).then(|| Candidate {
                id,
                free: node
                    .capacity
                    .saturating_sub(self.ledger.get(&id).unwrap_or(&Resources::new())),
                is_spare,
                is_last_resort: wastes_devices || rules.avoids(&taints),
                replicas: replicas.get(&id).copied().unwrap_or(0),
            })
        };
        self.draft.base.tables().nodes.iter().filter_map(|(id, _)| candidate(*id)).collect()
    }

    /// Reserves the best candidate for one replica.
    fn reserve(&mut self, role: &RoleSpec, candidates: &mut Vec<Candidate>) -> Option<NodeId> {
        let (request, is_spread) = (role.pod.request(), role.pod.options().spread());
        candidates.retain(|candidate| candidate.free.covers(&request));
        let best = candidates.iter_mut().min_by_key(|candidate| {
            let crowd = if is_spread { candidate.replicas } else { 0 };
            (crowd, candidate.is_last_resort, !candidate.is_spare, -candidate.replicas)
        })?;
        best.free = best.free.saturating_sub(&request);
        best.replicas += 1;
        self.ledger.entry(best.id).or_default().add(&request);
        Some(best.id)
    }
}
