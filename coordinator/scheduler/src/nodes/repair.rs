//! Chooses the slots of a restarting gang. The gang keeps its healthy nodes and its required
//! domains. Bad nodes are replaced, preferably by hot spares. An elastic gang also shrinks or grows
//! to fit the available room.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::{NodeId, PlacedReplica, Slot, Timestamp};

use super::Nodes;
use super::eligibility::Access;
use super::fit::group;
use super::gpu_models::uses_gpus;
use super::shape::{Layout, Shape};
use super::trial::{Basis, Candidate, Trial};

/// A gang that keeps some of its slots.
#[derive(Debug, Clone, Copy)]
pub struct Repair<'a> {
    /// The replicas that stay. Their slots have been taken.
    pub kept: &'a [PlacedReplica],
    pub min_size: u32,
    pub max_size: u32,
    /// The number of ranks that existed before. Only they may use hot spares.
    pub replaceable: u32,
}

/// A node for a missing rank. The lowest value is best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Choice {
    /// The role's replicas on the node, if they are to be spread.
    crowd: u32,
    /// Whether the node is avoided, or has devices that the role does not need.
    is_last_resort: bool,
    /// Whether its GPUs are of another model than those that the gang keeps.
    is_other_model: bool,
    /// The number of topology levels at which the node shares no domain with the gang.
    distance: usize,
    is_regular: bool,
    replicas: Reverse<u32>,
    lowest_domain: Option<u32>,
    id: NodeId,
    row: usize,
}

impl Nodes {
    /// Returns the slots of all ranks, or `None` if the gang must be placed anew. Takes nothing.
    pub fn repair(
        &mut self,
        shape: &Shape,
        repair: &Repair<'_>,
        until: Timestamp,
    ) -> Option<Vec<Slot>> {
        self.prepare(shape);
        self.reindex();
        Trial::new(self, shape, Basis::Now(until)).repair(repair)
    }
}

