//! Changes the named settings of a ClusterQueue, and leaves all others as they are.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::queues::{FlavorName, FlavorQuotas, Quota, ResourceGroup};
use muster_model::{GpuVendor, ObjectMeta, ResourceName};
use serde_json::{Value, json};

use super::{Team, cluster_queue};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// What happens to an optional setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Setting<T> {
    #[default]
    Keep,
    Set(T),
    Unset,
}

/// New quotas of GPUs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GpuQuotas {
    /// The size of the queue's only quota of GPUs, whatever its flavor.
    Total(u64),
    /// One quota for GPUs of any model, in place of all others.
    AnyModel(u64),
    /// Quotas for some models. Those of other models stay, and the one for any model is removed.
    ByModel(Vec<ModelQuota>),
}

/// The quota of one GPU model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModelQuota {
    /// The flavor that selects the nodes with this model.
    pub flavor: FlavorName,
    pub vendor: GpuVendor,
    /// `None` removes the model from the queue.
    pub count: Option<u64>,
}

/// A change to a ClusterQueue. The default changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueueChange {
    pub gpus: Option<GpuQuotas>,
    /// Nominal quotas of resources that have one flavor.
    pub amounts: BTreeMap<ResourceName, Setting<u64>>,
    pub cohort: Setting<String>,
    /// The borrowing limit of each quota of GPUs.
    pub borrow: Setting<u64>,
    /// The lending limit of each quota of GPUs.
    pub lend: Setting<u64>,
    /// The weight in the cohort, as a quantity.
    pub weight: Setting<String>,
    /// The value of `reclaimWithinCohort`.
    pub reclaim: Option<&'static str>,
    pub annotations: BTreeMap<&'static str, Setting<String>>,
}

/// Why a change does not apply to a queue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(
        "it has a quota of GPUs for each of {}, so one number is ambiguous; name the model with \
         `--gpus MODEL=N`, or replace these quotas with `--gpus any=N`",
        .0.join(", ")
    )]
    SeveralModels(Vec<String>),
    #[error("its quotas of {0} depend on other flavors or resources; change them in its manifest")]
    Interdependent(ResourceName),
    #[error("it would have no quota of GPUs left; to allow none, set the quota to 0")]
    LastModel,
    #[error("it has no quota of GPUs to borrow or lend; add `--gpus N`")]
    NoGpus,
    #[error("only the queues of a cohort borrow, lend and have a weight; add `--cohort shared`")]
    NoCohort,
}

impl QueueChange {
    /// The change that gives a queue this many NVIDIA GPUs, as a Profile does.
    pub fn of_nvidia_gpus(count: u64) -> Self {
        let amounts = [(ResourceName::nvidia_gpu(), Setting::Set(count))].into();
        Self { amounts, ..Self::default() }
    }

    /// Changes the manifest of a ClusterQueue. Returns descriptions of the settings that had to be
    /// removed, although the change does not name them.
    ///
    /// # Errors
    /// If the change is ambiguous for this queue, or needs a setting that it lacks.
    pub fn apply(&self, queue: &mut Value) -> Result<Vec<String>, ChangeError> {
        let before = read_groups(queue);
        let mut groups = Groups { groups: before.clone(), removed: Vec::new() };
        match &self.gpus {
            Some(GpuQuotas::Total(count)) => groups.set_total(*count)?,
            Some(GpuQuotas::AnyModel(count)) => groups.set_any_model(*count)?,
            Some(GpuQuotas::ByModel(models)) => groups.set_models(models)?,
            None => {}
        }
        for (resource, amount) in &self.amounts {
            match amount {
                Setting::Keep => {}
                Setting::Set(amount) => groups.set(resource, *amount)?,
                Setting::Unset => groups.remove(resource),
            }
        }
        groups.set_limits(self.borrow, self.lend)?;
        if self.cohort == Setting::Unset {
            groups.remove_limits();
        }

        let Groups { groups, mut removed } = groups;
        removed.extend(self.change_sharing(queue)?);
        if groups != before {
            queue["spec"]["resourceGroups"] = groups.iter().map(render_group).collect();
        }
        for (key, value) in &self.annotations {
            match value {
                Setting::Keep => {}
                Setting::Set(text) => queue.set_annotation(key, text.as_str()),
                Setting::Unset => drop(remove_field(queue, "/metadata/annotations", key)),
            }
        }
        Ok(removed)
    }

