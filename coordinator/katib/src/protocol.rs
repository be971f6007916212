//! Katib's requests for suggestions, as Muster's search algorithms understand them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use muster_proto::katib as wire;
use muster_proto::katib::get_suggestions_reply::ParameterAssignments;
use muster_proto::katib::trial_status::TrialConditionType as Condition;
use muster_tuning::{
    Architecture, Description, Distribution, Goal, Kind, Operation, Outcome, Parameter, Search,
    Setting, Trial,
};
use tonic::Status;

/// The search of an experiment, or all that is wrong with it.
pub(crate) fn search(experiment: &wire::Experiment) -> Result<Search, Status> {
    let spec = experiment.spec.clone().unwrap_or_default();
    Search::new(&description(spec)).map_err(|problems| refusal(&problems))
}

pub(crate) fn refusal(problems: &[muster_tuning::Problem]) -> Status {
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
    // The order of their creation. Those that have not begun yet are the last.
    let begun = |trial: &wire::Trial| trial.status.as_ref().map(|status| status.start_time.clone());
    trials.sort_by_key(|trial| {
        let begun = begun(trial).unwrap_or_default();
        (begun.is_empty(), begun)
    });
    let trials: Vec<Trial> =
        trials.into_iter().map(|one| trial(one, &objective.objective_metric_name)).collect();
    let mut seed = DefaultHasher::new();
    experiment.name.hash(&mut seed);
    let count = usize::try_from(request.current_request_number).unwrap_or_default();
    let suggestions = search.suggest(seed.finish(), &trials, count).trials;
    let assignments = suggestions.into_iter().map(|one| ParameterAssignments {
        assignments: one
            .assignments
            .into_iter()
            .map(|(name, value)| wire::ParameterAssignment { name, value })
            .collect(),
        trial_name: one.name.map(|end| format!("{}-{end}", experiment.name)).unwrap_or_default(),
        labels: one.labels.into_iter().collect(),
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
        assignments: assignments.into_iter().map(|one| (one.name, one.value)).collect(),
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
    let all =
        |parameters: Vec<wire::ParameterSpec>| parameters.into_iter().map(parameter).collect();
    let operation = |one: wire::Operation| Operation {
        kind: one.operation_type,
        parameters: all(one.parameter_specs.unwrap_or_default().parameters),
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
        settings: settings.map(|one| Setting::new(one.name, one.value)).collect(),
        goal,
        parameters: all(spec.parameter_specs.unwrap_or_default().parameters),
        architecture,
        max_trials: u64::try_from(spec.max_trial_count).ok().filter(|most| *most > 0),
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
