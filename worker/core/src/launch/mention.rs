//! Searches the commands and variables of a manifest for literal text.

use muster_model::{EnvSource, PodSpec};

/// The words of all commands, and the values of all variables.
pub(super) fn texts(pod: &PodSpec) -> Vec<&str> {
    let containers = || pod.init_containers.iter().chain(&pod.containers);
    let variables = containers().flat_map(|container| &container.env);
    let values = variables.filter_map(|variable| match &variable.source {
        EnvSource::Value(text) => Some(text),
        _ => None,
    });
    let words = containers().flat_map(|container| container.command.iter().chain(&container.args));
    words.chain(values).map(String::as_str).collect()
}

/// Whether a command, an argument or a variable contains `wanted`.
pub fn mentions(pod: &PodSpec, wanted: &str) -> bool {
    texts(pod).into_iter().any(|text| text.contains(wanted))
}