impl Trial<'_> {
    fn repair(&mut self, repair: &Repair<'_>) -> Option<Vec<Slot>> {
        let last = self.replicas.len().checked_sub(1)?;
        let first_ranks: Vec<usize> =
            (0..=last).map(|role| self.replicas[..role].iter().sum::<u32>() as usize).collect();
        let kept_end = repair.kept.iter().map(|replica| replica.rank.0 + 1).max().unwrap_or(0);
        let ranks = (repair.max_size.max(kept_end) as usize).max(first_ranks[last]);
        let mut places: Vec<Option<Slot>> = vec![None; ranks];
        for replica in repair.kept {
            places[replica.rank.0 as usize] = Some(replica.slot);
        }

        let mut roles = self.shape.roles_by_size().to_vec();
        // Optional replicas must not take the room of a role that cannot shrink.
        roles.sort_by_key(|role| *role == last && repair.min_size < repair.max_size);
        for role in roles {
            let start = first_ranks[role];
            let end = first_ranks.get(role + 1).copied().unwrap_or(ranks);
            let count = |size: u32| {
                if role == last { (size as usize).saturating_sub(start) } else { end - start }
            };
            let gap = Gap {
                role,
                ranks: start..end,
                minimum: count(repair.min_size),
                desired: count(repair.max_size),
                replaceable: repair.replaceable as usize,
                // Without a slot to keep, a new placement is better than one from other nodes.
                only_spares: repair.kept.is_empty() && repair.min_size == repair.max_size,
            };

            if self.fill(&gap, &mut places) < gap.minimum {
                return None;
            }
        }

        Some(places.into_iter().flatten().take(repair.max_size as usize).collect())
    }

    /// Finds slots for the missing ranks of a role, and returns how many replicas it then has.
    fn fill(&mut self, gap: &Gap, places: &mut [Option<Slot>]) -> usize {
        let mut count = places[gap.ranks.clone()].iter().flatten().count();
        if count >= gap.desired {
            return count;
        }

        let is_spread = self.shape.roles()[gap.role].spread;
        let mut choices = self.choices(gap, places);
        choices.sort_unstable();

        // Each rank uses up at most one regular node or spare.
        let mut wanted = [gap.desired - count; 2];
        choices.retain(|choice| {
            let wanted = &mut wanted[usize::from(choice.is_regular)];
            wanted.checked_sub(1).map(|rest| *wanted = rest).is_some()
        });

        let mut choices = BTreeSet::from_iter(choices);
        for rank in gap.ranks.clone() {
            if rank == gap.replaceable {
                choices.retain(|choice| choice.is_regular);
            }
            if places[rank].is_some() {
                continue;
            }

            let best = choices.pop_first().filter(|best| best.crowd == 0 || count < gap.minimum);
            let Some(mut best) = best else { break };
            if count >= gap.desired {
                break;
            }
            let mut slots = Vec::new();
            self.place(gap.role, best.row, 1, &mut slots);
            places[rank] = slots.pop();
            count += 1;
            if self.room(best.row).count(self.shape.need(gap.role), self.headroom) > 0 {
                best.replicas.0 += 1;
                best.crowd += u32::from(is_spread);
                choices.insert(best);
            }
        }

        count
    }

    fn choices(&self, gap: &Gap, places: &[Option<Slot>]) -> Vec<Choice> {
        let nodes = self.nodes;
        let role = &self.shape.roles()[gap.role];
        let rows_of = |places: &[Option<Slot>]| -> Vec<usize> {
            places
                .iter()
                .flatten()
                .filter_map(|slot| nodes.row_of.get(&slot.node).copied())
                .collect()
        };

        let gang_rows = rows_of(places);
        let role_rows = rows_of(&places[gap.ranks.clone()]);
        let gang_layout = self.shape.layout();
        let layout = self.shape.role_layout(gap.role);
        let mut candidates = self.candidates_with_spares(gap);
        self.keep_in_domain(&mut candidates, gang_layout, &gang_rows);
        self.keep_in_domain(&mut candidates, layout, &role_rows);

        let mut neighbours = Vec::new();
        for (layout, rows) in [(gang_layout, &gang_rows), (layout, &role_rows)] {
            if layout.depth == 0 {
                continue;
            }
            for depth in 1..=layout.levels.len() {
                let domains = nodes.domains.get(&layout.levels[..depth]);
                let used: BTreeSet<u32> = rows.iter().filter_map(|row| domains.of(*row)).collect();
                neighbours.push((domains, used));
            }
        }

        let mut replicas: BTreeMap<usize, u32> = BTreeMap::new();
        for row in role_rows.iter() {
            *replicas.entry(*row).or_default() += 1;
        }
        let mut models = BTreeSet::new();
        if nodes.gpu_models.are_several() && uses_gpus(role) {
            let slots = places.iter().enumerate().filter_map(|(rank, slot)| Some((rank, (*slot)?)));
            models = nodes.models_of(self.shape, slots);
        }
        let is_other = |model| !models.is_empty() && !models.contains(model);
        let choice = |Candidate { id, row, is_avoided, .. }| {
            let replicas = replicas.get(&row).copied().unwrap_or(0);
            let shared = neighbours.iter().filter(|(domains, used)| {
                domains.of(row).is_some_and(|domain| used.contains(&domain))
            });
            Choice {
                crowd: if role.spread { replicas } else { 0 },
                is_last_resort: is_avoided || self.wastes_devices(gap.role, row),
                is_other_model: nodes.rows[row].gpu_model.as_ref().is_some_and(is_other),
                distance: neighbours.len() - shared.count(),
                is_regular: !nodes.rows[row].is_spare,
                replicas: Reverse(replicas),
                lowest_domain: neighbours.last().and_then(|(domains, _)| domains.of(row)),
                id,
                row,
            }
        };

        candidates.into_iter().map(choice).collect()
    }

    fn candidates_with_spares(&self, gap: &Gap) -> Vec<Candidate> {
        let nodes = self.nodes;
        let need = self.shape.need(gap.role);
        let mut candidates = self.candidates(gap.role, None, u32::MAX);
        candidates.retain(|node| !gap.only_spares && !nodes.rows[node.row].is_spare);
        if gap.replaceable <= gap.ranks.start {
            return candidates;
        }
        let rules = self.shape.roles()[gap.role].rules.clone().tolerating_spares();
        for (row, node) in nodes.rows.iter().enumerate() {
            if node.is_spare && node.is_open && !self.wastes_devices(gap.role, row) {
                let access = Access::of(&rules, node.view.as_ref());
                let count = self.room(row).count(need, self.headroom);
                if count > 0 && access != Access::Forbidden {
                    let is_avoided = access == Access::Avoided;
                    candidates.push(Candidate { id: node.id, row, count, is_avoided });
                }
            }
        }
        candidates
    }

    /// Keeps the candidates of the required domain: that of the placed rows, or else the one with
    /// the most room.
    fn keep_in_domain(&self, candidates: &mut Vec<Candidate>, layout: &Layout, placed: &[usize]) {
        let Some(level) = layout.required() else { return };
        let domains = self.nodes.domains.get(level);
        let domain = match placed {
            [] => (group(candidates, domains).iter())
                .filter(|group| group.domain.is_some())
                .min_by_key(|group| Reverse(group.count))
                .and_then(|group| group.domain),
            _ => placed.iter().find_map(|row| domains.of(*row)),
        };
        candidates.retain(|node| domain.is_some() && domains.of(node.row) == domain);
    }

    fn wastes_devices(&self, role: usize, row: usize) -> bool {
        let need = self.shape.need(role);
        let devices = &self.nodes.rows[row].empty.devices;
        !devices.is_empty()
            && need.gpu_millis == 0
            && !need.amounts.iter().any(|(resource, _)| devices.contains(resource))
    }
}

/// The ranks of one role in a repair.
struct Gap {
    role: usize,
    ranks: std::ops::Range<usize>,
    minimum: usize,
    desired: usize,
    /// As in [`Repair::replaceable`].
    replaceable: usize,
    only_spares: bool,
}
