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
use muster_model::{MetaField, ObjectMeta, StatusCondition, StatusConditions, is_dns1035_label};
use serde_json::{Value, json};

pub(crate) use fields::{ALGORITHM, OBJECTIVE};

use crate::action::Action;
use crate::admission::{AdmitContext, AdmitJob};
use crate::experiments::{TRIALS, TrialPhase};
use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, InvalidName, Properties};
use crate::status::status_cell;

/// The group and the version of experiments, trials and suggestions.
pub(crate) const INFO: ResourceInfo = ResourceInfo {
    group: "kubeflow.org",
    version: "v1beta1",
    categories: &["all", "kubeflow", "katib"],
    subresources: &[Subresource::STATUS],
    ..ResourceInfo::NAMESPACED
};

/// The column with the type of the last condition, which is the object's current state.
pub(crate) const TYPE: Column = Column::text("Type", |object, _| {
    StatusConditions::of(object).iter().next_back().map_or("", StatusCondition::kind).into()
});
/// The column with the status of the last condition.
pub(crate) const STATUS: Column = Column::text("Status", |object, _| {
    status_cell(StatusConditions::of(object).iter().next_back())
});

/// Maximum length of an experiment's name, from which trial names are derived.
const MAX_NAME_LEN: usize = 40;

/// The finalizers of Katib's controllers, which nothing in Muster would remove.
const FINALIZERS: [&str; 2] = ["update-prometheus-metrics", "clean-metrics-in-db"];

pub(crate) struct Experiment;

impl Definition for Experiment {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Experiment",
                plural: "experiments",
                singular: "experiment",
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    TYPE,
                    STATUS,
                    Column::AGE,
                    Column::at("Trials", "/status/trials").wide(),
                    Column::at("Best", "/status/currentOptimalTrial/bestTrialName").wide(),
                ]
            },
            spec: Some(&fields::SPEC),
            starts_jobs: true,
            annotation_scopes: &[Scope::Experiment],
            ..Properties::DEFAULT
        }
    }

    fn actions(&self) -> Vec<Action> {
        vec![
            Action::new("budget").with_count("/spec/maxTrialCount"),
            Action::new("suspend").setting("/spec/suspend", true),
            Action::new("resume").setting("/spec/suspend", false),
            Action::new("stop").setting("/spec/terminate", true),
        ]
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        if !is_dns1035_label(name) {
            return Err(InvalidName::Experiment);
        }
        if name.len() > MAX_NAME_LEN {
            return Err(InvalidName::TooLong { limit: MAX_NAME_LEN });
        }
        Ok(())
    }

    fn check_in(
        &self,
        experiment: &JsonCursor<'_>,
        context: &AdmitContext,
        admit_job: AdmitJob,
        findings: &mut Findings,
    ) {
        let mut with_defaults = experiment.value().cloned().unwrap_or_default();
        defaults::fill(&mut with_defaults);
        let with_defaults = JsonCursor::root(&with_defaults);
        let spec = with_defaults.field("spec");
        if !spec.is_set() {
            return findings.required(spec.path(), "describe what is to be tried");
        }
        budget::check(&spec, findings);
        check_objective(&spec.field("objective"), findings);
        let invalid_parameters = parameters::check(&spec, findings);
        algorithm::check(&spec, &invalid_parameters, &context.services, findings);
        template::check(&with_defaults, context, admit_job, findings);
        collector::check(&spec.field("metricsCollectorSpec"), context, admit_job, findings);
    }

    fn check_new_values(&self, stored: Option<&Value>, new: &Value, findings: &mut Findings) {
        let mut with_defaults = new.clone();
        defaults::fill(&mut with_defaults);
        let root = JsonCursor::root(&with_defaults);
        budget::check_new_counts(stored, &root.field("spec"), findings);
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        budget::check_change(old, new, findings);
    }

    fn normalize(&self, experiment: &mut Value) {
        defaults::fill(experiment);
        remove_katib_finalizers(experiment);
    }

    fn show(&self, experiment: &mut Value, view: &ObjectView<'_>) {
        // The controller's private state is of no use to clients.
        if let Some(status) = experiment["status"].as_object_mut() {
            status.shift_remove("memory");
        }
        let mut lists = json!({});
        for trial in (view.owned_by)(view.uid) {
            if trial.resource != TRIALS {
                continue;
            }
            let list = match TrialPhase::named(trial.phase) {
                Some(TrialPhase::Running) => "runningTrialList",
                Some(TrialPhase::Succeeded) => "succeededTrialList",
                Some(TrialPhase::Failed) => "failedTrialList",
                Some(TrialPhase::Killed) => "killedTrialList",
                Some(TrialPhase::EarlyStopped) => "earlyStoppedTrialList",
                Some(TrialPhase::MetricsUnavailable) => "metricsUnavailableTrialList",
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

/// Removes Katib's finalizers.
pub(crate) fn remove_katib_finalizers(object: &mut Value) {
    let Some(Value::Array(finalizers)) = object.metadata_mut().get_mut(MetaField::Finalizers.key())
    else {
        return;
    };
    finalizers.retain(|finalizer| !FINALIZERS.iter().any(|known| finalizer == known));
    if finalizers.is_empty() {
        object.remove_meta(MetaField::Finalizers);
    }
}

fn check_objective(objective: &JsonCursor<'_>, findings: &mut Findings) {
    if !objective.is_set() {
        return findings.required(objective.path(), "must be specified");
    }

    let kind = objective.field("type");
    let types = ["minimize", "maximize"];
    match kind.nonempty() {
        None => findings.required(kind.path(), "must be minimize or maximize"),
        Some(text) if !types.contains(&text) => findings.not_supported(kind.path(), text, &types),
        Some(_) => {}
    }

    let metric = objective.field("objectiveMetricName");
    if metric.nonempty().is_none() {
        findings.required(metric.path(), "must be specified");
    }

    let additional = objective.field("additionalMetricNames");
    if let Some(name) = metric.nonempty()
        && additional.texts().iter().any(|other| other == name)
    {
        findings.invalid(
            additional.path(),
            additional.texts(),
            "should not contain spec.objective.objectiveMetricName",
        );
    }

    for strategy in objective.field("metricStrategies").items() {
        let value = strategy.field("value");
        let known = ["min", "max", "latest"];
        let name = strategy.field("name");
        let is_collected = |name: &str| {
            metric.text() == Some(name) || additional.texts().iter().any(|other| other == name)
        };
        if !name.text().is_some_and(is_collected) {
            let note =
                "has no effect: this metric is not collected; add it to additionalMetricNames";
            findings.note(name.path(), note);
        }

        if value.nonempty().is_none() {
            findings.required(value.path(), "must be min, max or latest");
        }
        if let Some(text) = value.nonempty().filter(|text| !known.contains(text)) {
            findings.not_supported(value.path(), text, &known);
        }
    }
}
