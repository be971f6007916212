//! Plans all waiting gangs.

use std::collections::BTreeMap;

use muster_model::{GangView, JobId, Placement, Timestamp, View, Wait};

use crate::candidate::{all_empty, schedulable};
use crate::explain::{PartialFit, explain};
use crate::fit::{Fit, fit, fit_most};
use crate::policy::Policy;

/// The result of planning.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// Gangs that can be placed, all at the same time.
    pub placements: Vec<Placement>,
    /// Why each of the other gangs has to wait.
    pub waits: BTreeMap<JobId, Wait>,
}

/// Places as many waiting gangs as fit, oldest first. Younger gangs may overtake one that does not
/// fit until it has waited for [`Policy::starvation_timeout`]. After that they only get nodes that it could
/// not use.
#[must_use]
pub fn plan(view: &View, policy: &Policy, now: Timestamp) -> Plan {
    let mut nodes = schedulable(view);
    let mut plan = Plan::default();
    let mut gangs: Vec<&GangView> = view.waiting.iter().collect();
    gangs.sort_by_key(|gang| (gang.since, gang.job));
    let mut reserved_for: Option<JobId> = None;
    for gang in gangs {
        // This gang is waiting for something other than nodes, so it does not hold back others.
        if !gang.missing_refs.is_empty() {
            plan.waits
                .insert(gang.job, Wait::MissingRefs { missing_refs: gang.missing_refs.clone() });
            continue;
        }
        match fit_most(gang, &mut nodes) {
            Fit::Whole(nodes) => {
                plan.placements.push(Placement { job: gang.job, attempt: gang.attempt, nodes });
            }
            Fit::Partial { placed, role, remaining } => {
                if let Some(job) = reserved_for {
                    plan.waits.insert(gang.job, Wait::BehindOlder { job });
                    if now.since(gang.since) >= policy.starvation_timeout
                        && nodes.iter().any(|node| node.could_hold(gang))
                        && fits_empty_cluster(gang, view)
                    {
                        nodes.retain(|node| !node.could_hold(gang));
                    }
                    continue;
                }
                let wait = explain(view, gang, &PartialFit { placed, role, remaining });
                let is_starving = now.since(gang.since) >= policy.starvation_timeout;
                if is_starving && matches!(wait, Wait::NotEnoughFree { .. }) {
                    reserved_for = Some(gang.job);
                    nodes.retain(|node| !node.could_hold(gang));
                }
                plan.waits.insert(gang.job, wait);
            }
        }
    }
    plan
}

fn fits_empty_cluster(gang: &GangView, view: &View) -> bool {
    matches!(fit(gang, &mut all_empty(view)), Fit::Whole(_))
}

#[cfg(test)]
mod tests;
