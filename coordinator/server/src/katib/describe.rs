//! Converts a stored experiment and its trials to Katib's messages.

use muster_controllers::Experiments;
use muster_kinds::experiments::{
    ExperimentStatus, Observed, Setting, TRIALS, TrialPhase, TrialStatus, UNAVAILABLE,
};
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::{ObjectKey, ObjectMeta};
use muster_proto::katib as wire;
use muster_state::State;
use serde_json::Value;

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn count(value: &Value) -> i32 {
    value.as_i64().and_then(|count| i32::try_from(count).ok()).unwrap_or_default()
}

/// Builds the request that describes an experiment and its trials to a service. Returns `None`
/// if the experiment is gone.
pub(super) fn describe(
    state: &State,
    key: &ObjectKey,
) -> Result<Option<wire::GetSuggestionsRequest>, UnreadableStatus> {
    let objects = &state.tables().objects;
    let Some(experiment) = objects.get(key) else { return Ok(None) };
    let manifest: Value = experiment.manifest(key)?;
    let spec = &manifest["spec"];
    let status = ExperimentStatus::read(key, experiment.status.as_deref())?;

    let mut trials: Vec<_> = state
        .owned_index(&experiment.uid)
        .into_iter()
        .flat_map(|owned| owned.objects())
        .filter(|key| key.resource == TRIALS)
        .filter_map(|key| Some((objects.get(key)?, key)))
        .collect();

    // Uids begin with the trial number, so this sorts by creation order.
    trials.sort_by(|(left, _), (right, _)| left.uid.cmp(&right.uid));
    let total = status.trials_started() as usize;
    let requested = Experiments::wanted(state, key);
    let number = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);

    let mut described = Vec::new();
    for (object, key) in trials {
        let status = TrialStatus::read(key, object.status.as_deref())?;
        described.extend(trial(&key.name, object, &object.manifest(key)?, status, spec));
    }

    Ok(Some(wire::GetSuggestionsRequest {
        experiment: Some(wire::Experiment {
            name: key.name.clone(),
            spec: Some(experiment_spec(spec, &status.memory.settings)),
        }),
        trials: described,
        current_request_number: number(requested),
        total_request_number: number(total + requested),
    }))
}

fn experiment_spec(spec: &Value, saved_settings: &[Setting]) -> wire::ExperimentSpec {
    let algorithm = &spec["algorithm"];
    // Settings returned by the service override those in the experiment.
    let mut settings: Vec<wire::AlgorithmSetting> = Vec::new();
    let given = items(&algorithm["algorithmSettings"])
        .map(|setting| (text(&setting["name"]), text(&setting["value"])));
    let saved = saved_settings.iter().map(|setting| (setting.name.clone(), setting.value.clone()));
    for (name, value) in given.chain(saved) {
        match settings.iter_mut().find(|existing| existing.name == name) {
            Some(existing) => existing.value = value,
            None => settings.push(wire::AlgorithmSetting { name, value }),
        }
    }

    let parameters = items(&spec["parameters"]).map(parameter).collect();
    let nas = &spec["nasConfig"];
    wire::ExperimentSpec {
        parameter_specs: Some(wire::experiment_spec::ParameterSpecs { parameters }),
        objective: Some(objective(spec)),
        algorithm: Some(wire::AlgorithmSpec {
            algorithm_name: text(&algorithm["algorithmName"]),
            algorithm_settings: settings,
        }),
        early_stopping: spec.get("earlyStopping").map(|stopping| wire::EarlyStoppingSpec {
            algorithm_name: text(&stopping["algorithmName"]),
            algorithm_settings: items(&stopping["algorithmSettings"])
                .map(|setting| wire::EarlyStoppingSetting {
                    name: text(&setting["name"]),
                    value: text(&setting["value"]),
                })
                .collect(),
        }),
        parallel_trial_count: count(&spec["parallelTrialCount"]),
        max_trial_count: count(&spec["maxTrialCount"]),
        nas_config: nas.is_object().then(|| {
            let operation = |operation: &Value| wire::Operation {
                operation_type: text(&operation["operationType"]),
                parameter_specs: Some(wire::operation::ParameterSpecs {
                    parameters: items(&operation["parameters"]).map(parameter).collect(),
                }),
            };

            let graph = &nas["graphConfig"];
            wire::NasConfig {
                graph_config: Some(wire::GraphConfig {
                    num_layers: count(&graph["numLayers"]),
                    input_sizes: items(&graph["inputSizes"]).map(count).collect(),
                    output_sizes: items(&graph["outputSizes"]).map(count).collect(),
                }),
                operations: Some(wire::nas_config::Operations {
                    operation: items(&nas["operations"]).map(operation).collect(),
                }),
            }
        }),
    }
}

