//! Explains why a gang does not fit, so that its owner knows what to change.

use std::collections::BTreeMap;

use muster_model::annotations::GPU_SHARING;
use muster_model::{
    Excluded, NodeRules, NodeView, Obstacle, ResourceName, Shortage, Timestamp, Wait,
};

use super::Nodes;
use super::domains::path;
use super::eligibility::Access;
use super::fit::{Partial, group};
use super::room::{CPU, GPU, Headroom, MEMORY};
use super::row::Row;
use super::shape::Shape;
use super::trial::{Basis, Trial};

/// No hold is due before this time.
const WITHOUT_HOLDS: Basis = Basis::Now(Timestamp(0));

impl Nodes {
    /// Explains why a gang does not fit, regardless of holds. This takes a pass over all nodes.
    pub fn misfit(&mut self, shape: &Shape) -> Wait {
        let could_fit = self.could_fit_empty(shape);
        self.prepare(shape);
        self.reindex();
        let lasting = if could_fit { None } else { self.lasting_misfit(shape) };
        lasting.or_else(|| self.current_misfit(shape)).unwrap_or(Wait::NotTriedYet)
    }

    /// Explains why a gang would not even fit if the open nodes were empty.
    fn lasting_misfit(&self, shape: &Shape) -> Option<Wait> {
        if !self.rows.iter().any(|row| row.is_open) {
            let known = self.rows.iter().filter(|row| row.view.is_some()).count();
            return Some(Wait::NoUsableNode {
                known,
                excluded: self.excluded(&NodeRules::default()),
            });
        }

        let mut open = Trial::new(self, shape, Basis::EmptyOpen);
        let roles = || (0..shape.roles().len()).filter(|role| shape.roles()[*role].replicas > 0);
        let name = |role: usize| shape.roles()[role].name.to_string();
        let excluded = |role: usize| self.excluded(&shape.roles()[role].rules);
        if let Some(role) = roles().find(|role| open.matching(*role).next().is_none()) {
            return Some(Wait::NoMatchingNode { role: name(role), excluded: excluded(role) });
        }

        let mut all = Trial::new(self, shape, Basis::EmptyAll).relaxed();
        if let Some(role) = roles().find(|role| all.candidates(*role, None, 1).is_empty()) {
            return Some(Wait::NeverFits { role: name(role), shortage: all.shortage(role) });
        }

        let replicas = shape.size();
        if let Some(Partial { placed, role }) = all.partial() {
            let mut request = shape.roles()[role].request.clone();
            if shape.need(role).gpu_share > 0 {
                request.set(ResourceName::nvidia_gpu(), 1);
            }
            return Some(Wait::ClusterTooSmall { replicas, would_fit: placed, request });
        }

        all.restricted_misfit().or_else(|| {
            let Partial { placed, role } = open.partial()?;
            Some(Wait::NodesUnavailable { replicas, would_fit: placed, excluded: excluded(role) })
        })
    }

    fn current_misfit(&self, shape: &Shape) -> Option<Wait> {
        let mut trial = Trial::new(self, shape, WITHOUT_HOLDS).relaxed();
        let Some(Partial { placed, role }) = trial.partial() else {
            return trial.restricted_misfit();
        };

        let view = &shape.roles()[role];
        let share = shape.need(role).gpu_share;
        let shortage = trial.shortage(role);
        let blocks = trial.matching(role).map(|row| trial.room(row).largest_gpu_block);
        let excluded = self.excluded(&view.rules);

        // Free GPUs on nodes that do not share them would make a plain shortage look wrong.
        let cannot_share = |row: &Row| {
            let lacks_label = |node: &NodeView| {
                view.rules
                    .selector
                    .get(GPU_SHARING)
                    .is_some_and(|value| node.labels.get(GPU_SHARING) != Some(value))
            };
            row.room.amount(GPU) > 0 && row.view.as_ref().is_some_and(lacks_label)
        };

        if let Some(largest) = blocks.max().filter(|largest| *largest < share)
            && !self.rows.iter().any(cannot_share)
        {
            let needs = view.gpu_share;
            let largest = largest as u16;
            return Some(Wait::NoGpuShare { role: view.name.to_string(), needs, largest });
        }

        Some(Wait::NotEnoughFree {
            replicas: shape.size(),
            would_fit: placed,
            role: view.name.to_string(),
            shortage,
            excluded,
        })
    }

    /// Counts the nodes that a role cannot use regardless of their free resources, by reason.
    fn excluded(&self, rules: &NodeRules) -> Vec<Excluded> {
        let mut counts: BTreeMap<Obstacle, u32> = BTreeMap::new();
        for node in self.rows.iter().filter_map(|row| row.view.as_ref()) {
            if let Some(cause) = node.closed().or_else(|| rules.obstacle(node.facts())) {
                *counts.entry(cause).or_default() += 1;
            }
        }
        counts.into_iter().map(|(cause, nodes)| Excluded { nodes, reason: cause }).collect()
    }
}

