//! The cache key of a step.

use std::collections::BTreeMap;

use muster_model::annotations::{FOLDER, MOUNTS};
use muster_model::{AddressMount, MOUNTED_DIGESTS, MetaField, Metadata, ObjectMeta, StorageUri};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::artifact::{Artifact, Inputs};
use crate::platform::PodSettings;
use crate::spec::{Component, Container, Task};

/// The annotation of a step that stands for its local files in the key. It replaces the digest of
/// the step's folder, which also covers files that the step does not read.
pub const FILES_KEY: &str = "files.muster.dev/key";

/// The fields of a pod or container that say only where and how it is started.
const IGNORED_FIELDS: [&str; 6] =
    ["affinity", "imagePullPolicy", "imagePullSecrets", "nodeSelector", "resources", "tolerations"];
/// The prefixes of the labels that choose a queue or a priority. Any other label can reach the
/// program through a variable or a PodDefault.
const IGNORED_LABEL_PREFIXES: [&str; 4] =
    ["kueue.x-k8s.io/", "kai.scheduler/", "volcano.sh/", "priorityClassName"];

/// Whether a step reads files that can change without a change of its key.
pub(crate) fn mounts_remote_files(metadata: &Metadata) -> bool {
    let texts = metadata.annotation(MOUNTS).unwrap_or_default().split(',');
    let mut mounts = texts.filter_map(|text| AddressMount::parse(text.trim()).ok());
    mounts.any(|mount| StorageUri::parse(mount.address).is_ok_and(StorageUri::is_remote))
}

/// Returns the cache key of a step.
///
/// The key covers the inputs with their defaults, the output definitions, the pod's settings and
/// the program before its placeholders are resolved. Artifacts count by id, not by content.
/// `run_scope` is the id of the run if the step uses volumes that exist only for that run, because
/// another run would not see what the step wrote there.
pub(crate) fn fingerprint(
    pipeline: &str,
    task: &Task,
    component: &Component,
    container: &Container,
    inputs: &Inputs,
    run_scope: Option<&str>,
) -> String {
    let options = &task.caching_options;
    let mut digest = Sha256::new();
    let mut add = |text: &str| {
        digest.update(text.len().to_le_bytes());
        digest.update(text);
    };
    add(pipeline);

    if options.cache_key.is_empty() {
        let artifacts = inputs.artifacts.iter();
        let artifacts: BTreeMap<&str, Vec<&str>> = artifacts
            .map(|(name, list)| {
                (&**name, list.iter().map(|artifact: &Artifact| &*artifact.id).collect())
            })
            .collect();

        let outputs = &component.output_definitions;
        let values = outputs.parameters.iter();
        let values: BTreeMap<&str, String> =
            values.map(|(name, spec)| (&**name, format!("{:?}", spec.kind()))).collect();
        let files = outputs.artifacts.iter();
        let files: BTreeMap<&str, &Value> =
            files.map(|(name, spec)| (&**name, &spec.artifact_type)).collect();

        let settings = &inputs.settings;
        let mut annotations = settings.metadata.meta(MetaField::Annotations).clone();
        if let Value::Object(annotations) = &mut annotations
            && annotations.contains_key(FILES_KEY)
        {
            annotations.remove(FOLDER);
        }
        let mut key = json!({
            "parameters": inputs.parameters,
            "artifacts": artifacts,
            "run": run_scope,
            "env": container.env.iter().map(|var| [&var.name, &var.value]).collect::<Vec<_>>(),
            "annotations": annotations,
            "settings": relevant_settings(settings),
            "outputs": [values, files],
            "program": [[&container.image], &container.command, &container.args],
        });
        key.sort_all_objects();
        add(&key.to_string());
    } else {
        add(&task.component_ref.name);
        add(&options.cache_key);
        // A key of the user's own stands for the code and the inputs, not for the data in files.
        for name in [MOUNTS, MOUNTED_DIGESTS, FILES_KEY] {
            if let Some(text) = inputs.settings.metadata.annotation(name) {
                add(text);
            }
        }
    }

    hex::encode(digest.finalize())
}

/// Returns the labels, the fields of the pod and those of the container that may change a result.
fn relevant_settings(settings: &PodSettings) -> [Map<String, Value>; 3] {
    let mut labels = settings.metadata.labels().clone();
    labels.retain(|name, _| !IGNORED_LABEL_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));

    let mut pod = settings.pod.clone();
    remove_ignored(&mut pod);
    if let Some(Value::Array(containers)) = pod.get_mut("initContainers") {
        for container in containers.iter_mut().filter_map(Value::as_object_mut) {
            remove_ignored(container);
        }
    }

    let mut container = settings.container.clone();
    remove_ignored(&mut container);
    [labels, pod, container]
}

fn remove_ignored(fields: &mut Map<String, Value>) {
    fields.retain(|name, _| !IGNORED_FIELDS.contains(&name.as_str()));
}