fn objective(spec: &Value) -> wire::ObjectiveSpec {
    let objective = &spec["objective"];
    let direction = match objective["type"].as_str() {
        Some("maximize") => wire::ObjectiveType::Maximize,
        _ => wire::ObjectiveType::Minimize,
    };
    wire::ObjectiveSpec {
        r#type: direction.into(),
        goal: objective["goal"].as_f64().unwrap_or_default(),
        objective_metric_name: text(&objective["objectiveMetricName"]),
        additional_metric_names: items(&objective["additionalMetricNames"]).map(text).collect(),
    }
}

fn parameter(parameter: &Value) -> wire::ParameterSpec {
    let space = &parameter["feasibleSpace"];
    let kind = match parameter["parameterType"].as_str() {
        Some("double") => wire::ParameterType::Double,
        Some("int") => wire::ParameterType::Int,
        Some("discrete") => wire::ParameterType::Discrete,
        Some("categorical") => wire::ParameterType::Categorical,
        _ => wire::ParameterType::UnknownType,
    };
    let distribution = match space["distribution"].as_str() {
        Some("logUniform") => wire::Distribution::LogUniform,
        Some("normal") => wire::Distribution::Normal,
        Some("logNormal") => wire::Distribution::LogNormal,
        _ => wire::Distribution::Uniform,
    };
    wire::ParameterSpec {
        name: text(&parameter["name"]),
        parameter_type: kind.into(),
        feasible_space: Some(wire::FeasibleSpace {
            max: text(&space["max"]),
            min: text(&space["min"]),
            list: items(&space["list"]).map(text).collect(),
            step: text(&space["step"]),
            distribution: distribution.into(),
        }),
    }
}

/// Converts a trial. Returns `None` for a trial that ended without a result, which services do not
/// see.
fn trial(
    name: &str,
    object: &muster_state::Object,
    manifest: &Value,
    status: TrialStatus,
    spec: &Value,
) -> Option<wire::Trial> {
    use wire::trial_status::TrialConditionType as Condition;

    let metrics: Vec<wire::Metric> =
        status.metrics().iter().map(|observed| metric(observed, spec)).collect();
    // The first metric is the objective.
    let lacks_result = status.metrics().first().is_some_and(|it| it.latest == UNAVAILABLE);
    let condition = match TrialPhase::named(&object.phase)? {
        TrialPhase::New | TrialPhase::Refused => Condition::Created,
        TrialPhase::Running => Condition::Running,
        TrialPhase::Succeeded if lacks_result => return None,
        TrialPhase::Succeeded => Condition::Succeeded,
        TrialPhase::Killed => Condition::Killed,
        TrialPhase::EarlyStopped if !metrics.is_empty() => Condition::Earlystopped,
        TrialPhase::EarlyStopped | TrialPhase::MetricsUnavailable => return None,
        TrialPhase::Failed => Condition::Failed,
    };

    let assignments = items(&manifest["spec"]["parameterAssignments"]).map(|item| {
        wire::ParameterAssignment { name: text(&item["name"]), value: text(&item["value"]) }
    });
    let assignments = assignments.collect();

    let labels = manifest.labels().iter();
    Some(wire::Trial {
        name: name.to_owned(),
        spec: Some(wire::TrialSpec {
            objective: Some(objective(spec)),
            parameter_assignments: Some(wire::trial_spec::ParameterAssignments { assignments }),
            labels: labels.map(|(name, value)| (name.clone(), text(value))).collect(),
        }),
        status: Some(wire::TrialStatus {
            start_time: status.start_time.unwrap_or_default(),
            completion_time: status.completion_time.unwrap_or_default(),
            condition: condition.into(),
            observation: Some(wire::Observation { metrics }),
        }),
    })
}

/// Converts an observed metric, using the value that the objective's strategy selects.
fn metric(observed: &Observed, spec: &Value) -> wire::Metric {
    let value = observed.value(&spec["objective"]).unwrap_or(&observed.latest);
    wire::Metric { name: observed.name.clone(), value: value.to_owned() }
}