    /// Changes the cohort, the weight and the policy for reclaiming. Describes a weight that is
    /// removed with the cohort.
    fn change_sharing(&self, queue: &mut Value) -> Result<Option<String>, ChangeError> {
        let had_cohort = cluster_queue::cohort_of(queue).is_some();
        let mut removed = None;
        if self.cohort != Setting::Keep {
            remove_field(queue, "/spec", "cohort");
            remove_field(queue, "/spec", "cohortName");
        }
        if self.cohort == Setting::Unset {
            let sharing = remove_field(queue, "/spec", "fairSharing").unwrap_or_default();
            if !sharing["weight"].is_null() && sharing["weight"] != "1" {
                removed = Some("the weight".to_owned());
            }
        }

        let spec = &mut queue["spec"];
        if let Setting::Set(cohort) = &self.cohort {
            spec["cohortName"] = cohort.as_str().into();
            if !had_cohort && spec.get("fairSharing").is_none() {
                spec["fairSharing"] = json!({"weight": "1"});
            }
            if !had_cohort && spec["preemption"]["reclaimWithinCohort"].is_null() {
                spec["preemption"]["reclaimWithinCohort"] = "Any".into();
            }
        }
        match &self.weight {
            Setting::Set(weight) => spec["fairSharing"]["weight"] = weight.as_str().into(),
            Setting::Unset if spec.get("fairSharing").is_some() => {
                spec["fairSharing"]["weight"] = "1".into();
            }
            _ => {}
        }
        if let Some(policy) = self.reclaim {
            spec["preemption"]["reclaimWithinCohort"] = policy.into();
        }

        let needs_cohort = matches!(self.borrow, Setting::Set(_))
            || matches!(self.lend, Setting::Set(_))
            || matches!(self.weight, Setting::Set(_));
        if needs_cohort && cluster_queue::cohort_of(queue).is_none() {
            return Err(ChangeError::NoCohort);
        }
        Ok(removed)
    }
}

/// The nominal quota of NVIDIA GPUs of a ClusterQueue, in all flavors together.
pub fn nvidia_gpus(queue: &Value) -> u64 {
    let gpu = ResourceName::nvidia_gpu();
    let flavors = read_groups(queue).into_iter().flat_map(|group| group.flavors);
    let counts = flavors.filter_map(|flavor| Some(flavor.quotas.get(&gpu)?.nominal));
    counts.fold(0, u64::saturating_add)
}

fn read_groups(queue: &Value) -> Vec<ResourceGroup> {
    cluster_queue::read(&JsonCursor::root(queue), &mut Findings::default()).member.groups
}

fn remove_field(object: &mut Value, parent: &str, name: &str) -> Option<Value> {
    object.pointer_mut(parent)?.as_object_mut()?.remove(name)
}

fn is_whole_gpu(resource: &ResourceName) -> bool {
    GpuVendor::ALL.iter().any(|vendor| vendor.resource() == *resource)
}

fn covers(group: &ResourceGroup, resource: &ResourceName) -> bool {
    group.flavors.iter().any(|flavor| flavor.quotas.contains_key(resource))
}

fn is_default(group: &ResourceGroup) -> bool {
    matches!(&group.flavors[..], [only] if only.flavor.0 == Team::FLAVOR)
}

/// A queue cannot lend more than it has.
fn resized(quota: Quota, nominal: u64) -> Quota {
    Quota { nominal, lending_limit: quota.lending_limit.map(|limit| limit.min(nominal)), ..quota }
}

/// The resource groups of a queue while they are changed.
struct Groups {
    groups: Vec<ResourceGroup>,
    removed: Vec<String>,
}

struct GpuEntry {
    flavor: FlavorName,
    resource: ResourceName,
    quota: Quota,
}

