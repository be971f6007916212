//! Places work where its claims are.
//!
//! The first replica that mounts a claim must see its files, and so must every index of an array.
//! The other replicas of a gang join it if they fit on the nodes that have the claim. Otherwise
//! they run anywhere, and each further node has a separate directory.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::data::{ClaimCopy, ClaimProblem, ClaimWait};
use muster_model::downloads::ClaimSource;
use muster_model::{
    Demand, GangSpec, JobId, JobView, NameRule, Namespace, NodeId, NodeTerm, PodSpec, Reason,
    RoleIndex, RoleName, RoleView, Severity, Slot, TopologyRequest, Wait,
};

use super::claims::{Claim, Sites, selects};
use super::steps::{follows_step, is_written_earlier, lacks_inputs, nodes_for_training};
use super::{DataKey, DataPhase, DataRecord, DataRole, Place};
use crate::draft::Draft;
use crate::record::{Job, Replica};
use crate::state::State;
use crate::training::LocalCheckpoints;

/// The nodes that replicas are limited to, and one of the claims that cause this.
#[derive(Debug, Clone)]
struct Pin<'j> {
    claim: &'j str,
    nodes: BTreeSet<NodeId>,
}

/// The limits of one role.
#[derive(Debug, Default)]
struct RolePins<'j> {
    first: Option<Pin<'j>>,
    others: Option<Pin<'j>>,
}

/// Returns the roles that mount each claim of a gang.
fn roles_by_claim(spec: &GangSpec) -> BTreeMap<&str, Vec<RoleIndex>> {
    let mut roles: BTreeMap<&str, Vec<RoleIndex>> = BTreeMap::new();
    for (index, role) in spec.roles.iter().enumerate().filter(|(_, role)| role.replicas > 0) {
        for claim in role.pod.claims().into_keys() {
            roles.entry(claim).or_default().push(RoleIndex(index));
        }
    }
    roles
}

/// Returns the limits of each role of a job, or the reason why it cannot be placed now.
fn pins<'j>(
    draft: &Draft<'_>,
    sites: &Sites,
    job: &'j Job,
) -> Result<Vec<RolePins<'j>>, Box<ClaimWait>> {
    let state = draft.base;
    let spec = &job.gang;
    // Such a gang follows its checkpoints, which are copied between its nodes.
    let follows_checkpoints = spec.size() > 1 && LocalCheckpoints::of(draft, job.id).is_some();

    let mut pins: Vec<RolePins<'j>> = spec.roles.iter().map(|_| RolePins::default()).collect();
    for (name, roles) in roles_by_claim(spec) {
        let claim = Claim::new(state, sites, job.key.namespace.as_str(), name);
        claim.check_settled()?;
        if follows_checkpoints || state.is_per_node(job.key.namespace.as_str(), name) {
            continue;
        }
        if lacks_inputs(job, draft.expect_gang(job.id), name, &claim) {
            return Err(claim.wait("", ClaimProblem::InputsLost));
        }

        let first_role = spec.role(roles[0]);
        let main_nodes = claim.main_nodes(first_role);
        if follows_step(job, draft.expect_gang(job.id), name) {
            // The training may go anywhere. Another step spares the copy if it fits beside it.
            let is_free = match &main_nodes {
                Ok(Some(nodes)) => {
                    spec.step() == spec.main_step() || !fits(state, spec, &roles, nodes)
                }
                Ok(None) => true,
                Err(wait) => {
                    matches!(wait.problem, ClaimProblem::Excluded | ClaimProblem::Cordoned)
                }
            };
            if is_free {
                continue;
            }
        }
        let nodes = main_nodes?.or_else(|| nodes_for_training(state, spec, first_role, name));
        let Some(nodes) = nodes else { continue };
        if nodes.len() == state.tables().nodes.len() {
            continue;
        }

        let first = &mut pins[roles[0].0].first;
        if let Some(earlier) = first.as_ref().filter(|pin| pin.nodes.is_disjoint(&nodes)) {
            let node = names(state, &earlier.nodes);
            let problem = ClaimProblem::Apart { claim: earlier.claim.to_owned(), node };
            return Err(claim.wait(&names(state, &nodes), problem));
        }
        narrow(first, name, &nodes);

        let holders = claim.open_holders();
        let together = [&nodes, &holders].into_iter().find(|ids| fits(state, spec, &roles, ids));
        if let Some(nodes) = together {
            for role in roles {
                narrow(&mut pins[role.0].others, name, nodes);
            }
        }
    }

    for role in &mut pins {
        role.others.take_if(|pin| pin.nodes.is_empty());
    }
    Ok(pins)
}

