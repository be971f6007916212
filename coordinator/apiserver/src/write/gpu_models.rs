//! Warns about GPU models that no node has, and about quotas that cannot be kept by model.

use muster_model::annotations::GPU_MODEL;
use muster_model::queues::{ClusterQueue, FlavorName, QueueName, SchedulerConfig};
use muster_model::{GangSpec, GpuVendor, Namespace, RoleSpec, Rule, selects_gpu_product};
use muster_state::State;

use crate::queues::gpu_models;

const NO_MODELS: &str = "no node reports the model of its GPUs";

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
        if let Some(problem) = unavailable(state, config, queue, role, &rules.gpu_models) {
            return Some(format!("the job will wait: {problem}"));
        }

        for vendor in GpuVendor::ALL {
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
                if let Some(problem) = unknown(state, label, models) {
                    return Some(format!(
                        "{problem}. The annotation {GPU_MODEL} takes short names"
                    ));
                }
                if has_gpus { unlisted(config, queue?, vendor, models) } else { None }
            });
            if let Some(problem) = problem {
                return Some(format!("the job will wait: {problem}"));
            }
        }
    }
    None
}

/// Says why a role cannot get any of the models that its annotation names.
fn unavailable(
    state: &State,
    config: &SchedulerConfig,
    queue: Option<&QueueName>,
    role: &RoleSpec,
    models: &[String],
) -> Option<String> {
    if models.is_empty() || state.tables().nodes.is_empty() {
        return None;
    }

    let known = product_names(state);
    let mut matching = known.clone();
    matching.retain(|product| models.iter().any(|model| selects_gpu_product(model, product)));
    if matching.is_empty() {
        let advice = if known.is_empty() {
            NO_MODELS.to_owned()
        } else {
            format!("nodes have {}", known.join(", "))
        };
        return Some(format!("no node has the GPU model {}; {advice}", models.join(" or ")));
    }

    let request = role.pod.request();
    let vendor = GpuVendor::ALL.into_iter().find(|vendor| request.get(&vendor.resource()) > 0)?;
    unlisted(config, queue?, vendor, &matching)
}

fn product_names(state: &State) -> Vec<String> {
    let names = gpu_models(state).into_iter().map(|model| model.name);
    names.filter(|name| !name.is_empty()).collect()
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
    for vendor in GpuVendor::ALL {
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
    let problem = GpuVendor::ALL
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

    let known = product_names(state);
    let advice = if known.is_empty() {
        NO_MODELS.to_owned()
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
    if GpuVendor::ALL.iter().any(|vendor| labels.contains_key(vendor.model_label())) {
        return Some(true);
    }
    labels.is_empty().then_some(false)
}
