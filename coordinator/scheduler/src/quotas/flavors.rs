//! Which flavors a job can use, in which order it tries them, and what they mean for its nodes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use muster_model::queues::{Flavor, FlavorQuotas, QueueWait, ResourceGroup};
use muster_model::{
    Admission, JobView, LabelRule, NodeRules, NodeTerm, ResourceName, RoleView, Rule,
    TopologyRequest,
};

use super::{Fit, QueueId, QuotaClaim, Quotas, Request};

/// Limit for the combinations of flavors that a job tries.
const MAX_CHOICES: usize = 64;

impl Quotas {
    fn groups(&self, queue: Option<QueueId>) -> &[ResourceGroup] {
        queue.map_or(&[], |id| &self.queue(id).member.groups)
    }

    /// The quotas of the flavor that is chosen in each resource group.
    pub(super) fn chosen<'a>(
        &'a self,
        queue: Option<QueueId>,
        flavors: &'a [usize],
    ) -> impl Iterator<Item = &'a FlavorQuotas> {
        self.groups(queue)
            .iter()
            .zip(flavors)
            .filter_map(|(group, &index)| group.flavors.get(index))
    }

    /// The combinations of flavors that a job can use, in the queue's order.
    pub(super) fn flavor_choices(
        &self,
        queue: Option<QueueId>,
        job: &JobView,
        request: &Request,
    ) -> Result<Vec<Vec<usize>>, QueueWait> {
        let mut choices = vec![Vec::new()];
        let Some(id) = queue else { return Ok(choices) };
        let no_flavor = |resource: &ResourceName, reasons| QueueWait::NoFlavor {
            queue: self.queue_name(id).clone(),
            resource: resource.clone(),
            reasons,
        };

        // A queue limits only the resources that it lists, but it never gives out GPUs unlimited.
        let shared_gpu = (request.gpu_share > 0).then(ResourceName::nvidia_gpu);
        let requested = request.resources.iter().map(|(name, _)| name).chain(&shared_gpu);
        for gpu in requested.filter(|name| name.is_nvidia_device() || name.0.ends_with("/gpu")) {
            let mut flavors = self.groups(queue).iter().flat_map(|group| &group.flavors);
            if !flavors.any(|flavor| flavor.quotas.contains_key(gpu)) {
                return Err(no_flavor(gpu, Vec::new()));
            }
        }

        for group in self.groups(queue) {
            let mut covered = group.flavors.iter().take(1).flat_map(|flavor| flavor.quotas.keys());
            let Some(resource) = covered.rfind(|name| request.amount(name) > 0) else {
                for choice in choices.iter_mut() {
                    choice.push(0);
                }
                continue;
            };

            let mut longer = Vec::new();
            let mut reasons = Vec::new();
            for choice in &choices {
                let roles = self.roles_with(queue, choice, &job.roles);
                for (index, quotas) in group.flavors.iter().enumerate() {
                    let mut users = roles.iter().filter(|role| uses(role, quotas));
                    match users.find_map(|role| self.mismatch(quotas, role, job)) {
                        Some(reason) if reasons.contains(&reason) => {}
                        Some(reason) => reasons.push(reason),
                        None => longer.push([choice.as_slice(), &[index]].concat()),
                    }
                }
            }

            if longer.is_empty() {
                return Err(no_flavor(resource, reasons));
            }
            longer.truncate(MAX_CHOICES);
            choices = longer;
        }

        Ok(choices)
    }

    /// Why a role cannot use a flavor.
    fn mismatch(&self, quotas: &FlavorQuotas, role: &RoleView, job: &JobView) -> Option<String> {
        let name = &quotas.flavor;
        let rules = &role.rules;
        let flavor = self.config.flavors.get(name)?;
        let forbidding = flavor.node_taints.iter().filter(|taint| taint.effect.forbids());
        for taint in forbidding {
            if !rules.tolerates(taint) && !flavor.tolerations.iter().any(|own| own.covers(taint)) {
                return Some(format!("{name} has the taint {taint}, which is not tolerated"));
            }
        }

        for (key, value) in &flavor.node_labels {
            if let Some(wanted) = rules.selector.get(key).filter(|wanted| *wanted != value) {
                return Some(format!("{name} has the label {key}={value}, not {wanted}"));
            }
        }

        // Rules for labels that the flavor does not set are left to the nodes.
        let could_hold = |term: &NodeTerm| {
            term.labels.iter().all(|label| {
                flavor.node_labels.get(&label.key).is_none_or(|value| label.rule.holds(Some(value)))
            })
        };
        if rules.affinity.as_ref().is_some_and(|assignment| !assignment.iter().any(could_hold)) {
            return Some(format!("{name} does not match the required node affinity"));
        }

        let levels = self.levels_of(flavor)?;
        role.topology.iter().chain(&job.policy.topology).find_map(|request| match request {
            TopologyRequest::Required(level) if !levels.contains(level) => {
                Some(format!("{name} has the topology levels {}, not {level}", levels.join(", ")))
            }
            _ => None,
        })
    }

    fn levels_of(&self, flavor: &Flavor) -> Option<&Vec<String>> {
        self.config.topologies.get(flavor.topology.as_ref()?)
    }

    /// The flavors of a job that holds resources: those of its admission if the queue still has
    /// them, or else the first that match its node.
    pub(super) fn held_flavors(
        &self,
        queue: Option<QueueId>,
        admission: Option<&Admission>,
        node_labels: Option<&BTreeMap<String, String>>,
    ) -> Vec<usize> {
        let is_admitted = |quotas: &FlavorQuotas| {
            let admitted = |resource| admission?.flavors.get(resource);
            quotas.quotas.keys().any(|resource| admitted(resource) == Some(&quotas.flavor))
        };
        let matches_node = |quotas: &FlavorQuotas| {
            let flavor = self.config.flavors.get(&quotas.flavor);
            flavor.zip(node_labels).is_some_and(|(flavor, labels)| {
                flavor.node_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            })
        };
        let choose = |group: &ResourceGroup| {
            let admitted = group.flavors.iter().position(is_admitted);
            admitted.or_else(|| group.flavors.iter().position(matches_node)).unwrap_or(0)
        };
        self.groups(queue).iter().map(choose).collect()
    }

    /// A job's roles with the node labels and tolerations of a claim's flavors. A flavor applies to
    /// the roles that request one of its resources.
    pub fn roles<'a>(&self, claim: &QuotaClaim, roles: &'a [RoleView]) -> Cow<'a, [RoleView]> {
        self.roles_with(claim.assignment.queue, &claim.flavors, roles)
    }

    fn roles_with<'a>(
        &self,
        queue: Option<QueueId>,
        flavors: &[usize],
        roles: &'a [RoleView],
    ) -> Cow<'a, [RoleView]> {
        let mut roles = Cow::Borrowed(roles);
        for quotas in self.chosen(queue, flavors) {
            let flavor = self.config.flavors.get(&quotas.flavor);
            let Some(flavor) = flavor.filter(|flavor| **flavor != Flavor::default()) else {
                continue;
            };
            for role in roles.to_mut().iter_mut().filter(|role| uses(role, quotas)) {
                role.rules.selector.extend(flavor.node_labels.clone());
                role.rules.tolerations.extend(flavor.tolerations.iter().cloned());
                if let Some(levels) = self.levels_of(flavor) {
                    require_labels(&mut role.rules, levels);
                }
            }
        }
        roles
    }

    /// The levels of the Topology of a claim's flavors, from the widest to the narrowest, or none.
    pub fn topology_levels(&self, claim: &QuotaClaim) -> &[String] {
        let chosen = self.chosen(claim.assignment.queue, &claim.flavors);
        let mut flavors = chosen.filter_map(|quotas| self.config.flavors.get(&quotas.flavor));
        flavors.find_map(|flavor| self.levels_of(flavor)).map_or(&[], Vec::as_slice)
    }

    /// The indexes of a job's claims with their fit, in the order in which its queue tries them. A
    /// claim that needs preemption precedes one that fits only if the queue asks for that.
    pub fn ranked(&self, claims: &[QuotaClaim]) -> Vec<(usize, Fit)> {
        let mut ranked: Vec<_> = claims.iter().map(|claim| self.fit(claim)).enumerate().collect();
        let Some(queue) = claims.first().and_then(|claim| claim.assignment.queue) else {
            return ranked;
        };
        let policy = self.queue(queue).fungibility;
        ranked.sort_by_key(|&(index, fit)| {
            let preempts = !fit.fits();
            let borrows = self.would_borrow(&claims[index]);
            let ends_search = (!preempts
                || policy.preempts_early && claims[index].assignment.can_preempt)
                && !(borrows && policy.avoids_borrowing);
            match (ends_search, policy.prefers_preemption) {
                (true, _) => (false, false, false),
                (false, true) => (true, borrows, preempts),
                (false, false) => (true, preempts, borrows),
            }
        });
        ranked
    }
}

fn uses(role: &RoleView, quotas: &FlavorQuotas) -> bool {
    let request = Request::default().with(role, 1);
    quotas.quotas.keys().any(|resource| request.amount(resource) > 0)
}

/// Restricts a role to the nodes that have all of these labels.
fn require_labels(rules: &mut NodeRules, keys: &[String]) {
    for term in rules.affinity.get_or_insert_with(|| vec![NodeTerm::default()]) {
        let exists = |key: &String| LabelRule { key: key.clone(), rule: Rule::Exists };
        term.labels.extend(keys.iter().map(exists));
    }
}
