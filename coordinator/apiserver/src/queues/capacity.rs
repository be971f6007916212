//! What jobs can ask for: GPUs by model, quotas and priority classes. None of it names a node or
//! another namespace, so the members of teams may see it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::queues::{QueueRow, ResourceRow};
use muster_model::annotations::SPARE;
use muster_model::queues::{FlavorName, QueueName, SchedulerConfig, show_amount};
use muster_model::{
    GpuVendor, ISOLATION_LABEL, Namespace, ResourceName, SchedulingPolicy, UserName, has_node_label,
};
use muster_proto::v1 as wire;
use muster_state::State;

use super::{Overview, cluster_queue_key};

/// Returns the GPUs of the cluster, and the quotas and classes of a user in a namespace.
pub fn capacity(
    state: &State,
    namespace: Option<&Namespace>,
    user: &UserName,
    node_selector: &BTreeMap<String, String>,
) -> wire::CapacityReply {
    let mut node_selector = node_selector.clone();
    if namespace.is_some_and(|namespace| state.requires_isolation(namespace)) {
        node_selector.insert(ISOLATION_LABEL.to_owned(), "true".to_owned());
    }
    let mut reply = wire::CapacityReply {
        gpu_models: gpu_models(state),
        node_sizes: node_sizes(state, &node_selector, user),
        matches_gpu_models: true,
        ..Default::default()
    };
    let Some(namespace) = namespace else { return reply };

    let overview = Overview::of(state);
    let mut rows = overview.rows(state);
    rows.retain(|row| row.namespaces.iter().any(|name| name == namespace.as_str()));
    reply.queues = rows.into_iter().map(queue_quotas).collect();
    reply.priority_classes = usable_classes(overview.quotas.config(), namespace, user);
    reply
}

/// Counts the GPUs of each model. A model is listed even if all of its nodes are closed.
pub(crate) fn gpu_models(state: &State) -> Vec<wire::GpuModel> {
    let mut models = BTreeMap::new();
    for (id, node) in state.tables().nodes.iter() {
        let vendor = GpuVendor::of(&node.capacity);
        let resource = vendor.resource();
        let total = node.capacity.get(&resource);
        let name = node.label(vendor.model_label()).cloned().unwrap_or_default();
        if name.is_empty() && total == 0 {
            continue;
        }

        let model = models.entry((name.clone(), resource.clone())).or_insert_with(|| {
            wire::GpuModel { name, resource: resource.to_string(), ..Default::default() }
        });
        let is_spare = node.taints.iter().any(|mark| mark.taint.key == SPARE);
        if node.phase.is_ready() && node.cordoned.is_none() && !is_spare {
            let free = total.saturating_sub(state.reserved(*id).get(&resource));
            model.total = model.total.saturating_add(total);
            model.free = model.free.saturating_add(free);
            model.most_free_on_one_node = model.most_free_on_one_node.max(free);
        }
    }
    models.into_values().collect()
}

/// Counts the nodes of each size, from which `muster run` takes its defaults.
fn node_sizes(
    state: &State,
    selector: &BTreeMap<String, String>,
    user: &UserName,
) -> Vec<wire::NodeSize> {
    let is_guest = !state.is_cluster_owner(user);
    let mut sizes = BTreeMap::new();
    for (_, node) in state.tables().nodes.iter() {
        let labels = if selector.is_empty() { BTreeMap::new() } else { node.all_labels() };
        let is_selected = selector.iter().all(|(key, value)| has_node_label(&labels, key, value));
        let is_closed = node.cordoned.is_some() || is_guest && node.is_owner_only();
        if !is_selected || !node.phase.is_ready() || is_closed {
            continue;
        }
        let vendor = GpuVendor::of(&node.capacity);
        let model = node.label(vendor.model_label());
        // An agent that reports no model only counts the `amd.com/gpu` of its `--capacity`.
        let resource = if model.is_some() { vendor } else { GpuVendor::Nvidia }.resource();
        let gpus = node.capacity.get(&resource);
        let cores = node.capacity.get(&ResourceName::cpu()) / 1000;
        let size = sizes.entry((gpus, cores, model, resource.clone())).or_insert_with(|| {
            let gpu_model = model.cloned().unwrap_or_default();
            wire::NodeSize { count: 0, gpus, cores, gpu_model, gpu_resource: resource.0 }
        });
        size.count += 1;
    }
    sizes.into_values().rev().collect()
}