fn narrow<'j>(pin: &mut Option<Pin<'j>>, claim: &'j str, nodes: &BTreeSet<NodeId>) {
    match pin {
        Some(pin) => pin.nodes.retain(|node| nodes.contains(node)),
        None => *pin = Some(Pin { claim, nodes: nodes.clone() }),
    }
}

/// Whether all replicas of `roles` would fit on `nodes` if nothing else ran there.
fn fits(state: &State, spec: &GangSpec, roles: &[RoleIndex], nodes: &BTreeSet<NodeId>) -> bool {
    let nodes = nodes.iter().filter_map(|id| state.node(*id));
    let mut rooms: Vec<_> = nodes.map(|node| (node, node.capacity.clone())).collect();
    let mut spread_replicas = 0;
    for index in roles {
        let role = spec.role(*index);
        let request = role.pod.request();
        let rules = role.pod.node_rules();
        let mut missing = role.replicas.min(spec.places(0));
        if spec.elastic.is_some() && index.0 + 1 == spec.roles.len() {
            missing += spec.sizes().end().saturating_sub(spec.size());
        }
        if role.pod.options().spread() {
            spread_replicas += missing as usize;
        }

        for (_, room) in rooms.iter_mut().filter(|(node, _)| selects(&rules, node)) {
            while missing > 0 && room.checked_sub(&request) {
                missing -= 1;
            }
        }
        // Fractions of GPUs are not part of the request, so their fit is unknown.
        if missing > 0 || role.gpu_share() > 0 {
            return false;
        }
    }
    spread_replicas <= rooms.len()
}

/// Whether no step of a job can write to a claim.
fn only_reads(spec: &GangSpec, claim: &str) -> bool {
    spec.all_roles().all(|role| !role.pod.may_write_claim(claim))
}

/// Lists a few nodes by name.
fn names(state: &State, nodes: &BTreeSet<NodeId>) -> String {
    let named = nodes.iter().filter_map(|id| state.node(*id)).take(3);
    let names: Vec<&str> = named.map(|node| node.name.as_str()).collect();
    let more = if nodes.len() > names.len() { ", ..." } else { "" };
    names.join(", ") + more
}

/// Limits the roles in the view of a job to the nodes of their claims, or blocks the job.
pub(crate) fn apply_to_view(
    draft: &Draft<'_>,
    sites: &mut Option<Sites>,
    job: &Job,
    view: &mut JobView,
) {
    let state = draft.base;
    let needs_slots =
        matches!(view.demand, Demand::Gang | Demand::Replicas(_) | Demand::Repair { .. });
    if !needs_slots || !state.places_claims(job) {
        return;
    }
    let sites = sites.get_or_insert_with(|| Sites::of(state));

    match (view.demand.clone(), pins(draft, sites, job)) {
        (Demand::Repair { .. }, Ok(pins)) if keeps_first_replicas(&job.gang, &pins, view) => {
            for (role, pins) in view.roles.iter_mut().zip(&pins) {
                *role = limited(state, role, pins.others.as_ref());
            }
        }
        (Demand::Repair { .. }, _) => {
            // No repair is possible, so the scheduler sends the gang back to the queue.
            view.placed.clear();
            for role in &mut view.roles {
                role.rules.affinity = Some(Vec::new());
            }
        }
        (_, Err(wait)) => view.demand = Demand::Blocked(Wait::Claim(wait)),
        (Demand::Replicas(count), Ok(pins)) => {
            view.roles[0] = limited(state, &view.roles[0], pins[0].first.as_ref());
            // The first index decides where a new claim is, and the others follow it.
            let namespace = job.key.namespace.as_str();
            let is_new = |name| Claim::new(state, sites, namespace, name).copies().next().is_none();
            if roles_by_claim(&job.gang).into_keys().any(is_new) {
                view.demand = Demand::Replicas(count.min(1));
            }
        }
        // The roles of a gang that returns to its checkpoints are already split.
        (_, Ok(pins)) if pins.len() != view.roles.len() => {}
        (_, Ok(pins)) => view.roles = split_roles(state, view, &pins),
    }
}

