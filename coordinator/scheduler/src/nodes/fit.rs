//! Places one gang: all of its replicas, or none.
//!
//! Ranks communicate fastest on one node, so a gang gets as few nodes as possible. The remaining
//! replicas of a role go to the best node that fits them all, or else to the node that fits the
//! most. A role with a topology request chooses among the domains of each level in the same way,
//! from the top down. Larger requests go first, as in best-fit decreasing bin packing. Ranks are
//! numbered domain by domain and node by node. A role that requests spreading gets as many nodes as
//! possible instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::Slot;

use super::domains::Domains;
use super::eligibility::Access;
use super::room::Room;
use super::trial::{Candidate, Scope, Trial};

/// Limit for the nodes that are scored for one choice. The fullest nodes that fit are considered.
const MAX_SCORED_NODES: usize = 256;

/// How much of a gang fits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Partial {
    /// The number of replicas that fit.
    pub(super) placed: u32,
    /// The role that does not fit as a whole.
    pub(super) role: usize,
}

/// The candidates of one domain.
#[derive(Debug)]
pub(super) struct Group {
    /// `None` for the nodes that lack the level's label.
    pub(super) domain: Option<u32>,
    /// How many replicas fit.
    pub(super) count: u64,
    pub(super) candidates: Vec<Candidate>,
}

pub(super) fn group(candidates: &[Candidate], domains: &Domains) -> Vec<Group> {
    let mut groups: BTreeMap<Option<u32>, Group> = BTreeMap::new();
    for candidate in candidates {
        let domain = domains.of(candidate.row);
        let empty = || Group { domain, count: 0, candidates: Vec::new() };
        let group = groups.entry(domain).or_insert_with(empty);
        group.count += u64::from(candidate.count);
        group.candidates.push(*candidate);
    }
    groups.into_values().collect()
}

fn total(candidates: &[Candidate]) -> u64 {
    candidates.iter().map(|candidate| u64::from(candidate.count)).sum()
}

