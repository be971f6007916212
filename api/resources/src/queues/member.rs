//! The quotas and the weight of a ClusterQueue or a Cohort.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::ResourceName;
use muster_model::queues::{CohortName, FlavorName, FlavorQuotas, Member, Quota, ResourceGroup};

use super::reference;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema::Type::{self, List, Object as Obj, Quantity, Text};
use crate::schema::{self, Object, used};

/// Kueue's limit for the resource groups of a queue.
const MAX_GROUPS: usize = 16;
/// Kueue's limit for the resources, and for the flavors, of a group.
const MAX_GROUP_ENTRIES: usize = 64;

pub(super) const GROUPS: Type = List(&Obj(&GROUP));

pub(super) static FAIR_SHARING: Object =
    Object { name: "FairSharing", fields: &[used("weight", Quantity)] };

static GROUP: Object = Object {
    name: "ResourceGroup",
    fields: &[used("coveredResources", List(&Text)), used("flavors", List(&Obj(&FLAVOR)))],
};

static FLAVOR: Object = Object {
    name: "FlavorQuotas",
    fields: &[used("name", Text), used("resources", List(&Obj(&QUOTA)))],
};

static QUOTA: Object = Object {
    name: "KueueResourceQuota",
    fields: &[
        used("name", Text),
        used("nominalQuota", Quantity),
        used("borrowingLimit", Quantity),
        used("lendingLimit", Quantity),
    ],
};

/// Reads a `spec`. `parent` is its field that names a cohort.
pub(super) fn read(
    spec: &JsonCursor<'_>,
    parent: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Member {
    let groups = spec.field("resourceGroups");
    check_count(&groups, 0, MAX_GROUPS, findings);
    let mut reader = GroupReader { parent, resources: BTreeSet::new(), flavors: BTreeSet::new() };
    Member {
        parent: reference(parent, findings).map(CohortName),
        groups: groups.items().map(|group| reader.group(&group, findings)).collect(),
        weight: weight(&spec.field("fairSharing"), findings),
    }
}

fn weight(fair_sharing: &JsonCursor<'_>, findings: &mut Findings) -> Option<u64> {
    let field = fair_sharing.field("weight");
    let Some(value) = field.value() else { return fair_sharing.is_set().then_some(1000) };
    let weight = schema::quantity(value).ok()?.millis();
    if weight.is_none() {
        findings.invalid(field.path(), value.clone(), "must be 0 or a positive number");
    }
    weight
}

fn check_count(list: &JsonCursor<'_>, min: usize, max: usize, findings: &mut Findings) {
    match list.items().count() {
        count if count < min => findings.required(list.path(), "list at least one"),
        count if count > max => findings.forbidden(list.path(), format!("list at most {max}")),
        _ => {}
    }
}

/// Reads the groups of one object, in which each resource and each flavor may appear only once.
struct GroupReader<'r, 'm> {
    parent: &'r JsonCursor<'m>,
    resources: BTreeSet<String>,
    flavors: BTreeSet<String>,
}

impl GroupReader<'_, '_> {
    fn group(&mut self, group: &JsonCursor<'_>, findings: &mut Findings) -> ResourceGroup {
        let covered = group.field("coveredResources");
        let flavors = group.field("flavors");
        check_count(&covered, 1, MAX_GROUP_ENTRIES, findings);
        check_count(&flavors, 1, MAX_GROUP_ENTRIES, findings);
        for item in covered.items() {
            let Some(name) = item.text() else { continue };
            if !self.resources.insert(name.to_owned()) {
                findings.duplicate(item.path(), name, "a resource belongs to one group");
            }
            let is_standard = ["cpu", "memory", "ephemeral-storage", "pods"].contains(&name);
            if !is_standard && !name.contains('/') && !name.starts_with("hugepages-") {
                let warning = format!("no job requests {name:?}; GPUs are called nvidia.com/gpu");
                findings.note(item.path(), warning);
            }
        }
        let covered = covered.texts();
        let flavors = flavors.items().map(|flavor| self.flavor(&flavor, &covered, findings));
        ResourceGroup { flavors: flavors.collect() }
    }

    fn flavor(
        &mut self,
        flavor: &JsonCursor<'_>,
        covered: &[String],
        findings: &mut Findings,
    ) -> FlavorQuotas {
        let name_field = flavor.field("name");
        let resources = flavor.field("resources");
        let name = reference(&name_field, findings).unwrap_or_default();
        if name.is_empty() {
            findings.required(name_field.path(), "name a ResourceFlavor");
        } else if !self.flavors.insert(name.clone()) {
            findings.duplicate(name_field.path(), &name, "a flavor belongs to one group");
        }

        let mut quotas = BTreeMap::new();
        for item in resources.items() {
            let field = item.field("name");
            let resource = ResourceName::from(field.text().unwrap_or_default());
            if !covered.contains(&resource.0) {
                let advice = format!("must be one of coveredResources: {}", covered.join(", "));
                findings.invalid(field.path(), resource.0.as_str(), advice);
            } else if quotas
                .insert(resource.clone(), self.quota(&item, &resource, findings))
                .is_some()
            {
                findings.duplicate(field.path(), &resource.0, "give each resource one quota");
            }
        }

        for missing in covered.iter().filter(|name| !quotas.contains_key(&name.as_str().into())) {
            findings
                .required(resources.path(), format!("add a quota for {missing}, even if it is 0"));
        }

        FlavorQuotas { flavor: FlavorName(name), quotas }
    }

    fn quota(
        &self,
        item: &JsonCursor<'_>,
        resource: &ResourceName,
        findings: &mut Findings,
    ) -> Quota {
        let fields =
            ["nominalQuota", "borrowingLimit", "lendingLimit"].map(|name| item.field(name));
        let [nominal, borrowing_limit, lending_limit] =
            fields.each_ref().map(|field| amount(field, resource, findings));
        let [nominal_field, borrowing_field, lending_field] = &fields;
        if !nominal_field.is_set() {
            findings.required(nominal_field.path(), "set the quota; with 0, all use is borrowed");
        }

        for limit in [borrowing_field, lending_field] {
            if limit.is_set() && self.parent.nonempty().is_none() {
                let advice =
                    format!("only the members of a cohort share quota; set {}", self.parent.path());
                findings.forbidden(limit.path(), advice);
            }
        }

        if let Some((nominal, lending_limit)) = nominal.zip(lending_limit)
            && lending_limit > nominal
            // A cohort also lends what its children lend to it.
            && !self.parent.path().as_str().ends_with("parentName")
        {
            let advice = "must be at most the nominalQuota";
            findings.invalid(lending_field.path(), resource.show(lending_limit), advice);
        }

        Quota { nominal: nominal.unwrap_or(0), borrowing_limit, lending_limit }
    }
}

/// Reads a quantity of a resource in its base unit.
pub(super) fn amount(
    field: &JsonCursor<'_>,
    resource: &ResourceName,
    findings: &mut Findings,
) -> Option<u64> {
    let value = field.value()?;
    let amount = resource.amount(schema::quantity(value).ok()?);
    if amount.is_none() {
        let expected = if resource.is_extended() { "a whole number" } else { "a quantity" };
        findings.invalid(field.path(), value.clone(), format!("must be {expected} from 0 to 2^64"));
    }
    amount
}