impl Groups {
    fn gpu_entries(&self) -> Vec<GpuEntry> {
        let mut entries = Vec::new();
        for quotas in self.groups.iter().flat_map(|group| &group.flavors) {
            for (resource, quota) in quotas.quotas.iter().filter(|(name, _)| is_whole_gpu(name)) {
                let flavor = quotas.flavor.clone();
                entries.push(GpuEntry { flavor, resource: resource.clone(), quota: *quota });
            }
        }
        entries
    }

    /// A quota with the widest limits for borrowing and lending that the queue's GPUs have. New
    /// quotas start from it, so that these limits survive a change of models.
    fn gpu_limits(&self) -> Quota {
        let entries = self.gpu_entries();
        Quota {
            nominal: 0,
            borrowing_limit: entries.iter().filter_map(|entry| entry.quota.borrowing_limit).max(),
            lending_limit: entries.iter().filter_map(|entry| entry.quota.lending_limit).max(),
        }
    }

    fn set_total(&mut self, count: u64) -> Result<(), ChangeError> {
        match &self.gpu_entries()[..] {
            [] => self.set(&ResourceName::nvidia_gpu(), count),
            [only] => self.set(&only.resource, count),
            several => {
                let flavors = several.iter().map(|entry| entry.flavor.0.clone());
                Err(ChangeError::SeveralModels(flavors.collect()))
            }
        }
    }

    fn set_any_model(&mut self, count: u64) -> Result<(), ChangeError> {
        let entries = self.gpu_entries();
        let limits = self.gpu_limits();
        let resource = match entries.first() {
            Some(first) if entries.iter().all(|entry| entry.resource == first.resource) => {
                first.resource.clone()
            }
            _ => ResourceName::nvidia_gpu(),
        };
        for entry in entries {
            if entry.flavor.0 != Team::FLAVOR || entry.resource != resource {
                let GpuEntry { flavor, quota, .. } = &entry;
                self.removed.push(format!("the quota of {} GPUs of {flavor}", quota.nominal));
            }
            self.remove(&entry.resource);
        }
        self.add_to_default(&resource, resized(limits, count))
    }

    fn set_models(&mut self, models: &[ModelQuota]) -> Result<(), ChangeError> {
        let limits = self.gpu_limits();
        // Jobs under a quota for any model would take the GPUs that another quota promises.
        let default_group = self.groups.iter().find(|group| is_default(group)).cloned();
        for (resource, quota) in default_group.iter().flat_map(|group| &group.flavors[0].quotas) {
            if is_whole_gpu(resource) {
                self.removed.push(format!("the quota of {} GPUs of any model", quota.nominal));
                self.remove(resource);
            }
        }

        for ModelQuota { flavor, vendor, count } in models {
            let resource = vendor.resource();
            let known = self.groups.iter().position(|group| covers(group, &resource));
            let index = known.unwrap_or_else(|| {
                self.groups.push(ResourceGroup::default());
                self.groups.len() - 1
            });
            let flavors = &mut self.groups[index].flavors;
            let has_other_resources = flavors.iter().any(|other| other.quotas.len() > 1);
            let position = flavors.iter().position(|other| other.flavor == *flavor);
            match (position, count) {
                (Some(position), Some(count)) => {
                    let quota = flavors[position].quotas.entry(resource).or_default();
                    *quota = resized(*quota, *count);
                }
                (None, None) => {}
                _ if has_other_resources => return Err(ChangeError::Interdependent(resource)),
                (Some(position), None) => drop(flavors.remove(position)),
                (None, Some(count)) => {
                    let quotas = [(resource, resized(limits, *count))].into();
                    flavors.push(FlavorQuotas { flavor: flavor.clone(), quotas });
                }
            }
            self.groups.retain(|group| !group.flavors.is_empty());
        }

        if self.gpu_entries().is_empty() { Err(ChangeError::LastModel) } else { Ok(()) }
    }

    /// Sets the nominal quota of a resource that has at most one flavor.
    fn set(&mut self, resource: &ResourceName, nominal: u64) -> Result<(), ChangeError> {
        let Some(group) = self.groups.iter_mut().find(|group| covers(group, resource)) else {
            return self.add_to_default(resource, Quota { nominal, ..Quota::default() });
        };
        match &mut group.flavors[..] {
            [only] => {
                let quota = only.quotas.entry(resource.clone()).or_default();
                *quota = resized(*quota, nominal);
                Ok(())
            }
            several if is_whole_gpu(resource) => {
                let flavors = several.iter().map(|quotas| quotas.flavor.0.clone());
                Err(ChangeError::SeveralModels(flavors.collect()))
            }
            _ => Err(ChangeError::Interdependent(resource.clone())),
        }
    }