impl Trial<'_> {
    fn relaxed(mut self) -> Self {
        self.headroom = Headroom::default();
        self.ignores_topology = true;
        self
    }

    /// Returns how much of the gang fits, unless all of it does.
    fn partial(&mut self) -> Option<Partial> {
        if self.has_room() {
            return None;
        }
        let roles = self.active_roles();
        let was_ignored = self.ignores_topology;
        self.ignores_topology = true;
        let partial = self.place_roles(&roles, None).err();
        self.ignores_topology = was_ignored;
        partial.or_else(|| {
            let (placed, role) = self.best_domain().map(|best| (best.would_fit, best.role))?;
            Some(Partial { placed, role })
        })
    }

    /// Restores the headroom and then the topology of a relaxed trial that fits, and blames the
    /// first of them that makes it fail.
    fn restricted_misfit(&mut self) -> Option<Wait> {
        self.headroom = self.nodes.headroom;
        if self.headroom != Headroom::default()
            && let Some(Partial { role, .. }) = self.partial()
        {
            let need = self.shape.need(role);
            let lacks_cpu = self.matching(role).any(|row| {
                let room = self.room(row);
                room.count(need, Headroom::default()) > 0
                    && room.count_beside_headroom(need, CPU, self.headroom.cpu) == 0
            });
            let (resource, per_gpu) = if lacks_cpu || self.headroom.memory == 0 {
                (CPU, self.headroom.cpu)
            } else {
                (MEMORY, self.headroom.memory)
            };
            let resource = self.nodes.interner.name(resource).clone();
            let role = self.shape.roles()[role].name.to_string();
            return Some(Wait::KeptForGpus { role, resource, per_gpu });
        }

        self.ignores_topology = false;
        if self.has_room() {
            return None;
        }

        let BestDomain { label, replicas, would_fit, domain, .. } = self.best_domain()?;
        Some(match self.basis {
            Basis::Now(_) => Wait::NoFreeDomain { label, replicas, would_fit, domain },
            _ => Wait::ImpossibleTopology { label, replicas, would_fit, domain },
        })
    }

    /// Finds the requirement that fails, and the domain that comes closest to meeting it.
    fn best_domain(&mut self) -> Option<BestDomain> {
        self.changed.clear();
        let roles = self.active_roles();
        let of_role = |role: &usize| {
            Some(self.fullest_domain(self.shape.role_layout(*role).required()?, &[*role]))
        };
        let mut found: Vec<BestDomain> = roles.iter().filter_map(of_role).collect();
        found
            .extend(self.shape.layout().required().map(|level| self.fullest_domain(level, &roles)));
        // If each requirement can be met alone, the last one is blamed for their combination.
        let failing = found.iter().position(|best| best.would_fit < best.replicas);
        let mut best = found.swap_remove(failing.or(found.len().checked_sub(1))?);
        best.would_fit = best.would_fit.min(best.replicas - 1);
        Some(best)
    }

    fn fullest_domain(&self, level: &[String], roles: &[usize]) -> BestDomain {
        let domains = self.nodes.domains.get(level);
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for role in roles {
            for group in group(&self.candidates(*role, None, u32::MAX), domains) {
                if let Some(domain) = group.domain {
                    let count = group.count.min(self.replicas[*role].into()) as u32;
                    *counts.entry(domain).or_default() += count;
                }
            }
        }
        let best = counts.into_iter().rev().max_by_key(|(_, count)| *count);
        let name = |domain: u32| path(level, &self.nodes.rows[domains.members(domain)[0]]);
        BestDomain {
            label: level.last().cloned().unwrap_or_default(),
            role: roles[0],
            replicas: roles.iter().map(|role| self.replicas[*role]).sum(),
            would_fit: best.map_or(0, |(_, count)| count),
            domain: best.and_then(|(domain, _)| name(domain)).map(|values| values.join("/")),
        }
    }

    /// The rows whose labels and taints allow a role, in the order of their ids.
    fn matching(&self, role: usize) -> impl Iterator<Item = usize> {
        let rows = self.nodes.row_of.values().copied();
        rows.filter(move |row| self.access(role, *row) != Access::Forbidden)
    }

    /// Returns the resource that a replica of a role lacks: one that no node has enough of, or else
    /// the one that is missing on the best node.
    fn shortage(&self, role: usize) -> Shortage {
        let need = self.shape.need(role);
        let mut amounts = need.amounts.clone();
        let mut request = self.shape.roles()[role].request.clone();
        let has_gpu = |row: usize| self.room(row).largest_gpu_block >= need.gpu_share;
        let mut rows: Vec<usize> = self.matching(role).filter(|row| has_gpu(*row)).collect();
        if rows.is_empty() && need.gpu_share > 0 {
            // No GPU has room for the share, so the replica lacks a whole one.
            amounts.insert(0, (GPU, 1));
            request.set(ResourceName::nvidia_gpu(), 1);
            rows = self.matching(role).collect();
        }

        let free = |row: usize, resource: usize| self.room(row).amount(resource);
        let largest = |resource| rows.iter().copied().max_by_key(|row| free(*row, resource));
        let scarce = amounts.iter().find(|(resource, amount)| {
            largest(*resource).is_none_or(|row| free(row, *resource) < *amount)
        });
        let (lacking, row) = match scarce {
            Some(lacking) => (Some(lacking), largest(lacking.0)),
            None => {
                let missing = |row: usize| {
                    amounts.iter().filter(move |(resource, amount)| free(row, *resource) < *amount)
                };
                let best = rows.iter().copied().min_by_key(|row| missing(*row).count());
                (best.and_then(|row| missing(row).next()).or(amounts.first()), best)
            }
        };

        let (resource, needs) = lacking.copied().unwrap_or((CPU, 0));
        let offered = row.map_or(0, |row| free(row, resource));
        let node = match row {
            Some(row) if offered > 0 => self.nodes.rows[row].view.as_ref(),
            _ => None,
        };
        Shortage {
            resource: self.nodes.interner.name(resource).clone(),
            needs,
            largest: offered,
            node: node.map(|node| node.name.clone()),
            request,
        }
    }
}

/// The domain that holds the most of the replicas that have to share one.
struct BestDomain {
    label: String,
    /// The largest role of those replicas.
    role: usize,
    replicas: u32,
    would_fit: u32,
    domain: Option<String>,
}