fn queue_quotas(row: QueueRow) -> wire::QueueQuotas {
    let QueueRow { name, cohort, weight, share, resources, .. } = row;
    let quota = |ResourceRow { flavor, resource, nominal, borrowed, .. }| wire::ResourceQuota {
        flavor,
        resource: resource.0,
        nominal,
        borrowed,
    };
    let quotas = resources.into_iter().map(quota).collect();
    wire::QueueQuotas { name, cohort, weight, share, quotas }
}

fn usable_classes(
    config: &SchedulerConfig,
    namespace: &Namespace,
    user: &UserName,
) -> Vec<wire::UsablePriorityClass> {
    let names: BTreeSet<&String> =
        config.priority_classes.keys().chain(config.workload_priority_classes.keys()).collect();
    let default = config.default_class();

    let mut classes = Vec::new();
    for name in names {
        // `muster run --priority` prefers a WorkloadPriorityClass, as this field does.
        let policy = SchedulingPolicy {
            workload_priority_class: Some(name.clone()),
            ..SchedulingPolicy::default()
        };
        let Ok(priority) = config.priority(&policy, namespace, user) else { continue };
        classes.push(wire::UsablePriorityClass {
            name: name.clone(),
            value: priority.value,
            is_default: default.is_some() && config.priority_classes.get(name) == default,
            never_preempts: priority.never_preempts,
        });
    }
    classes.sort_by_key(|class| Reverse(class.value));
    classes
}

/// Describes the quotas of a queue that a change makes smaller than their use.
pub(crate) fn overuse(
    state: &State,
    old: &SchedulerConfig,
    new: &SchedulerConfig,
    name: &QueueName,
) -> Vec<String> {
    let (Some(before), Some(after)) = (nominal_quotas(old, name), nominal_quotas(new, name)) else {
        return Vec::new();
    };
    let is_any_removed = before.keys().any(|pool| !after.contains_key(pool));
    let mut lowered = after.clone();
    lowered.retain(|pool, nominal| before.get(pool).is_none_or(|before| *nominal < *before));
    if lowered.is_empty() && !is_any_removed {
        return Vec::new();
    }

    let overview = Overview::with_config(state, new.clone());
    let Some(tally) = overview.tallies.get(&cluster_queue_key(name)) else { return Vec::new() };
    if is_any_removed {
        let unlisted = tally.usage.keys().filter(|pool| !after.contains_key(*pool));
        lowered.extend(unlisted.map(|pool| (pool.clone(), 0)));
    }
    let consequence = if new.queues[name].member.parent.is_some() {
        "the rest is now borrowed, and the other queues of the cohort can take it back"
    } else {
        "its running jobs continue, and further jobs wait until they fit into the quota"
    };

    let mut warnings = Vec::new();
    for (pool, nominal) in lowered {
        let used = tally.usage.get(&pool).copied().unwrap_or(0);
        let quota = u128::from(nominal) * 1000;
        let (flavor, resource) = pool;
        if used > quota {
            warnings.push(format!(
                "queue {name} uses {} of {resource} in the flavor {flavor}, more than its new \
                 quota of {}; {consequence}",
                show_amount(&resource, used),
                show_amount(&resource, quota),
            ));
        }
    }
    warnings
}

fn nominal_quotas(
    config: &SchedulerConfig,
    name: &QueueName,
) -> Option<BTreeMap<(FlavorName, ResourceName), u64>> {
    let mut quotas = BTreeMap::new();
    for flavor in config.queues.get(name)?.member.groups.iter().flat_map(|group| &group.flavors) {
        for (resource, quota) in &flavor.quotas {
            quotas.insert((flavor.flavor.clone(), resource.clone()), quota.nominal);
        }
    }
    Some(quotas)
}