    fn add_to_default(&mut self, resource: &ResourceName, quota: Quota) -> Result<(), ChangeError> {
        if let Some(group) = self.groups.iter_mut().find(|group| is_default(group)) {
            group.flavors[0].quotas.insert(resource.clone(), quota);
            return Ok(());
        }

        // A flavor belongs to one group.
        let flavor = FlavorName(Team::FLAVOR.to_owned());
        if self.groups.iter().flat_map(|group| &group.flavors).any(|other| other.flavor == flavor) {
            return Err(ChangeError::Interdependent(resource.clone()));
        }
        let quotas = [(resource.clone(), quota)].into();
        self.groups.push(ResourceGroup { flavors: vec![FlavorQuotas { flavor, quotas }] });
        Ok(())
    }

    fn remove(&mut self, resource: &ResourceName) {
        for group in &mut self.groups {
            for flavor in &mut group.flavors {
                flavor.quotas.remove(resource);
            }
            group.flavors.retain(|flavor| !flavor.quotas.is_empty());
        }
        self.groups.retain(|group| !group.flavors.is_empty());
    }

    fn set_limits(&mut self, borrow: Setting<u64>, lend: Setting<u64>) -> Result<(), ChangeError> {
        let entries = self.gpu_entries().len();
        if entries == 0 && [borrow, lend].iter().any(|limit| matches!(limit, Setting::Set(_))) {
            return Err(ChangeError::NoGpus);
        }

        let changed = |setting, old| match setting {
            Setting::Keep => old,
            Setting::Set(limit) => Some(limit),
            Setting::Unset => None,
        };
        for flavor in self.groups.iter_mut().flat_map(|group| &mut group.flavors) {
            for (_, quota) in flavor.quotas.iter_mut().filter(|(name, _)| is_whole_gpu(name)) {
                quota.borrowing_limit = changed(borrow, quota.borrowing_limit);
                quota.lending_limit = changed(lend, quota.lending_limit);
                // One limit for several models may exceed the quotas of some.
                if entries > 1 {
                    *quota = resized(*quota, quota.nominal);
                }
            }
        }
        Ok(())
    }

    fn remove_limits(&mut self) {
        let before = self.groups.clone();
        let flavors = self.groups.iter_mut().flat_map(|group| &mut group.flavors);
        for quota in flavors.flat_map(|flavor| flavor.quotas.values_mut()) {
            *quota = Quota { nominal: quota.nominal, ..Quota::default() };
        }
        if self.groups != before {
            self.removed.push("the limits for borrowing and lending".to_owned());
        }
    }
}

fn render_group(group: &ResourceGroup) -> Value {
    let first = group.flavors.iter().take(1);
    let covered: Vec<&ResourceName> = first.flat_map(|flavor| flavor.quotas.keys()).collect();
    let render_flavor = |flavor: &FlavorQuotas| {
        let resources: Vec<Value> = flavor.quotas.iter().map(render_quota).collect();
        json!({"name": flavor.flavor, "resources": resources})
    };
    let flavors: Vec<Value> = group.flavors.iter().map(render_flavor).collect();
    json!({"coveredResources": covered, "flavors": flavors})
}

fn render_quota((resource, quota): (&ResourceName, &Quota)) -> Value {
    let mut item = json!({"name": resource, "nominalQuota": quantity(resource, quota.nominal)});
    for (field, limit) in
        [("borrowingLimit", quota.borrowing_limit), ("lendingLimit", quota.lending_limit)]
    {
        if let Some(limit) = limit {
            item[field] = quantity(resource, limit).into();
        }
    }
    item
}

/// An amount as a person would write it, such as `512Gi`, unless that form is rounded.
fn quantity(resource: &ResourceName, amount: u64) -> String {
    let shown = resource.show(amount);
    if shown.contains('.') { resource.quantity(amount) } else { shown }
}
