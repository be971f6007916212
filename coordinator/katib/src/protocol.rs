//! Converts between Katib's suggestion messages and Muster's search algorithms.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use muster_proto::katib as wire;
use muster_proto::katib::get_suggestions_reply::ParameterAssignments;
use muster_proto::katib::trial_status::TrialConditionType as Condition;
use muster_tuning::{
    Architecture, Description, Distribution, Goal, Kind, Operation, Outcome, Parameter, Search,
    Setting, Trial,
};
use tonic::Status;

/// Builds the search for an experiment, or returns a status that lists all its problems.
pub(crate) fn search(experiment: &wire::Experiment) -> Result<Search, Status> {
    let spec = experiment.spec.clone().unwrap_or_default();
    Search::new(&description(spec)).map_err(|problems| invalid_argument(&problems))
}

pub(crate) fn invalid_argument(problems: &[muster_tuning::Problem]) -> Status {
    let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    Status::invalid_argument(problems.join("; "))
}

pub(crate) fn suggest(
    request: wire::GetSuggestionsRequest,
) -> Result<wire::GetSuggestionsReply, Status> {
    let experiment = request.experiment.unwrap_or_default();
    let search = search(&experiment)?;
    let objective = experiment.spec.and_then(|spec| spec.objective).unwrap_or_default();
    let mut trials = request.trials;

    // Sort by start time, with the trials that have not started last.
    let start_time =
        |trial: &wire::Trial| trial.status.as_ref().map(|status| status.start_time.clone());
    trials.sort_by_key(|trial| {
        let start_time = start_time(trial).unwrap_or_default();
        (start_time.is_empty(), start_time)
    });

    let trials: Vec<Trial> = trials
        .into_iter()
        .map(|message| trial(message, &objective.objective_metric_name))
        .collect();
    let mut seed = DefaultHasher::new();
    experiment.name.hash(&mut seed);

    let count = usize::try_from(request.current_request_number).unwrap_or_default();
    let suggestions = search.suggest(seed.finish(), &trials, count).trials;
    let assignments = suggestions.into_iter().map(|suggestion| ParameterAssignments {
        assignments: suggestion
            .assignments
            .into_iter()
            .map(|(name, value)| wire::ParameterAssignment { name, value })
            .collect(),
        trial_name: suggestion
            .name
            .map(|suffix| format!("{}-{suffix}", experiment.name))
            .unwrap_or_default(),
        labels: suggestion.labels.into_iter().collect(),
    });

    let parameter_assignments = assignments.collect();
    Ok(wire::GetSuggestionsReply { parameter_assignments, ..Default::default() })
}

fn trial(trial: wire::Trial, objective: &str) -> Trial {
    let spec = trial.spec.unwrap_or_default();
    let status = trial.status.unwrap_or_default();
    let metrics = status.observation.clone().unwrap_or_default().metrics;
    let value = metrics.iter().find(|metric| metric.name == objective);
    let value = value.and_then(|metric| metric.value.trim().parse().ok());
    let outcome = match status.condition() {
        Condition::Created | Condition::Running | Condition::Unknown => Outcome::Running,
        Condition::Succeeded => value.map_or(Outcome::Failed, Outcome::Succeeded),
        Condition::Earlystopped => Outcome::Stopped(value),
        Condition::Killed | Condition::Failed | Condition::Metricsunavailable => Outcome::Failed,
    };
    let assignments = spec.parameter_assignments.unwrap_or_default().assignments;
    Trial {
        name: trial.name,
        assignments: assignments.into_iter().map(|pair| (pair.name, pair.value)).collect(),
        labels: spec.labels.into_iter().collect(),
        outcome,
    }
}

fn description(spec: wire::ExperimentSpec) -> Description {
    let goal = match spec.objective.unwrap_or_default().r#type() {
        wire::ObjectiveType::Maximize => Goal::Maximize,
        _ => Goal::Minimize,
    };
    let algorithm = spec.algorithm.unwrap_or_default();
    let settings = algorithm.algorithm_settings.into_iter();
    let convert_parameters =
        |parameters: Vec<wire::ParameterSpec>| parameters.into_iter().map(parameter).collect();
    let operation = |operation: wire::Operation| Operation {
        kind: operation.operation_type,
        parameters: convert_parameters(operation.parameter_specs.unwrap_or_default().parameters),
    };

    let count = |count: i32| u32::try_from(count).unwrap_or_default();
    let architecture = spec.nas_config.map(|nas| {
        let graph = nas.graph_config.unwrap_or_default();
        Architecture {
            layers: count(graph.num_layers),
            input_sizes: graph.input_sizes.into_iter().map(count).collect(),
            output_sizes: graph.output_sizes.into_iter().map(count).collect(),
            operations: nas
                .operations
                .unwrap_or_default()
                .operation
                .into_iter()
                .map(operation)
                .collect(),
        }
    });

    Description {
        algorithm: algorithm.algorithm_name,
        settings: settings.map(|setting| Setting::new(setting.name, setting.value)).collect(),
        goal,
        parameters: convert_parameters(spec.parameter_specs.unwrap_or_default().parameters),
        architecture,
        max_trials: u64::try_from(spec.max_trial_count).ok().filter(|max| *max > 0),
    }
}

fn parameter(parameter: wire::ParameterSpec) -> Parameter {
    let kind = match parameter.parameter_type() {
        wire::ParameterType::Int => Kind::Int,
        wire::ParameterType::Discrete => Kind::Discrete,
        wire::ParameterType::Categorical => Kind::Categorical,
        wire::ParameterType::Double | wire::ParameterType::UnknownType => Kind::Double,
    };
    let space = parameter.feasible_space.unwrap_or_default();
    let distribution = match space.distribution() {
        wire::Distribution::LogUniform => Distribution::LogUniform,
        wire::Distribution::Normal => Distribution::Normal,
        wire::Distribution::LogNormal => Distribution::LogNormal,
        wire::Distribution::Unspecified | wire::Distribution::Uniform => Distribution::Uniform,
    };
    let wire::FeasibleSpace { min, max, step, list, .. } = space;
    Parameter { name: parameter.name, kind, min, max, step, list, distribution }
}
