//! Explains why a gang does not fit, so that its owner knows what to change.

use std::collections::BTreeMap;

use muster_model::{
    Excluded, GangView, NodeRules, Obstacle, ResourceName, RoleView, Shortage, View, Wait,
};

use crate::candidate::{Candidate, all_empty};
use crate::fit::{Fit, fit};

/// How much of a gang fits now.
pub(crate) struct PartialFit<'a> {
    pub(crate) placed: u32,
    /// The index of the role that does not fit as a whole.
    pub(crate) role: usize,
    /// The schedulable nodes, after placing those that fit.
    pub(crate) remaining: Vec<Candidate<'a>>,
}

/// Explains why a gang cannot be placed.
pub(crate) fn explain(view: &View, gang: &GangView, partial: &PartialFit<'_>) -> Wait {
    if partial.remaining.is_empty() {
        let any_role = RoleView { rules: NodeRules::default(), ..gang.roles[partial.role].clone() };
        let excluded = excluded(view, &any_role);
        return Wait::NoUsableNode { known: view.nodes.len(), excluded };
    }
    let roles = || gang.roles.iter().filter(|role| role.replicas > 0);
    if let Some(role) =
        roles().find(|role| !partial.remaining.iter().any(|node| node.matches(role)))
    {
        let excluded = excluded(view, role);
        return Wait::NoMatchingNode { role: role.name.to_string(), excluded };
    }
    let empty = all_empty(view);
    for role in roles() {
        if !empty.iter().any(|node| node.count(role) > 0) {
            let role_name = role.name.to_string();
            return Wait::NeverFits { role: role_name, shortage: shortage(role, &empty) };
        }
    }
    let replicas = gang.roles.iter().map(|role| role.replicas).sum();
    if let Fit::Partial { placed, role, .. } = fit(gang, &mut empty.clone()) {
        let request = gang.roles[role].request.clone();
        return Wait::ClusterTooSmall { replicas, would_fit: placed, request };
    }
    let mut open_nodes: Vec<Candidate<'_>> =
        empty.into_iter().filter(|candidate| candidate.node.closed().is_none()).collect();
    if let Fit::Partial { placed, role, .. } = fit(gang, &mut open_nodes) {
        let excluded = excluded(view, &gang.roles[role]);
        return Wait::NodesUnavailable { replicas, would_fit: placed, excluded };
    }
    let role = &gang.roles[partial.role];
    Wait::NotEnoughFree {
        replicas,
        would_fit: partial.placed,
        role: role.name.to_string(),
        shortage: shortage(role, &partial.remaining),
        excluded: excluded(view, role),
    }
}

/// Counts the nodes that a role cannot use regardless of their free resources, by reason.
fn excluded(view: &View, role: &RoleView) -> Vec<Excluded> {
    let mut counts: BTreeMap<Obstacle, u32> = BTreeMap::new();
    for node in &view.nodes {
        if let Some(cause) = node.closed().or_else(|| role.rules.obstacle(node.facts())) {
            *counts.entry(cause).or_default() += 1;
        }
    }
    counts.into_iter().map(|(cause, nodes)| Excluded { nodes, reason: cause }).collect()
}

/// Returns the resource that a replica of a role lacks: one that no node has enough of, or else the
/// one that is missing on the best node.
fn shortage(role: &RoleView, candidates: &[Candidate<'_>]) -> Shortage {
    let matching = || candidates.iter().filter(|candidate| candidate.matches(role));
    let largest = |name: &ResourceName| matching().max_by_key(|candidate| candidate.free.get(name));
    let scarce = role.request.iter().find(|(name, amount)| {
        largest(name).is_none_or(|candidate| candidate.free.get(name) < *amount)
    });
    let (resource, candidate) = match scarce {
        Some((name, _)) => (name.clone(), largest(name)),
        None => shortage_on_best_node(role, candidates),
    };
    let offered = candidate.map_or(0, |candidate| candidate.free.get(&resource));
    Shortage {
        needs: role.request.get(&resource),
        largest: offered,
        node: candidate.filter(|_| offered > 0).map(|candidate| candidate.node.name.clone()),
        resource,
        request: role.request.clone(),
    }
}

/// Returns the node that lacks the fewest resources, and the first resource that it lacks.
fn shortage_on_best_node<'a, 'v>(
    role: &RoleView,
    candidates: &'a [Candidate<'v>],
) -> (ResourceName, Option<&'a Candidate<'v>>) {
    let missing = |candidate: &Candidate<'_>| {
        let missing =
            role.request.iter().filter(|(name, amount)| candidate.free.get(name) < *amount);
        missing.map(|(name, _)| name.clone()).collect::<Vec<_>>()
    };
    let matching = candidates.iter().filter(|candidate| candidate.matches(role));
    let best = matching.min_by_key(|candidate| missing(candidate).len());
    // Nothing is missing if one more replica would fit, but the gang needs several.
    let resource = best.and_then(|candidate| missing(candidate).into_iter().next());
    let first = || role.request.iter().next().map(|(name, _)| name.clone());
    (resource.or_else(first).unwrap_or_else(ResourceName::cpu), best)
}
