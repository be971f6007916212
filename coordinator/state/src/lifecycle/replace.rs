//! The nodes of a gang that starts again. It keeps those that are fine, so that it does not lose them to the queue. Bad ones
//! are replaced, hot spares first; an elastic gang also drops replicas that find no place, and adds those that do.

use std::collections::BTreeMap;

use muster_model::annotations::SPARE;
use muster_model::{JobId, NodeId, Resources, RoleIndex, RoleSpec, Taint};

use super::placement;
use crate::draft::Draft;
use crate::record::{Job, Node, Replica, Survivor};
use crate::{contents, training};

/// How many waiting jobs are looked at before a gang grows. Each costs a pass over all nodes.
const LOOKED_AT: usize = 16;

/// The node of each rank of the next generation. `None`: the gang has to be placed anew.
pub(super) fn next_nodes(draft: &Draft<'_>, job: JobId) -> Option<Vec<NodeId>> {
    let spec = &draft.the_job(job).gang;
    let mut places: Vec<Vec<Option<NodeId>>> = vec![Vec::new(); spec.roles.len()];
    let mut leaving = Vec::new();
    for id in draft.replica_ids(job) {
        let replica = draft.replica(id)?;
        let is_paused = replica.survivor == Survivor::Paused;
        let stays = placement::may_stay(draft, id)
            && (is_paused || !is_short(draft, replica.node, spec.role(replica.role)));
        if !stays {
            leaving.push(Some(replica).filter(|_| !is_paused)?);
        }
        places[replica.role.0].push(stays.then_some(replica.node));
    }
    if leaving.is_empty() && spec.size() == *spec.sizes().end() {
        return Some(places.into_iter().flatten().flatten().collect());
    }
    let mut room = Room::new(draft, job, &leaving);
    // With nothing to keep, the scheduler finds the better place.
    let only_spares = spec.elastic.is_none() && leaving.len() == spec.size() as usize;
    let mut nodes = Vec::new();
    for (index, mut places) in places.into_iter().enumerate() {
        let (role, elastic) = (&spec.roles[index], spec.elastic_of(RoleIndex(index)));
        let least = elastic.map_or(role.replicas, |one| one.least) as usize;
        let mut wanted = elastic.map_or(role.replicas, |one| one.wanted) as usize;
        if !training::may_shrink(draft, job) {
            wanted = wanted.max(places.iter().flatten().count());
        }
        // Survivors keep their world size.
        if wanted > places.len()
            && draft.the_gang(job).paused == 0
            && older_waiting(draft, job).is_none()
        {
            places.resize(wanted, None);
        }
        let mut candidates = room.candidates(role, &places);
        let mut count = places.iter().flatten().count();
        for (index, place) in places.iter_mut().enumerate().filter(|(_, one)| one.is_none()) {
            if count >= wanted {
                break;
            }
            let replaces = index < role.replicas as usize;
            let may_share = !role.pod.options().spread() || count < least;
            candidates.retain(|one| {
                (may_share || one.replicas == 0)
                    && if one.is_spare { replaces } else { !only_spares }
            });
            *place = room.take(role, &mut candidates);
            count += usize::from(place.is_some());
        }
        if count < least {
            return None;
        }
        nodes.extend(places.into_iter().flatten().take(wanted));
    }
    Some(nodes)
}

/// Whether a node has less than it has given out of something that a role needs, as after the loss of a GPU.
fn is_short(draft: &Draft<'_>, id: NodeId, role: &RoleSpec) -> bool {
    let (reserved, request) = (draft.base.reserved(id), role.pod.request());
    let has = |name| draft.node(id).map_or(0, |node| node.capacity.get(name));
    request.iter().any(|(name, _)| has(name) < reserved.get(name))
}

/// An older job that gets room first: one that waits for nodes that this gang could take, and would fit if nothing ran.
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
    let own = draft.the_job(job).gang.roles.last()?;
    let older = base.indexes().waiting.range(..job).take(LOOKED_AT).filter_map(|id| base.job(*id));
    older.filter(|older| contents::contents(older, |key| draft.object(key)).is_ok()).find(|older| {
        let gang = older.gang.resized(*older.gang.sizes().start());
        let fits =
            |role: &RoleSpec| places(role).sum::<u64>() >= role.replicas.min(gang.places(0)).into();
        let competes =
            |role: &RoleSpec| places(role).zip(places(own)).any(|(its, ours)| its.min(ours) > 0);
        gang.roles.iter().all(fits) && gang.roles.iter().any(competes)
    })
}

/// What is reserved on the nodes while places are chosen.
struct Room<'d, 'a> {
    draft: &'d Draft<'a>,
    ledger: imbl::OrdMap<NodeId, Resources>,
}

/// A node that a role may use.
struct Candidate {
    id: NodeId,
    free: Resources,
    is_spare: bool,
    /// It has a `PreferNoSchedule` taint, or devices of which the role needs none.
    is_last_resort: bool,
    /// How many replicas of the role it has.
    replicas: i64,
}

impl<'d, 'a> Room<'d, 'a> {
    fn new(draft: &'d Draft<'a>, job: JobId, leaving: &[&Replica]) -> Self {
        let mut ledger = draft.ledger();
        for replica in leaving {
            let sum = ledger.entry(replica.node).or_default();
            *sum = sum.saturating_sub(&draft.the_job(job).gang.role(replica.role).pod.request());
        }
        Self { draft, ledger }
    }

    fn candidates(&self, role: &RoleSpec, places: &[Option<NodeId>]) -> Vec<Candidate> {
        let (rules, request) = (placement::rules_with_spares(role), role.pod.request());
        let has_devices = |all: &Resources| all.iter().any(|(name, _)| name.is_extended());
        let mut replicas = BTreeMap::new();
        places.iter().flatten().for_each(|id| *replicas.entry(*id).or_insert(0) += 1);
        let candidate = |id: NodeId| {
            let node = self.draft.node(id).filter(|node| node.obstacle(&rules).is_none())?;
            let taints: Vec<Taint> = node.taints.iter().map(|mark| mark.taint.clone()).collect();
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

    /// Reserves the best place for one replica.
    fn take(&mut self, role: &RoleSpec, candidates: &mut Vec<Candidate>) -> Option<NodeId> {
        let (request, is_spread) = (role.pod.request(), role.pod.options().spread());
        candidates.retain(|one| one.free.covers(&request));
        let best = candidates.iter_mut().min_by_key(|one| {
            let crowd = if is_spread { one.replicas } else { 0 };
            (crowd, one.is_last_resort, !one.is_spare, -one.replicas)
        })?;
        best.free = best.free.saturating_sub(&request);
        best.replicas += 1;
        self.ledger.entry(best.id).or_default().add(&request);
        Some(best.id)
    }
}
