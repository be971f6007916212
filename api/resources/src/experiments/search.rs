//! Converts an experiment's spec into the search description of `muster-tuning`.

use muster_tuning::{
    Architecture, Description, Distribution, Goal, Kind, Operation, Parameter, Setting,
};
use serde_json::Value;

use crate::parse::cursor::items;

/// What a trial's observation has in place of a value that was not reported or is not finite.
pub const UNAVAILABLE: &str = "unavailable";

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the path at which trials have a folder for checkpoints, given `spec.algorithm`.
pub fn trial_folder(algorithm: &Value) -> Option<&str> {
    let mut settings = items(&algorithm["algorithmSettings"]).iter();
    settings.rfind(|setting| setting["name"] == "suggestion_trial_dir")?["value"].as_str()
}

/// Builds the search description from an experiment's `spec`. Missing or invalid fields read
/// as unset.
pub fn description(spec: &Value) -> Description {
    let goal = match spec["objective"]["type"].as_str() {
        Some("maximize") => Goal::Maximize,
        _ => Goal::Minimize,
    };
    let nas = &spec["nasConfig"];
    let operation = |operation: &Value| Operation {
        kind: text(&operation["operationType"]),
        parameters: items(&operation["parameters"]).iter().map(parameter).collect(),
    };
    let graph = &nas["graphConfig"];
    let number =
        |value: &Value| u32::try_from(value.as_u64().unwrap_or_default()).unwrap_or(u32::MAX);
    let architecture = nas.is_object().then(|| Architecture {
        layers: number(&graph["numLayers"]),
        input_sizes: items(&graph["inputSizes"]).iter().map(number).collect(),
        output_sizes: items(&graph["outputSizes"]).iter().map(number).collect(),
        operations: items(&nas["operations"]).iter().map(operation).collect(),
    });
    Description {
        algorithm: text(&spec["algorithm"]["algorithmName"]),
        settings: settings(&spec["algorithm"]),
        goal,
        parameters: items(&spec["parameters"]).iter().map(parameter).collect(),
        architecture,
        max_trials: spec["maxTrialCount"].as_u64(),
    }
}

/// The settings of `algorithm` or `earlyStopping`.
pub fn settings(algorithm: &Value) -> Vec<Setting> {
    let items = items(&algorithm["algorithmSettings"]).iter();
    items.map(|setting| Setting::new(text(&setting["name"]), text(&setting["value"]))).collect()
}

fn parameter(parameter: &Value) -> Parameter {
    let space = &parameter["feasibleSpace"];
    Parameter {
        name: text(&parameter["name"]),
        kind: match parameter["parameterType"].as_str() {
            Some("int") => Kind::Int,
            Some("discrete") => Kind::Discrete,
            Some("categorical") => Kind::Categorical,
            _ => Kind::Double,
        },
        min: text(&space["min"]),
        max: text(&space["max"]),
        step: text(&space["step"]),
        list: items(&space["list"]).iter().map(text).collect(),
        distribution: match space["distribution"].as_str() {
            Some("logUniform") => Distribution::LogUniform,
            Some("normal") => Distribution::Normal,
            Some("logNormal") => Distribution::LogNormal,
            _ => Distribution::Uniform,
        },
    }
}