/// Whether each replica that must see the files of a claim keeps a slot on which it does.
fn keeps_first_replicas(spec: &GangSpec, pins: &[RolePins<'_>], view: &JobView) -> bool {
    spec.ranks().filter(|(_, _, index)| *index == 0).all(|(rank, role, _)| {
        let Some(pin) = &pins[role.0].first else { return true };
        view.placed.iter().any(|kept| kept.rank == rank && pin.nodes.contains(&kept.slot.node))
    })
}

/// Gives the first replica of a role a role of its own, if it has other limits than the rest.
fn split_roles(state: &State, view: &JobView, pins: &[RolePins<'_>]) -> Vec<RoleView> {
    let mut parts = Vec::new();
    for (index, (role, pins)) in view.roles.iter().zip(pins).enumerate() {
        let mut others = limited(state, role, pins.others.as_ref());
        let other_nodes = pins.others.as_ref().map(|pin| &pin.nodes);
        let Some(first) = pins.first.as_ref().filter(|pin| Some(&pin.nodes) != other_nodes) else {
            parts.push(others);
            continue;
        };

        let mut first_role = RoleView { replicas: 1, ..limited(state, role, Some(first)) };
        // The scheduler would choose a domain for each part.
        if let Some(TopologyRequest::Required(label)) = &role.topology
            && let Some(domain) = first.nodes.iter().find_map(|id| state.node(*id)?.label(label))
        {
            first_role.rules.selector.insert(label.clone(), domain.clone());
            others.rules.selector.insert(label.clone(), domain.clone());
        }
        if role.replicas > 0 {
            parts.push(first_role);
            others.replicas -= 1;
        }
        if others.replicas > 0 || view.optional > 0 && index + 1 == view.roles.len() {
            parts.push(others);
        }
    }
    parts
}

/// Returns a role that may use only the nodes of `pin`.
fn limited(state: &State, role: &RoleView, pin: Option<&Pin<'_>>) -> RoleView {
    let mut role = role.clone();
    let all = &state.tables().nodes;
    let Some(pin) = pin.filter(|pin| pin.nodes.len() < all.len()) else { return role };

    // The scheduler compares each node with each name, so the shorter list is given.
    let own_terms = role.rules.affinity.take().unwrap_or_else(|| vec![NodeTerm::default()]);
    let mut terms = Vec::new();
    for mut term in own_terms {
        if pin.nodes.len() * 2 > all.len() {
            let others = all.iter().filter(|(id, _)| !pin.nodes.contains(id));
            term.names.extend(others.map(|(_, node)| NameRule::IsNot(node.name.to_string())));
            terms.push(term);
            continue;
        }
        for node in pin.nodes.iter().filter_map(|id| state.node(*id)) {
            let mut term = term.clone();
            term.names.push(NameRule::Is(node.name.to_string()));
            terms.push(term);
        }
    }
    role.rules.affinity = Some(terms);

    // The scheduler's explanations quote the name.
    let nodes = names(state, &pin.nodes);
    role.name = RoleName(format!("{} (its claim {} is on {nodes})", role.name, pin.claim));
    role
}

/// Checks that a placement respects the job's claims, and records the directories that it creates.
/// `roles` has the role of each slot.
///
/// Both happen in the decision that binds the job, so of two first users of a claim, the second is
/// refused unless it has chosen the same node.
pub(crate) fn bind_data(
    draft: &mut Draft<'_>,
    id: JobId,
    roles: impl Iterator<Item = RoleIndex>,
    slots: &[Slot],
) -> Result<(), Reason> {
    let state = draft.base;
    let Some(job) = state.job(id) else { return Ok(()) };
    forget_origins(draft, job, slots);
    if !state.places_claims(job) {
        return Ok(());
    }
    let sites = Sites::of(state);
    let stale = |reason: String| Reason::StalePlan { reason };
    let pins = pins(draft, &sites, job).map_err(|wait| stale(wait.to_string()))?;

    let placed: Vec<(RoleIndex, NodeId)> = roles.zip(slots.iter().map(|slot| slot.node)).collect();
    let mut seen = BTreeSet::new();
    for (role, node) in &placed {
        let is_pinned = seen.insert(*role) || job.gang.scheduling.array.is_some();
        if let Some(pin) = pins[role.0].first.as_ref().filter(|pin| !pin.nodes.contains(node))
            && is_pinned
        {
            return Err(stale(format!("claim {} is not on node {node}", pin.claim)));
        }
    }

    for (name, roles) in roles_by_claim(&job.gang) {
        let users = placed.iter().filter(|(role, _)| roles.contains(role));
        let nodes: Vec<NodeId> = users.map(|(_, node)| *node).collect();
        let is_writable = roles.iter().any(|role| job.gang.role(*role).pod.claims()[name]);
        record_copies(draft, job, name, &nodes, is_writable);
    }
    Ok(())
}

/// Stops looking elsewhere for the files of a job that returns to a node from which its earlier
/// outputs or logs were moved.
fn forget_origins(draft: &mut Draft<'_>, job: &Job, slots: &[Slot]) {
    let state = draft.base;
    let keys = [DataKey::outputs(job, Place::Shared), DataKey::logs(job, Place::Shared)];
    for (key, record) in keys.iter().flat_map(|key| state.copies_of(key)) {
        let is_left = |node: &NodeId| slots.iter().all(|slot| slot.node != *node);
        if !record.origins().all(|node| is_left(&node)) {
            let mut record = record.clone();
            record.origin = record.origin.filter(is_left);
            record.further_origins.retain(is_left);
            draft.set_data(key.clone(), Some(record));
        }
    }
}

/// Records the copies of a claim that replicas on `nodes` use. The first node has the main one.
fn record_copies(
    draft: &mut Draft<'_>,
    job: &Job,
    name: &str,
    nodes: &[NodeId],
    is_writable: bool,
) {
    let state = draft.base;
    let namespace = job.key.namespace.as_str();
    let copies = state.copies_of_claim(namespace, name);
    let copies: Vec<_> = copies.filter(|(_, copy)| copy.phase != DataPhase::Discarded).collect();
    let is_per_node = state.is_per_node(namespace, name);
    let mut needs_primary =
        !is_per_node && copies.iter().all(|(_, copy)| copy.role != DataRole::Primary);

    let mut used = BTreeSet::new();
    for node in nodes {
        let key = state.claim_key_on(namespace, name, *node);
        if !used.insert(key.place) {
            continue;
        }
        let mut record = state.tables().data.get(&key).cloned().unwrap_or_else(|| DataRecord {
            node: state.name_of_place(key.place),
            owner: job.owner.clone(),
            bytes: None,
            role: DataRole::Extra,
            phase: DataPhase::Reserved,
            origin: None,
            further_origins: Vec::new(),
            last_error: None,
        });
        if std::mem::take(&mut needs_primary) && (is_writable || copies.is_empty()) {
            record.role = DataRole::Primary;
        }
        draft.set_data(key, Some(record));
    }

    if is_per_node {
        return;
    }
    let is_hidden = |key: &DataKey, copy: &DataRecord| {
        let is_shared = matches!(key.place, Place::Node(node) if state.shares_claims(node));
        copy.role == DataRole::Found && copy.has_files() && !used.contains(&key.place) && !is_shared
    };
    if let Some((key, _)) = copies.into_iter().find(|(key, copy)| is_hidden(key, copy)) {
        let message = format!(
            "{} has other files than the directory that this job uses; `muster disk -o wide` \
             lists all its copies",
            state.describe_data(key)
        );
        draft.event(job.id, Severity::Warning, "ClaimCopies".into(), message);
    }
}

impl State {
    /// Whether the placement of a job depends on the records of claims.
    pub(crate) fn places_claims(&self, job: &Job) -> bool {
        job.gang.roles.iter().any(|role| !role.pod.claims().is_empty())
    }

    /// The key of the copy of a claim that a node sees, whether or not it is recorded.
    pub(super) fn claim_key_on(&self, namespace: &str, name: &str, node: NodeId) -> DataKey {
        let key = DataKey::claim(namespace, name, Place::Node(node));
        key.at(self.place_of(key.kind, node))
    }

    /// What a node must know about the claims of a replica.
    pub(crate) fn claims_on(&self, job: &Job, replica: &Replica) -> BTreeMap<String, ClaimCopy> {
        let node = replica.node;
        let copy = |name: &str| {
            let key = self.claim_key_on(job.key.namespace.as_str(), name, node);
            let record = self.tables().data.get(&key)?;
            let inputs = self.claim_inputs(job, name, node);
            if self.is_per_node(&key.namespace, name) {
                return Some((name.to_owned(), ClaimCopy { inputs, ..ClaimCopy::default() }));
            }
            let is_extra = record.role == DataRole::Extra;
            let must_exist = !is_extra && record.phase != DataPhase::Reserved && record.has_files();
            let merge = self.claim_merge(job, replica, name);
            Some((name.to_owned(), ClaimCopy { must_exist, is_extra, inputs, merge }))
        };
        job.gang.role(replica.role).pod.claims().into_keys().filter_map(copy).collect()
    }

    /// Returns where a node finds the claims that a job only reads, unless it has their main copy.
    pub(crate) fn sources_of_claims(
        &self,
        job: &Job,
        pod: &PodSpec,
        node: NodeId,
    ) -> BTreeMap<String, ClaimSource> {
        let namespace = job.key.namespace.as_str();
        let source = |name: &str| {
            let own = self.tables().data.get(&self.claim_key_on(namespace, name, node))?;
            if own.role != DataRole::Extra
                || job.gang.is_service()
                || !only_reads(&job.gang, name)
                || self.is_per_node(namespace, name)
            {
                return None;
            }
            let mut holders = self.holders_of_claim(namespace, name).into_iter();
            let holder = self.node(holders.find(|(_, copy)| copy.role != DataRole::Extra)?.0?)?;
            let can_answer = holder.answers_agents();
            let account = self.tables().namespace_accounts.get(&namespace.to_owned());
            let source = ClaimSource {
                node: holder.name.to_string(),
                address: can_answer.then(|| holder.peer_address.clone()),
                account: account.map(|account| account.id),
            };
            Some((name.to_owned(), source))
        };
        pod.claims().into_keys().filter_map(source).collect()
    }

    /// Tells the owner of a new gang what its replicas see of each claim, if they may run on nodes
    /// that do not share it.
    pub fn claim_warnings(&self, namespace: &Namespace, spec: &GangSpec) -> Vec<String> {
        let claims = roles_by_claim(spec);
        let node_count = self.tables().nodes.len();
        let is_gang = spec.scheduling.array.is_none() && spec.places(0) > 1;
        if claims.is_empty() || !is_gang || node_count < 2 {
            return Vec::new();
        }
        let sites = Sites::of(self);
        if sites.sharing.len() == node_count {
            return Vec::new();
        }

        let mut warnings = Vec::new();
        for (name, roles) in claims {
            let first = spec.role(roles[0]);
            let is_alone = roles.len() == 1 && first.replicas == 1;
            // A node that cannot copy the claim says so itself.
            let is_copied = only_reads(spec, name);
            if is_alone || is_copied || self.is_per_node(namespace.as_str(), name) {
                continue;
            }
            let claim = Claim::new(self, &sites, namespace.as_str(), name);
            let replica = format!("{}-0", first.name.lower());
            let main = match claim.main_nodes(first) {
                Ok(Some(nodes)) => {
                    let is_one_copy = nodes.len() == 1 || nodes.is_subset(&sites.sharing);
                    if is_one_copy && fits(self, spec, &roles, &nodes) {
                        continue;
                    }
                    format!("{replica} runs on {} and sees its files", names(self, &nodes))
                }
                // Every node gets what the initializers write into a new claim.
                Ok(None) if is_written_earlier(spec, name) => continue,
                Ok(None) => format!("later jobs see the files on the node of {replica}"),
                Err(_) => format!("{replica} waits for the node that has its files"),
            };
            let content = if is_written_earlier(spec, name) {
                "starts as a copy of what the earlier steps wrote"
            } else {
                "gets only the files that it lacks when the job starts"
            };
            warnings.push(format!(
                "claim {name} is not shared between nodes: {main}, but replicas on other nodes get \
                 a separate directory, which {content}. To share it, start the agents with \
                 --claims-dir on a file system that all of them mount"
            ));
        }
        warnings
    }
}
