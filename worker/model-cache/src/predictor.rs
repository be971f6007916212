//! Sets up the built-in server for a user's Python file.

use muster_model::{PodSpec, VolumeSource, without_query};

use crate::server::option;

/// What the server imports. The environment of a predictor is the user's, so these are added.
pub(crate) const SERVER_IMPORTS: [&str; 5] = ["numpy", "orjson", "httptools", "uvloop", "h2"];

/// Gives a container the environment that its arguments name, and the name of the model's address.
/// By that name the server tells a file, which a node keeps in a folder, from a folder.
pub(crate) fn configure(pod: &mut PodSpec, container: usize, volume: &str) {
    let container = &mut pod.containers[container];
    if let Some(image) = option(container, "--environment_image") {
        container.image = image.to_owned();
    }

    for found in pod.volumes.iter().filter(|found| found.name == volume) {
        if let VolumeSource::Model(model) = &found.source {
            let name = without_query(&model.uri).trim_end_matches('/').rsplit('/').next();
            let name = name.unwrap_or_default().replace('$', "$$");
            container.args.push(format!("--address_name={name}"));
        }
    }
}
