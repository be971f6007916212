//! Which flavors a job can use, in which order it tries them, and what they mean for its nodes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use muster_model::queues::{Flavor, FlavorName, FlavorQuotas, QueueWait, ResourceGroup};
use muster_model::{
    Admission, GpuVendor, JobView, LabelRule, NodeRules, NodeTerm, Rank, ResourceName, RoleFlavors,
    RoleIndex, RoleView, Rule, TopologyRequest, has_gpu_model,
};

use super::tree::UNKNOWN_FLAVOR;
use super::{Fit, QueueId, QuotaClaim, Quotas, RoleRequest};

/// Limit for the combinations of flavors that a job tries.
const MAX_CHOICES: usize = 64;

/// For each resource group of a queue, the index of a flavor. Indexes beyond the group's flavors
/// count on through all flavors, for running jobs whose flavor the queue does not list.
type Choice = Vec<usize>;

type Labels = BTreeMap<String, String>;

/// The flavor from which a job takes the resources of a group.
#[derive(Clone, Copy)]
pub(super) struct Chosen<'a> {
    pub(super) flavor: &'a FlavorName,
    pub(super) group: &'a ResourceGroup,
}

/// The choice of each role with its first rank, or a single choice for all roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Flavors(Arc<[(Rank, Choice)]>);

impl Flavors {
    fn new(roles: &[RoleView], mut choices: Vec<Choice>) -> Self {
        if choices.windows(2).all(|pair| pair[0] == pair[1]) {
            return Self(Arc::new([(Rank(0), choices.pop().unwrap_or_default())]));
        }
        Self(first_ranks(roles).zip(choices).collect())
    }

    pub(super) fn of_role(&self, role: RoleIndex) -> &[usize] {
        &self.0.get(role.0).unwrap_or(&self.0[0]).1
    }
}

/// The roles that request the same resources of a group and can use the same flavors. They get
/// one flavor, so that the workers of a gang do not end up on different GPU models.
struct Alike<'a> {
    resources: Vec<&'a ResourceName>,
    usable: Vec<usize>,
    roles: Vec<usize>,
}

impl Quotas {
    fn groups(&self, queue: Option<QueueId>) -> &[ResourceGroup] {
        queue.map_or(&[], |id| &self.queue(id).member.groups)
    }

