//! Warns about GPU models that no node has, and about quotas that cannot be kept by model.

use muster_model::queues::{ClusterQueue, FlavorName, QueueName, SchedulerConfig};
use muster_model::{GangSpec, GpuVendor, Namespace, Rule};
use muster_state::State;

use crate::queues::gpu_models;

const VENDORS: [GpuVendor; 2] = [GpuVendor::Nvidia, GpuVendor::Amd];

/// Warns if a role accepts only models that no node has, or that its queue does not list.
pub(super) fn of_job(
    state: &State,
    config: &SchedulerConfig,
    gang: &GangSpec,
    namespace: &Namespace,
) -> Option<String> {
    let queue = config.open_queue(&gang.scheduling, namespace).ok().flatten();
    for role in &gang.roles {
        let rules = role.pod.node_rules();
        for vendor in VENDORS {
            let label = vendor.model_label();
            let has_gpus = role.pod.request().get(&vendor.resource()) > 0;
            let selected = rules.selector.get(label).map(std::slice::from_ref);
            // Any one of several terms may be enough.
            let terms = rules.affinity.iter().filter(|terms| terms.len() == 1).flatten();
            let required = terms.flat_map(|term| &term.labels).filter(|rule| rule.key == label);
            let listed = required.filter_map(|required| match &required.rule {
                Rule::In(models) => Some(models.as_slice()),
                _ => None,
            });
            let mut choices = selected.into_iter().chain(listed);
            let problem = choices.find_map(|models| {
                let problem = unknown(state, label, models);
                if problem.is_some() || !has_gpus {
                    return problem;
                }
                unlisted(config, queue?, vendor, models)
            });
            if let Some(problem) = problem {
                return Some(format!("the job will wait: {problem}"));
            }
        }
    }
    None
}

/// The quotas of a vendor's GPUs in a queue, each with the model that its flavor selects.
fn quotas_of<'c>(
    config: &'c SchedulerConfig,
    name: &QueueName,
    vendor: GpuVendor,
) -> Vec<(Option<&'c String>, u64)> {
    let groups = config.queues.get(name).into_iter().flat_map(|queue| &queue.member.groups);
    let quotas = groups.flat_map(|group| &group.flavors).filter_map(|quotas| {
        let model = config.flavors.get(&quotas.flavor)?.node_labels.get(vendor.model_label());
        Some((model, quotas.quotas.get(&vendor.resource())?.nominal))
    });
    quotas.collect()
}

fn unlisted(
    config: &SchedulerConfig,
    queue: &QueueName,
    vendor: GpuVendor,
    models: &[String],
) -> Option<String> {
    let mut listed = Vec::new();
    for (model, _) in quotas_of(config, queue, vendor) {
        listed.push(model.filter(|model| !models.contains(model))?.as_str());
    }
    (!listed.is_empty()).then(|| {
        format!(
            "queue {queue} has no quota of {}; use {}, or ask an admin for that quota",
            models.join(" or "),
            listed.join(" or ")
        )
    })
}

/// Warns about new quotas of a model that exceed what all nodes have of it.
pub(super) fn above_capacity(
    state: &State,
    before: &SchedulerConfig,
    config: &SchedulerConfig,
    name: &QueueName,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for vendor in VENDORS {
        let old = quotas_of(before, name, vendor);
        for quota in quotas_of(config, name, vendor).into_iter().filter(|new| !old.contains(new)) {
            let (Some(model), nominal) = quota else { continue };
            let nodes = state.tables().nodes.iter().map(|(_, node)| node);
            let total = nodes
                .filter(|node| node.label(vendor.model_label()) == Some(model))
                .map(|node| node.capacity.get(&vendor.resource()))
                .fold(0, u64::saturating_add);
            // A model that no node has gets a warning with its flavor.
            if total > 0 && nominal > total {
                warnings.push(format!(
                    "queue {name} has a quota of {nominal} GPUs, but the cluster has only {total} \
                     {model}; lower the quota, or add nodes"
                ));
            }
        }
    }
    warnings
}

/// Warns if a flavor is for a model that no node has.
pub(super) fn of_flavor(state: &State, config: &SchedulerConfig, name: &str) -> Option<String> {
    let labels = &config.flavors.get(&FlavorName(name.to_owned()))?.node_labels;
    let problem = VENDORS
        .map(GpuVendor::model_label)
        .into_iter()
        .find_map(|label| unknown(state, label, std::slice::from_ref(labels.get(label)?)))?;
    Some(format!("no job can run in the flavor {name}: {problem}"))
}

fn unknown(state: &State, label: &str, models: &[String]) -> Option<String> {
    let nodes = &state.tables().nodes;
    let is_known =
        nodes.iter().any(|(_, node)| node.label(label).is_some_and(|model| models.contains(model)));
    // Before the first node joins, nothing is known about its GPUs.
    if is_known || nodes.is_empty() {
        return None;
    }

    let mut known: Vec<String> = gpu_models(state).into_iter().map(|model| model.name).collect();
    known.retain(|name| !name.is_empty());
    let advice = if known.is_empty() {
        "no node reports the model of its GPUs".to_owned()
    } else {
        format!("write the full name of a model: {}", known.join(", "))
    };
    Some(format!("no node has the label {label}={}; {advice}", models.join(" or ")))
}

/// Warns if a cohort has quotas by model beside quotas for any model. Quota is lent and taken back
/// only within one flavor.
pub(super) fn of_queue(config: &SchedulerConfig, name: &QueueName) -> Option<String> {
    let queue = config.queues.get(name)?;
    let cohort = queue.member.parent.as_ref()?;
    let is_by_model = has_quotas_by_model(config, queue)?;
    let mut others = config.queues.iter().filter(|(_, q)| q.member.parent.as_ref() == Some(cohort));
    let (other, _) =
        others.find(|(_, other)| has_quotas_by_model(config, other) == Some(!is_by_model))?;
    let [by_model, any_model] = if is_by_model { [name, other] } else { [other, name] };
    Some(format!(
        "queue {by_model} has quotas by GPU model and queue {any_model} has not, so they lend each \
         other no GPUs, and {any_model} can occupy those of {by_model}; give all queues of the \
         cohort {cohort} quotas by model"
    ))
}

/// Returns `None` for a queue without GPUs, or with flavors that select nodes in other ways.
fn has_quotas_by_model(config: &SchedulerConfig, queue: &ClusterQueue) -> Option<bool> {
    let mut flavors = queue.member.groups.iter().flat_map(|group| &group.flavors);
    let quotas = flavors.find(|flavor| flavor.quotas.keys().any(|resource| resource.is_gpu()))?;
    let labels = &config.flavors.get(&quotas.flavor)?.node_labels;
    if VENDORS.iter().any(|vendor| labels.contains_key(vendor.model_label())) {
        return Some(true);
    }
    labels.is_empty().then_some(false)
}
