//! Experiment (`kubeflow.org/v1beta1`): a search for the best parameters of a job, as Katib has it.

mod algorithm;
mod budget;
mod collector;
mod defaults;
mod fields;
mod parameters;
mod template;
#[cfg(test)]
mod tests;

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::annotations::Scope;
use muster_model::is_dns1035_label;
use serde_json::{Value, json};

pub(super) use fields::{ALGORITHM, OBJECTIVE};

use crate::action::Action;
use crate::admit::AdmitContext;
use crate::experiment::TRIALS;
use crate::findings::Findings;
use crate::node::Node;
use crate::object::ObjectView;
use crate::resource::{Definition, InvalidName};
use crate::schema::Object;

/// The group and the version of experiments, trials and suggestions.
pub(super) const INFO: ResourceInfo = ResourceInfo {
    group: "kubeflow.org",
    version: "v1beta1",
    categories: &["all", "kubeflow", "katib"],
    subresources: &[Subresource::STATUS],
    ..ResourceInfo::NAMESPACED
};

/// The type of the last condition, which is where an object stands.
pub(super) const TYPE: Column = Column::text("Type", |object, _| last(object, "type"));
/// Whether it holds.
pub(super) const STATUS: Column = Column::text("Status", |object, _| last(object, "status"));

fn last(object: &Value, field: &str) -> Value {
    let last = object["status"]["conditions"].as_array().and_then(|all| all.last());
    last.map_or_else(|| "".into(), |condition| condition[field].clone())
}

/// So long can a name be: trials are called after it.
const LONGEST: usize = 40;

/// What Katib's controllers wait for when an object is deleted. Nobody here would take them off.
const FINALIZERS: [&str; 2] = ["update-prometheus-metrics", "clean-metrics-in-db"];

pub(super) struct Experiment;

impl Definition for Experiment {
    fn info(&self) -> ResourceInfo {
        ResourceInfo { kind: "Experiment", plural: "experiments", singular: "experiment", ..INFO }
    }

    fn columns(&self) -> &'static [Column] {
        const {
            &[
                Column::NAME,
                TYPE,
                STATUS,
                Column::AGE,
                Column::at("Trials", "/status/trials").wide(),
                Column::at("Best", "/status/currentOptimalTrial/bestTrialName").wide(),
            ]
        }
    }

    fn spec(&self) -> Option<&'static Object> {
        Some(&fields::SPEC)
    }

    fn starts_jobs(&self) -> bool {
        true
    }

    fn annotation_scopes(&self) -> &'static [Scope] {
        &[Scope::Experiment]
    }

    fn actions(&self) -> Vec<Action> {
        vec![Action::new("budget").with_count("/spec/maxTrialCount")]
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        if !is_dns1035_label(name) {
            return Err(InvalidName::Experiment);
        }
        if name.len() > LONGEST {
            return Err(InvalidName::TooLong { limit: LONGEST });
        }
        Ok(())
    }

    fn check_in(&self, experiment: &Node<'_>, context: &AdmitContext, to: &mut Findings) {
        let mut whole = experiment.value().cloned().unwrap_or_default();
        defaults::fill(&mut whole);
        let whole = Node::root(&whole);
        let spec = whole.field("spec");
        if !spec.is_set() {
            return to.required(spec.path(), "describe what is to be tried");
        }
        budget::check(&spec, to);
        objective(&spec.field("objective"), to);
        let wrong = parameters::check(&spec, to);
        algorithm::check(&spec, &wrong, &context.services, to);
        template::check(&whole, context, to);
        collector::check(&spec.field("metricsCollectorSpec"), to);
    }

    fn check_change(&self, old: &Node<'_>, new: &Node<'_>, to: &mut Findings) {
        budget::check_change(old, new, to);
    }

    fn normalize(&self, experiment: &mut Value) {
        defaults::fill(experiment);
        without_finalizers(experiment);
    }

    fn show(&self, experiment: &mut Value, view: &ObjectView<'_>) {
        // What its controller remembers is of no use to others.
        if let Some(status) = experiment["status"].as_object_mut() {
            status.shift_remove("memory");
        }
        let mut lists = json!({});
        for trial in (view.owned_by)(view.uid) {
            if trial.resource != TRIALS {
                continue;
            }
            let list = match trial.phase {
                "Running" => "runningTrialList",
                "Succeeded" => "succeededTrialList",
                "Failed" => "failedTrialList",
                "Killed" => "killedTrialList",
                "EarlyStopped" => "earlyStoppedTrialList",
                "MetricsUnavailable" => "metricsUnavailableTrialList",
                _ => "pendingTrialList",
            };
            match &mut lists[list] {
                Value::Array(names) => names.push(trial.name.into()),
                none => *none = json!([trial.name]),
            }
        }
        if let (Some(status), Value::Object(lists)) = (experiment["status"].as_object_mut(), lists)
        {
            status.extend(lists);
        }
    }
}

/// Takes off what only Katib's own controllers would take off.
pub(super) fn without_finalizers(object: &mut Value) {
    let Some(metadata) = object["metadata"].as_object_mut() else { return };
    let Some(Value::Array(finalizers)) = metadata.get_mut("finalizers") else { return };
    finalizers.retain(|one| !FINALIZERS.iter().any(|known| one == known));
    if finalizers.is_empty() {
        metadata.shift_remove("finalizers");
    }
}

fn objective(objective: &Node<'_>, to: &mut Findings) {
    if !objective.is_set() {
        return to.required(objective.path(), "must be specified");
    }
    let kind = objective.field("type");
    let types = ["minimize", "maximize"];
    match kind.nonempty() {
        None => to.required(kind.path(), "must be minimize or maximize"),
        Some(text) if !types.contains(&text) => to.not_supported(kind.path(), text, &types),
        Some(_) => {}
    }
    let metric = objective.field("objectiveMetricName");
    if metric.nonempty().is_none() {
        to.required(metric.path(), "must be specified");
    }
    let additional = objective.field("additionalMetricNames");
    if let Some(name) = metric.nonempty()
        && additional.texts().iter().any(|one| one == name)
    {
        to.invalid(
            additional.path(),
            additional.texts(),
            "should not contain spec.objective.objectiveMetricName",
        );
    }
    for strategy in objective.field("metricStrategies").items() {
        let value = strategy.field("value");
        let known = ["min", "max", "latest"];
        if let Some(text) = value.nonempty().filter(|text| !known.contains(text)) {
            to.not_supported(value.path(), text, &known);
        }
    }
}