    /// The flavor that is chosen in each resource group.
    pub(super) fn chosen<'a>(
        &'a self,
        queue: Option<QueueId>,
        flavors: &'a [usize],
    ) -> impl Iterator<Item = Chosen<'a>> {
        self.groups(queue).iter().zip(flavors).filter_map(|(group, &index)| {
            let flavor = match group.flavors.get(index) {
                Some(quotas) => &quotas.flavor,
                None => self.forest.flavors.get(index - group.flavors.len())?,
            };
            Some(Chosen { flavor, group })
        })
    }

    /// Each flavor that any role of a claim has.
    pub(super) fn all_chosen<'a>(&'a self, claim: &'a QuotaClaim) -> Vec<&'a FlavorName> {
        let mut all = Vec::new();
        for (_, choice) in claim.flavors.0.iter() {
            for Chosen { flavor, .. } in self.chosen(claim.assignment.queue, choice) {
                if !all.contains(&flavor) {
                    all.push(flavor);
                }
            }
        }
        all
    }

    /// See [`Admission::role_flavors`].
    pub(super) fn role_flavors(&self, claim: &QuotaClaim) -> Vec<RoleFlavors> {
        if claim.flavors.0.len() == 1 {
            return Vec::new();
        }
        let of_role = |(first_rank, choice): &(Rank, Choice)| {
            let flavors = self.chosen(claim.assignment.queue, choice).flat_map(|chosen| {
                covered(chosen.group).map(move |resource| (resource.clone(), chosen.flavor.clone()))
            });
            RoleFlavors { first_rank: *first_rank, flavors: flavors.collect() }
        };
        claim.flavors.0.iter().map(of_role).collect()
    }

    /// The combinations of flavors that a job can use, in the queue's order. Within a resource
    /// group, those with one flavor for all roles come first.
    pub(super) fn flavor_choices(
        &self,
        queue: Option<QueueId>,
        job: &JobView,
    ) -> Result<Vec<Flavors>, QueueWait> {
        let Some(id) = queue else { return Ok(vec![Flavors::new(&[], Vec::new())]) };
        let no_flavor = |resource: &ResourceName, reasons| QueueWait::NoFlavor {
            queue: self.queue_name(id).clone(),
            resource: resource.clone(),
            reasons,
        };
        let add = |sum: RoleRequest, role: &RoleView| sum.with(role, role.replicas);
        let request = job.roles.iter().fold(RoleRequest::default(), add);

        // A queue limits only the resources that it lists, but it never gives out GPUs unlimited.
        let shared_gpu = (request.gpu_share > 0).then(ResourceName::nvidia_gpu);
        let requested = request.resources.iter().map(|(name, _)| name).chain(&shared_gpu);
        for gpu in requested.filter(|name| name.is_nvidia_device() || name.0.ends_with("/gpu")) {
            let mut flavors = self.groups(queue).iter().flat_map(|group| &group.flavors);
            if !flavors.any(|flavor| flavor.quotas.contains_key(gpu)) {
                return Err(no_flavor(gpu, Vec::new()));
            }
        }

        // Each combination has the choice of each role.
        let mut combinations = vec![vec![Choice::new(); job.roles.len()]];
        for group in self.groups(queue) {
            let Some(resource) = covered(group).rfind(|name| request.amount(name) > 0) else {
                for choice in combinations.iter_mut().flatten() {
                    choice.push(0);
                }
                continue;
            };

            let mut longer = Vec::new();
            let mut reasons = Vec::new();
            for choices in &combinations {
                let roles = self.roles_with(queue, &job.roles, |role| &choices[role.0]);
                let alike = self.alike(group, &roles, job, &mut reasons);
                for flavors in assignments(&alike, roles.len()) {
                    let extend = |(choice, flavor): (&Choice, usize)| {
                        [choice.as_slice(), &[flavor]].concat()
                    };
                    longer.push(choices.iter().zip(flavors).map(extend).collect());
                }
            }

            if longer.is_empty() {
                return Err(no_flavor(resource, reasons));
            }
            longer.truncate(MAX_CHOICES);
            combinations = longer;
        }

        Ok(combinations.into_iter().map(|choices| Flavors::new(&job.roles, choices)).collect())
    }

    /// Groups the roles that need a flavor of a resource group, and adds why they cannot use
    /// the others to `reasons`.
    fn alike<'g>(
        &self,
        group: &'g ResourceGroup,
        roles: &[RoleView],
        job: &JobView,
        reasons: &mut Vec<String>,
    ) -> Vec<Alike<'g>> {
        let mut all: Vec<Alike<'_>> = Vec::new();
        for (index, role) in roles.iter().enumerate() {
            let request = RoleRequest::default().with(role, 1);
            let resources: Vec<_> =
                covered(group).filter(|name| request.amount(name) > 0).collect();
            if resources.is_empty() {
                continue;
            }

            let mut usable = Vec::new();
            let mut mismatches = Vec::new();
            for (flavor, quotas) in group.flavors.iter().enumerate() {
                match self.mismatch(quotas, role, job) {
                    Some(reason) => mismatches.push(reason),
                    None => usable.push(flavor),
                }
            }
            if usable.is_empty() {
                mismatches.retain(|reason| !reasons.contains(reason));
                reasons.extend(mismatches);
            }

            match all
                .iter_mut()
                .find(|other| other.resources == resources && other.usable == usable)
            {
                Some(other) => other.roles.push(index),
                None => all.push(Alike { resources, usable, roles: vec![index] }),
            }
        }
        all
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

        let product = (GpuVendor::ALL.iter())
            .find_map(|vendor| flavor.node_labels.get_key_value(vendor.model_label()));
        if let Some((key, value)) = product
            && !rules.gpu_models.is_empty()
            && !has_gpu_model(&flavor.node_labels, &rules.gpu_models)
        {
            return Some(format!(
                "{name} has the label {key}={value}, which the job does not accept"
            ));
        }

        // Rules for labels that the flavor does not set are left to the nodes.
        let excluded_label = |term: &NodeTerm| {
            term.labels.iter().find_map(|label| {
                let (key, value) = flavor.node_labels.get_key_value(&label.key)?;
                (!label.rule.holds(Some(value))).then_some((key, value))
            })
        };
        if let Some(terms) = &rules.affinity
            && terms.iter().all(|term| excluded_label(term).is_some())
        {
            return Some(match terms.first().and_then(excluded_label) {
                Some((key, value)) => {
                    format!("{name} has the label {key}={value}, which the job does not accept")
                }
                None => format!("{name} does not match the required node affinity"),
            });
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
    /// them, or else those of its nodes. `node_labels` are those of one node of each role.
    pub(super) fn held_flavors(
        &self,
        queue: Option<QueueId>,
        job: &JobView,
        admission: Option<&Admission>,
        node_labels: &[Option<&Labels>],
    ) -> Flavors {
        let Some(id) = queue else { return Flavors::new(&[], Vec::new()) };
        let of_roles = |rank, roles: Range<usize>| -> Choice {
            let admitted = admission.map(|admission| admission.flavors_of(rank));
            let choose = |group: &ResourceGroup| {
                let admitted = covered(group).find_map(|resource| admitted?.get(resource));
                let listed =
                    group.flavors.iter().position(|quotas| Some(&quotas.flavor) == admitted);
                listed.unwrap_or_else(|| {
                    let users = roles.clone().filter(|role| uses(&job.roles[*role], group));
                    let labels = users.rev().find_map(|role| *node_labels.get(role)?);
                    self.flavor_of_node(id, group, admitted, labels)
                })
            };
            self.groups(queue).iter().map(choose).collect()
        };

        if admission.is_none_or(|admission| admission.role_flavors.is_empty()) {
            return Flavors::new(&job.roles, vec![of_roles(Rank(0), 0..job.roles.len())]);
        }
        let ranks = first_ranks(&job.roles).enumerate();
        Flavors::new(&job.roles, ranks.map(|(role, rank)| of_roles(rank, role..role + 1)).collect())
    }

    /// The first flavor of a group that matches a node. If there is none, the job borrows a flavor
    /// that its queue does not list, preferably one that others in the cohort can reclaim.
    fn flavor_of_node(
        &self,
        queue: QueueId,
        group: &ResourceGroup,
        admitted: Option<&FlavorName>,
        labels: Option<&Labels>,
    ) -> usize {
        if admitted.is_none() && labels.is_none() {
            return 0;
        }
        let matches_node = |name: &FlavorName| {
            self.config.flavors.get(name).zip(labels).is_some_and(|(flavor, labels)| {
                flavor.node_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            })
        };
        if let Some(index) = group.flavors.iter().position(|quotas| matches_node(&quotas.flavor)) {
            return index;
        }

        let root = self.forest.root(queue);
        let is_lent = |name: &FlavorName| {
            let mut pools = covered(group).filter_map(|resource| self.forest.pool(resource, name));
            matches_node(name) && pools.any(|pool| self.forest.account(root, pool).quota > 0)
        };
        let all = &self.forest.flavors;
        let own = all.iter().position(|name| Some(name) == admitted);
        let lent = own.filter(|own| is_lent(&all[*own])).or_else(|| all.iter().position(is_lent));
        group.flavors.len() + lent.or(own).unwrap_or(UNKNOWN_FLAVOR)
    }

    /// A job's roles with the node labels and tolerations of a claim's flavors. A flavor applies to
    /// the roles that request one of its resources.
    pub fn roles<'a>(&self, claim: &QuotaClaim, roles: &'a [RoleView]) -> Cow<'a, [RoleView]> {
        self.roles_with(claim.assignment.queue, roles, |role| claim.flavors.of_role(role))
    }

    fn roles_with<'a, 'c>(
        &self,
        queue: Option<QueueId>,
        roles: &'a [RoleView],
        choice_of: impl Fn(RoleIndex) -> &'c [usize],
    ) -> Cow<'a, [RoleView]> {
        let mut roles = Cow::Borrowed(roles);
        for index in 0..roles.len() {
            for chosen in self.chosen(queue, choice_of(RoleIndex(index))) {
                let Some(flavor) = self.config.flavors.get(chosen.flavor) else { continue };
                if *flavor == Flavor::default() || !uses(&roles[index], chosen.group) {
                    continue;
                }
                let rules = &mut roles.to_mut()[index].rules;
                rules.selector.extend(flavor.node_labels.clone());
                rules.tolerations.extend(flavor.tolerations.iter().cloned());
                if let Some(levels) = self.levels_of(flavor) {
                    require_labels(rules, levels);
                }
            }
        }
        roles
    }

    /// The levels of the Topology of a claim's flavors, from the widest to the narrowest, or none.
    pub fn topology_levels(&self, claim: &QuotaClaim) -> &[String] {
        let chosen = self.all_chosen(claim).into_iter();
        let mut flavors = chosen.filter_map(|name| self.config.flavors.get(name));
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

pub(super) fn covered(group: &ResourceGroup) -> impl DoubleEndedIterator<Item = &ResourceName> {
    group.flavors.first().into_iter().flat_map(|flavor| flavor.quotas.keys())
}

fn first_ranks(roles: &[RoleView]) -> impl Iterator<Item = Rank> {
    roles.iter().scan(0, |next: &mut u32, role| {
        Some(Rank(std::mem::replace(next, next.saturating_add(role.replicas))))
    })
}

/// The ways to give each role a flavor of one resource group. A role that needs none gets that of
/// the first role that does.
fn assignments(all: &[Alike<'_>], roles: usize) -> Vec<Vec<usize>> {
    let Some((first, others)) = all.split_first() else { return vec![vec![0; roles]] };
    let mut mixed: Vec<Vec<usize>> = first.usable.iter().map(|index| vec![*index; roles]).collect();
    let mut found = mixed.clone();
    found.retain(|flavors| others.iter().all(|alike| alike.usable.contains(&flavors[0])));

    for alike in others {
        let mut longer = Vec::new();
        for earlier in mixed.iter().take(MAX_CHOICES) {
            for flavor in &alike.usable {
                let mut flavors = earlier.clone();
                for role in &alike.roles {
                    flavors[*role] = *flavor;
                }
                longer.push(flavors);
            }
        }
        mixed = longer;
    }
    mixed.retain(|flavors| !found.contains(flavors));
    found.extend(mixed);
    found
}

fn uses(role: &RoleView, group: &ResourceGroup) -> bool {
    let request = RoleRequest::default().with(role, 1);
    covered(group).any(|resource| request.amount(resource) > 0)
}

/// Restricts a role to the nodes that have all of these labels.
fn require_labels(rules: &mut NodeRules, keys: &[String]) {
    for term in rules.affinity.get_or_insert_with(|| vec![NodeTerm::default()]) {
        let exists = |key: &String| LabelRule { key: key.clone(), rule: Rule::Exists };
        term.labels.extend(keys.iter().map(exists));
    }
}
