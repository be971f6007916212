//! Places one gang: all of its replicas, or none.
//!
//! Ranks communicate fastest on one node, so a gang gets as few nodes as possible. The remaining
//! replicas of a role go to the smallest node that fits them all, or else to the node that fits the
//! most. Larger requests go first, as in best-fit decreasing bin packing. Ranks are then numbered
//! node by node. A role that requests spreading gets as many nodes as possible instead.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_model::{GangView, NodeId, NodeRules, Resources, RoleView};

use crate::candidate::Candidate;

/// The nodes of all ranks, or how much of the gang fits.
pub(crate) enum Fit<'a> {
    /// The node of each rank, in rank order.
    Whole(Vec<NodeId>),
    /// Only some replicas fit.
    Partial {
        /// The number of replicas that fit.
        placed: u32,
        /// The index of the role that does not fit as a whole.
        role: usize,
        /// The nodes, after placing those that fit.
        remaining: Vec<Candidate<'a>>,
    },
}

/// Tries to place a gang. Reserves resources on the candidates only if all of it fits.
pub(crate) fn fit<'a>(gang: &GangView, candidates: &mut Vec<Candidate<'a>>) -> Fit<'a> {
    let is_spread = gang.roles.iter().any(|role| role.spread && role.replicas > 1);
    if !is_spread && let Some(nodes) = fit_on_one_node(gang, candidates) {
        return Fit::Whole(nodes);
    }
    let mut tentative = candidates.clone();
    let mut used = BTreeSet::new();
    let mut nodes: Vec<Vec<NodeId>> = vec![Vec::new(); gang.roles.len()];
    let mut placed = 0;
    for index in largest_first(gang) {
        let role = &gang.roles[index];
        nodes[index] = match role.spread {
            true => spread_role(role, &mut tentative),
            false => place_role(role, &mut tentative, &mut used),
        };
        placed += nodes[index].len() as u32;
        if nodes[index].len() < role.replicas as usize {
            return Fit::Partial { placed, role: index, remaining: tentative };
        }
    }
    *candidates = tentative;
    Fit::Whole(nodes.concat())
}

/// Like [`fit`], but adds as many of the gang's optional replicas as fit. If they are spread, each
/// needs its own node.
pub(crate) fn fit_most<'a>(gang: &GangView, candidates: &mut Vec<Candidate<'a>>) -> Fit<'a> {
    let (Some(last), 1..) = (gang.roles.last(), gang.optional) else {
        return fit(gang, candidates);
    };
    let with_extra = |extra: u32| {
        let mut larger = gang.clone();
        larger.roles[gang.roles.len() - 1].replicas += extra;
        larger
    };
    let (mut low, mut high) = (0, gang.optional);
    if last.spread {
        let nodes = candidates.iter().filter(|candidate| candidate.count(last) > 0).count() as u32;
        high = high.min(nodes.saturating_sub(last.replicas));
    }
    while low < high {
        let extra = (low + high).div_ceil(2);
        match fit(&with_extra(extra), &mut candidates.clone()) {
            Fit::Whole(_) => low = extra,
            Fit::Partial { .. } => high = extra - 1,
        }
    }
    fit(&with_extra(low), candidates)
}

/// Places the whole gang on the best node that fits it, if there is one.
fn fit_on_one_node(gang: &GangView, candidates: &mut [Candidate<'_>]) -> Option<Vec<NodeId>> {
    let mut sum = Resources::new();
    for role in &gang.roles {
        for (name, amount) in role.request.iter() {
            let total = amount.saturating_mul(u64::from(role.replicas));
            sum.set(name.clone(), sum.get(name).saturating_add(total));
        }
    }
    let size: u32 = gang.roles.iter().map(|role| role.replicas).sum();
    let whole = RoleView {
        name: gang.roles.first()?.name.clone(),
        replicas: 1,
        request: sum,
        rules: NodeRules::default(),
        spread: false,
    };
    let roles = || gang.roles.iter().filter(|role| role.replicas > 0);
    let is_allowed = |candidate: &Candidate<'_>| {
        roles().all(|role| candidate.matches(role) && !candidate.is_last_resort(role))
    };
    let best = candidates
        .iter_mut()
        .filter(|candidate| candidate.fits(&whole.request) && is_allowed(candidate))
        .min_by_key(|candidate| candidate.score(&whole, 1, false))?;
    best.reserve(&whole.request, 1);
    best.replicas = best.replicas.saturating_add(size - 1);
    Some(vec![best.node.id; size as usize])
}

/// Returns the indexes of the roles, sorted by their device and CPU requests in descending order.
fn largest_first(gang: &GangView) -> Vec<usize> {
    let mut order: Vec<usize> = (0..gang.roles.len()).collect();
    let weight = |role: &RoleView| {
        let devices: u64 =
            role.request.iter().filter(|(name, _)| name.is_extended()).map(|(_, n)| n).sum();
        (devices, role.request.get(&muster_model::ResourceName::cpu()))
    };
    order.sort_by_key(|index| Reverse(weight(&gang.roles[*index])));
    order
}

/// Like [`place_role`], but uses as many nodes as possible.
fn spread_role(role: &RoleView, candidates: &mut [Candidate<'_>]) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    loop {
        // Each round gives one replica to every node that has room.
        let remaining = role.replicas as usize - nodes.len();
        let mut fit: Vec<_> =
            candidates.iter_mut().filter(|candidate| candidate.count(role) > 0).collect();
        if fit.iter().any(|candidate| !candidate.is_last_resort(role)) {
            fit.retain(|candidate| !candidate.is_last_resort(role));
        }
        if remaining == 0 || fit.is_empty() {
            break;
        }
        fit.sort_by_key(|candidate| candidate.score(role, 1, false));
        for candidate in fit.into_iter().take(remaining) {
            candidate.reserve(&role.request, 1);
            nodes.push(candidate.node.id);
        }
    }
    nodes.sort_unstable();
    nodes
}

/// Places as many replicas of a role as fit, and returns their nodes in rank order.
fn place_role(
    role: &RoleView,
    candidates: &mut [Candidate<'_>],
    used: &mut BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    let mut remaining = role.replicas;
    while remaining > 0 {
        // Nodes that the role avoids (`PreferNoSchedule`) are used only if no other node fits.
        let fits = |candidate: &Candidate<'_>| candidate.count(role) > 0;
        let is_preferred = |candidate: &Candidate<'_>| !candidate.is_last_resort(role);
        let any_preferred =
            candidates.iter().any(|candidate| is_preferred(candidate) && fits(candidate));
        let is_usable = |candidate: &&mut Candidate<'_>| is_preferred(candidate) || !any_preferred;
        let fits_rest = candidates
            .iter_mut()
            .filter(is_usable)
            .filter(|candidate| candidate.count(role) >= remaining)
            .min_by_key(|candidate| {
                candidate.score(role, remaining, used.contains(&candidate.node.id))
            });
        let best = match fits_rest {
            Some(candidate) => Some(candidate),
            None => candidates
                .iter_mut()
                .filter(is_usable)
                .filter(|candidate| fits(candidate))
                .max_by_key(|candidate| (candidate.count(role), Reverse(candidate.node.id))),
        };
        let Some(candidate) = best else { break };
        let count = candidate.count(role).min(remaining);
        candidate.reserve(&role.request, count);
        used.insert(candidate.node.id);
        nodes.extend(std::iter::repeat_n(candidate.node.id, count as usize));
        remaining -= count;
    }
    nodes
}
