//! A first-fit scheduler for tests that depend on where replicas go. It never preempts or grows.

use std::collections::BTreeMap;

use muster_model::{
    Action, Admission, Demand, JobId, JobView, NodeId, Placement, Rank, Resources, RoleView, Slot,
};
use muster_state::State;

/// Returns the action that places or repairs a job, if there is one.
pub(crate) fn action(state: &State, job: JobId) -> Option<Action> {
    let view = state.job_view(job)?;
    let mut free: BTreeMap<NodeId, Resources> = BTreeMap::new();
    for (id, node) in state.tables().nodes.iter() {
        free.insert(*id, node.capacity.saturating_sub(&state.reserved(*id)));
    }

    let mut take = |role: &RoleView| {
        free.iter_mut().find_map(|(id, free)| {
            let node = state.node_view(*id)?;
            let is_allowed = node.closed().or_else(|| role.rules.obstacle(node.facts())).is_none();
            (is_allowed && free.checked_sub(&role.request)).then_some(Slot::from(*id))
        })
    };

    let roles = view.roles.iter().flat_map(|role| (0..role.replicas).map(move |_| role));
    match view.demand {
        Demand::Gang => {
            let mut slots: Vec<Slot> = roles.map(&mut take).collect::<Option<_>>()?;
            slots.extend((0..view.optional).map_while(|_| take(view.roles.last()?)));
            Some(Action::Bind(placement(&view, slots)))
        }
        Demand::Replicas(count) => {
            let slots: Vec<Slot> = (0..count).map_while(|_| take(&view.roles[0])).collect();
            (!slots.is_empty()).then(|| Action::Extend(placement(&view, slots)))
        }
        Demand::Repair { min_size, max_size, .. } => {
            let roles = roles.chain(view.roles.last().into_iter().cycle());
            let slot = |(rank, role)| {
                let kept = view.placed.iter().find(|replica| replica.rank == Rank(rank));
                kept.map(|replica| replica.slot).or_else(|| take(role))
            };
            let slots: Vec<Option<Slot>> = (0..max_size).zip(roles).map(slot).collect();
            let fixed: u32 = view.roles.iter().rev().skip(1).map(|role| role.replicas).sum();
            let has_fixed = slots.iter().take(fixed as usize).all(Option::is_some);
            let slots: Vec<Slot> = slots.into_iter().flatten().collect();
            Some(if has_fixed && slots.len() as u32 >= min_size {
                Action::Rebind(placement(&view, slots))
            } else {
                Action::Requeue { job, attempt: view.attempt }
            })
        }
        Demand::Satisfied | Demand::Blocked(_) | Demand::Growth => None,
    }
}

fn placement(job: &JobView, slots: Vec<Slot>) -> Placement {
    Placement { job: job.id, attempt: job.attempt, slots, admission: Admission::default() }
}