impl Trial<'_> {
    /// Returns the slots of the gang, with as many optional replicas of its last role as fit. If
    /// they are spread, each needs its own node.
    pub(super) fn fit_most(&mut self, optional: u32) -> Option<Vec<Slot>> {
        let mut best = self.fit()?;
        let (Some(last), 1..) = (self.replicas.len().checked_sub(1), optional) else {
            return Some(best);
        };
        let minimum = self.replicas[last];
        self.changed.clear();
        let maximum = minimum.saturating_add(optional);
        let candidates = self.candidates(last, None, maximum);
        let room = if self.shape.roles()[last].spread {
            candidates.len() as u64
        } else {
            total(&candidates)
        };
        let mut low = minimum;
        let mut high = room.min(maximum.into()) as u32;
        // The upper bound usually fits, so the search starts there.
        let mut size = high;
        while low < high {
            self.replicas[last] = size;
            match self.fit() {
                Some(slots) => (best, low) = (slots, size),
                None => high = size - 1,
            }
            size = low + high.saturating_sub(low).div_ceil(2);
        }
        Some(best)
    }

    /// Like [`Self::fit`], but does not choose nodes where counting gives the answer.
    pub(super) fn has_room(&mut self) -> bool {
        if !self.shape.is_decided_by_count() {
            return self.fit().is_some();
        }
        self.changed.clear();
        let size = self.shape.size();
        match self.shape.outer_bound(0) {
            Some(level) if !self.ignores_topology => {
                group(&self.candidates(0, None, u32::MAX), self.nodes.domains.get(level))
                    .iter()
                    .any(|group| group.domain.is_some() && group.count >= size.into())
            }
            _ => total(&self.candidates(0, None, size)) >= size.into(),
        }
    }

    /// Returns the slot of each rank.
    pub(super) fn fit(&mut self) -> Option<Vec<Slot>> {
        self.changed.clear();
        if let Some(slots) = self.fit_on_preferred_node().or_else(|| self.fit_on_one_node()) {
            return Some(slots);
        }
        if self.ignores_topology || self.shape.layouts().all(|layout| layout.depth == 0) {
            return self.fit_within(None);
        }
        // The choice of a domain would not tell avoided nodes from others.
        self.skips_avoided = true;
        let without_avoided = self.fit_into_domain();
        self.skips_avoided = false;
        without_avoided.or_else(|| self.fit_into_domain())
    }

    /// The roles that have replicas, the largest request first.
    pub(super) fn active_roles(&self) -> Vec<usize> {
        let roles = self.shape.roles_by_size().iter().copied();
        roles.filter(|role| self.replicas[*role] > 0).collect()
    }

    fn fit_on_preferred_node(&mut self) -> Option<Vec<Slot>> {
        if self.shape.roles().iter().any(|role| role.rules.preferred_node.is_none()) {
            return None;
        }
        self.only_preferred = true;
        let slots = self.fit_on_one_node();
        self.only_preferred = false;
        slots
    }

    /// Places the whole gang on the best node that fits it, if there is one.
    fn fit_on_one_node(&mut self) -> Option<Vec<Slot>> {
        let roles = self.active_roles();
        let is_spread = |role: &usize| {
            self.shape.roles()[*role].spread && (self.replicas[*role] > 1 || roles.len() > 1)
        };
        if roles.iter().any(is_spread) {
            return None;
        }

        let layouts = roles.iter().map(|role| self.shape.role_layout(*role));
        let levels = layouts.chain([self.shape.layout()]).filter_map(|layout| layout.requested());
        let levels: Vec<&Domains> = if self.ignores_topology {
            Vec::new()
        } else {
            levels.map(|level| self.nodes.domains.get(level)).collect()
        };
        let is_allowed = |row: &usize| {
            roles.iter().all(|role| self.access(*role, *row) == Access::Allowed)
                && levels.iter().all(|domains| domains.of(*row).is_some())
        };

        let count = |room: &Room, role: usize| room.count(self.shape.need(role), self.headroom);
        let first = *roles.first()?;
        let workload = &self.nodes.workload;
        let scored = self.index()?.search(self.shape.need(first)).filter_map(|(room, members)| {
            let before = self.indexed_room(room);
            if count(&before, first) < self.replicas[first] {
                return None;
            }
            let row = members.values().copied().find(is_allowed)?;
            let mut after = Room::clone(&before);
            for role in &roles {
                if count(&after, *role) < self.replicas[*role] {
                    return None;
                }
                workload.add(&mut after, self.shape.need(*role), self.replicas[*role], |_| ());
            }
            Some((workload.score(self.nodes.rows[row].id, &before, &after, true), row))
        });

        let (_, row) = scored.take(MAX_SCORED_NODES).min()?;
        let mut slots = vec![Vec::new(); self.replicas.len()];
        for role in roles {
            self.place(role, row, self.replicas[role], &mut slots[role]);
        }

        Some(slots.concat())
    }

    /// Places the gang into one domain of the level that all its roles share, if it has such a
    /// level.
    fn fit_into_domain(&mut self) -> Option<Vec<Slot>> {
        let nodes = self.nodes;
        let layout = self.shape.layout();
        if layout.depth == 0 {
            return self.fit_within(None);
        }
        let Some(first) = self.active_roles().first().copied() else { return Some(Vec::new()) };
        self.changed.clear();
        let candidates = self.candidates(first, None, u32::MAX);
        for level in layout.levels_to_try() {
            self.changed.clear();
            for group in self.domains_for(first, &candidates, level) {
                let members = nodes.domains.get(level).members(group.domain?);
                if let Some(slots) = self.fit_within(Some(members)) {
                    return Some(slots);
                }
            }
        }
        if layout.is_required { None } else { self.fit_within(None) }
    }

    /// Returns the domains of a level that hold all replicas of a role, the best first.
    fn domains_for(&self, role: usize, candidates: &[Candidate], level: &[String]) -> Vec<Group> {
        let domains = self.nodes.domains.get(level);
        let replicas = self.replicas[role];
        let used = self.used_domains(domains);
        let mut groups = group(candidates, domains);
        groups.retain(|group| group.domain.is_some() && group.count >= replicas.into());
        let own_nodes = if self.shape.roles()[role].spread { replicas as usize } else { 0 };
        groups.sort_by_key(|group| {
            let missing_nodes = own_nodes.saturating_sub(group.candidates.len());
            (missing_nodes, !used.contains(&group.domain), group.count)
        });
        groups
    }

    fn used_domains(&self, domains: &Domains) -> BTreeSet<Option<u32>> {
        self.changed.keys().map(|row| domains.of(*row)).collect()
    }

    fn fit_within(&mut self, scope: Scope<'_>) -> Option<Vec<Slot>> {
        let mut order = self.active_roles();
        let mut promoted = BTreeSet::new();
        loop {
            let role = match self.place_roles(&order, scope) {
                Ok(slots) => return Some(slots),
                Err(partial) => partial.role,
            };
            // An earlier role may have taken the only nodes that this one can use.
            if order[0] == role || !promoted.insert(role) {
                return None;
            }
            order.retain(|other| *other != role);
            order.insert(0, role);
        }
    }

    /// Places roles in the given order. After a failure, the trial holds the replicas that fit.
    pub(super) fn place_roles(
        &mut self,
        order: &[usize],
        scope: Scope<'_>,
    ) -> Result<Vec<Slot>, Partial> {
        self.changed.clear();
        let mut slots = vec![Vec::new(); self.replicas.len()];
        let mut placed: u32 = 0;
        for role in order.iter().copied() {
            slots[role] = self.place_role(role, scope);
            placed = placed.saturating_add(slots[role].len() as u32);
            if slots[role].len() < self.replicas[role] as usize {
                return Err(Partial { placed, role });
            }
        }
        Ok(slots.concat())
    }

    /// Places as many replicas of a role as fit, and returns their slots in rank order.
    fn place_role(&mut self, role: usize, scope: Scope<'_>) -> Vec<Slot> {
        let layout = self.shape.role_layout(role);
        let replicas = self.replicas[role];
        let is_compact = !self.ignores_topology && layout.depth + self.shape.layout().depth > 0;
        let limit = if is_compact { u32::MAX } else { replicas };
        let mut candidates = self.candidates(role, scope, limit);

        let mut slots = Vec::new();
        if is_compact {
            let best = |level| self.domains_for(role, &candidates, level).into_iter().next();
            match layout.levels_to_try().find_map(best) {
                Some(group) => candidates = group.candidates,
                None if layout.is_required => return slots,
                None => {}
            }
        }

        if self.shape.roles()[role].spread {
            self.spread(role, candidates, &mut slots);
            slots.sort_unstable();
        } else if is_compact {
            self.descend(role, candidates, 1, replicas, &mut slots);
            return slots;
        } else {
            self.pack(role, candidates, replicas, &mut slots);
        }

        for depth in (1..=layout.levels.len()).rev() {
            let domains = self.nodes.domains.get(&layout.levels[..depth]);
            slots.sort_by_cached_key(|slot| domains.of(self.nodes.row_of[&slot.node]));
        }

        slots
    }

    /// Places up to `count` replicas in as few domains as possible of the level at `depth`, and so
    /// on below.
    fn descend(
        &mut self,
        role: usize,
        candidates: Vec<Candidate>,
        depth: usize,
        mut count: u32,
        slots: &mut Vec<Slot>,
    ) {
        let Some(level) = self.shape.role_layout(role).levels.get(..depth) else {
            return self.pack(role, candidates, count, slots);
        };

        let domains = self.nodes.domains.get(level);
        let used = self.used_domains(domains);
        let is_new = |group: &Group| !used.contains(&group.domain);
        let mut groups = group(&candidates, domains);

        // The next domain to fill is the last one.
        groups.sort_by_key(|group| {
            (group.domain.is_some(), group.count, !is_new(group), Reverse(group.domain))
        });
        while count > 0
            && let Some(largest) = groups.last()
        {
            let holds_rest = |index: &usize| {
                let group = &groups[*index];
                group.count >= count.into() && group.domain.is_some() == largest.domain.is_some()
            };
            let best = (0..groups.len()).filter(holds_rest).min_by_key(|index| {
                let group = &groups[*index];
                (is_new(group), group.count, group.domain)
            });
            let group = groups.remove(best.unwrap_or(groups.len() - 1));
            let share = group.count.min(count.into()) as u32;
            self.descend(role, group.candidates, depth + 1, share, slots);
            count -= share;
        }
    }

    /// Places up to `count` replicas on as few nodes as possible.
    fn pack(
        &mut self,
        role: usize,
        mut candidates: Vec<Candidate>,
        mut count: u32,
        slots: &mut Vec<Slot>,
    ) {
        candidates.sort_unstable_by_key(|node| (node.is_avoided, Reverse(node.count), node.id));
        for (index, largest) in candidates.iter().enumerate() {
            if largest.count < count {
                self.place(role, largest.row, largest.count, slots);
                count -= largest.count;
                continue;
            }
            let rest = &candidates[index..];
            let holds_rest =
                |node: &Candidate| node.is_avoided == largest.is_avoided && node.count >= count;
            let mut choices = rest[..rest.partition_point(holds_rest)].to_vec();
            self.keep_best(role, &mut choices, count, 1);
            return self.place(role, choices[0].row, count, slots);
        }
    }

    /// Places the replicas of a role on as many nodes as possible.
    fn spread(&mut self, role: usize, mut candidates: Vec<Candidate>, slots: &mut Vec<Slot>) {
        let replicas = self.replicas[role] as usize;
        while slots.len() < replicas && !candidates.is_empty() {
            // Each round gives one replica to every node that has room.
            let only_avoided = candidates.iter().all(|node| node.is_avoided);
            let mut round = candidates.clone();
            round.retain(|node| only_avoided || !node.is_avoided);
            // The nodes of the gang's other roles come after those that it does not use yet.
            let is_unused = |node: &Candidate| !self.changed.contains_key(&node.row);
            if round.iter().any(is_unused) {
                round.retain(is_unused);
            }
            self.keep_best(role, &mut round, 1, replicas - slots.len());
            for node in round.iter() {
                self.place(role, node.row, 1, slots);
            }
            candidates.retain(|node| self.candidate(role, node.row).is_some());
        }
    }

    /// Keeps the `keep` candidates with the best scores for `count` replicas.
    fn keep_best(&self, role: usize, candidates: &mut Vec<Candidate>, count: u32, keep: usize) {
        if candidates.len() <= keep {
            return;
        }
        let is_new = |node: &Candidate| !self.changed.contains_key(&node.row);
        candidates.sort_by_cached_key(|node| (is_new(node), node.count, node.id));
        candidates.truncate(keep + MAX_SCORED_NODES);
        candidates.sort_by_cached_key(|node| self.score(role, node.row, count));
        candidates.truncate(keep);
    }
}
