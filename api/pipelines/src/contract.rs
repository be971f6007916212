//! The contract with a step's program: it receives an `ExecutorInput`, and writes files and an
//! `ExecutorOutput`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::artifact::{Artifact, Inputs, Outputs};
use crate::error::TaskError;
use crate::folder::is_uid;
use crate::run::Run;
use crate::spec::{ArtifactSpec, Component, Definitions, ParameterSpec};
use crate::values;

/// The file in a step's folder to which it may write an `ExecutorOutput`.
pub const OUTPUT_FILE: &str = "executor_output.json";
/// The key under which the listing of a step's folder is reported. No parameter can have this name.
const LISTING_KEY: &str = "/";
/// The key under which the sizes of the entries in that listing are reported, in the same order.
const SIZES_KEY: &str = "//";
/// The URI prefixes of buckets, each with the folder in which the SDK expects their files.
pub const BUCKETS: [(&str, &str); 3] =
    [("gs://", "/gcs"), ("s3://", "/s3"), ("minio://", "/minio")];

/// The types of artifacts that consist of metadata.
const METADATA_TYPES: [&str; 3] =
    ["system.Metrics", "system.ClassificationMetrics", "system.SlicedClassificationMetrics"];

/// Identifies an attempt of a step. Each attempt has its own job and folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Attempt {
    /// The number of times that a user had retried the run.
    pub run_retries: u32,
    /// The number of times that the step's retry policy had retried it since then.
    pub step_retries: u32,
}

/// The id of an attempt of a step. It is deterministic, so every leader computes the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StepId(pub String);

impl StepId {
    /// Derives the id from the id of the run, the path of the step in the run, and the attempt.
    pub fn new(run: &str, path: &str, attempt: Attempt) -> Self {
        let seed = u64::from(attempt.step_retries) << 32 | u64::from(attempt.run_retries);
        Self(uuid(&format!("{run}\n{path}"), seed))
    }
}

/// Hashes a text into a string in the format of a UUID.
fn uuid(text: &str, seed: u64) -> String {
    let hash = format!("{:032x}", xxh3_128_with_seed(text.as_bytes(), seed));
    format!(
        "{}-{}-4{}-8{}-{}",
        &hash[..8],
        &hash[8..12],
        &hash[12..15],
        &hash[15..18],
        &hash[18..30]
    )
}

/// The context of one attempt of a step, which determines its files and its `ExecutorInput`.
pub(crate) struct Contract<'c> {
    pub(crate) run: &'c Run,
    pub(crate) id: &'c StepId,
    /// The name of the task in its DAG.
    pub(crate) task: &'c str,
    pub(crate) component: &'c Component,
    pub(crate) inputs: &'c Inputs,
    /// The folder for the step's outputs.
    pub(crate) folder: String,
}

/// The `ExecutorOutput` message, in which a step reports its outputs.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExecutorOutput {
    #[serde(alias = "parameter_values")]
    parameter_values: BTreeMap<String, Value>,
    artifacts: BTreeMap<String, WrittenArtifacts>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WrittenArtifacts {
    artifacts: Vec<WrittenArtifact>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WrittenArtifact {
    uri: Option<String>,
    metadata: Map<String, Value>,
    #[serde(alias = "customPath")]
    custom_path: Option<String>,
}

impl ExecutorOutput {
    /// Parses JSON as Python writes it. `NaN` and `Infinity`, which a diverged training logs,
    /// become strings.
    ///
    /// # Errors
    /// If the text is not such JSON.
    pub fn read(mut text: &str) -> serde_json::Result<Self> {
        let mut strict = String::new();
        let mut is_quoted = false;
        let mut is_escaped = false;
        while let Some(next) = text.chars().next() {
            let mut words = ["NaN", "Infinity", "-Infinity"].into_iter();
            if let Some(word) = words.find(|word| !is_quoted && text.starts_with(word)) {
                strict.extend(["\"", word, "\""]);
                text = &text[word.len()..];
                continue;
            }
            is_quoted ^= next == '"' && !is_escaped;
            is_escaped = next == '\\' && !is_escaped;
            strict.push(next);
            text = &text[next.len_utf8()..];
        }
        serde_json::from_str(&strict)
    }

    /// Returns the names of the artifacts for which `step` has left neither a file nor metadata.
    pub(crate) fn unwritten<'d>(
        &self,
        definitions: &'d Definitions,
        step: &str,
        files: &BTreeMap<String, String>,
    ) -> Vec<&'d str> {
        let is_unwritten = |name: &str, spec: &ArtifactSpec| {
            let title = spec.artifact_type.get("schemaTitle").and_then(Value::as_str);
            let needs_file = !title.is_some_and(|title| METADATA_TYPES.contains(&title))
                && !spec.is_artifact_list
                && !spec.is_optional;
            let reported = self.artifacts.get(name).and_then(|list| list.artifacts.first());
            if !needs_file || !reported.map_or(&spec.metadata, |it| &it.metadata).is_empty() {
                return false;
            }

            let entry = match reported.and_then(|artifact| artifact.uri.as_deref()) {
                None => Some(name),
                // A step may name a place outside its folder, where nothing can be checked.
                Some(uri) => uri.split('/').skip_while(|part| *part != step).nth(1),
            };
            // Programs often add an ending to the path.
            let is_written = |entry: &str| {
                written_entries(files).any(|listed| {
                    listed == entry
                        || listed.starts_with(entry) && !definitions.artifacts.contains_key(listed)
                })
            };
            files.contains_key(LISTING_KEY) && entry.is_some_and(|entry| !is_written(entry))
        };
        let all = definitions.artifacts.iter();
        all.filter(|(name, spec)| is_unwritten(name, spec)).map(|(name, _)| &**name).collect()
    }

    /// Maps the URI of each artifact to the local path at which the step wrote it.
    pub fn paths(&self) -> BTreeMap<String, String> {
        let path = |artifact: &WrittenArtifact| {
            let uri = artifact.uri.as_ref()?;
            let custom = artifact.custom_path.clone().filter(|path| !path.is_empty());
            Some((uri.clone(), custom.unwrap_or_else(|| local_path(uri))))
        };
        self.artifacts.values().flat_map(|list| &list.artifacts).filter_map(path).collect()
    }
}

impl Contract<'_> {
    /// Returns the folder for a step's outputs.
    pub(crate) fn folder_of(run: &Run, task: &str, id: &StepId) -> String {
        format!("{}/{task}/{}", run.folder(), id.0)
    }

    pub(crate) fn output_file(&self) -> String {
        format!("{}/{OUTPUT_FILE}", local_path(&self.folder))
    }

    /// Returns the file to which the step writes an output parameter. No artifact has such a name.
    pub(crate) fn value_file(&self, name: &str) -> String {
        format!("{}/parameter.{}", local_path(&self.folder), name.replace('/', "_"))
    }

    /// Returns the artifact that the step is expected to write for an output, or none for an
    /// unknown output.
    pub(crate) fn output(&self, name: &str) -> Vec<Artifact> {
        let Some(spec) = self.component.output_definitions.artifacts.get(name) else {
            return Vec::new();
        };
        vec![Artifact {
            id: uuid(&format!("{}\n{name}", self.id.0), 0),
            name: name.to_owned(),
            r#type: spec.artifact_type.clone(),
            uri: format!("{}/{name}", self.folder),
            metadata: spec.metadata.clone(),
            no_file: false,
            unwritten_by: None,
            size: None,
        }]
    }

    /// Returns the `ExecutorInput` message.
    pub(crate) fn executor_input(&self) -> Value {
        let artifacts = |list: &[Artifact]| {
            json!({
                "artifacts": list.iter().map(Artifact::to_runtime).collect::<Value>(),
            })
        };
        let inputs = self.inputs.artifacts.iter();
        let inputs: Map<_, _> =
            inputs.map(|(name, list)| (name.clone(), artifacts(list))).collect();
        let outputs = &self.component.output_definitions;
        let files = outputs.parameters.keys();
        let files = files.map(|name| (name.clone(), json!({"outputFile": self.value_file(name)})));
        let planned = outputs.artifacts.keys().map(|name| {
            let mut planned = self.output(name);
            for artifact in &mut planned {
                // Programs find their output by its name.
                artifact.id.clone_from(name);
            }
            (name.clone(), artifacts(&planned))
        });
        json!({
            "inputs": {"parameterValues": self.inputs.parameters, "artifacts": inputs},
            "outputs": {
                "parameters": files.collect::<Map<_, _>>(),
                "artifacts": planned.collect::<Map<_, _>>(),
                "outputFile": self.output_file(),
            },
        })
    }

    /// Returns the files to read after the step has ended, keyed by the name under which their
    /// contents are reported.
    pub(crate) fn files(&self) -> BTreeMap<String, String> {
        let names = self.component.output_definitions.parameters.keys();
        let values = names.map(|name| (name.clone(), self.value_file(name)));
        let listing = (LISTING_KEY.to_owned(), local_path(&self.folder));
        values.chain([(String::new(), self.output_file()), listing]).collect()
    }

    /// Parses the output parameters of a step from the contents of its files.
    pub(crate) fn values(
        definitions: &BTreeMap<String, ParameterSpec>,
        files: &BTreeMap<String, String>,
    ) -> Result<(Outputs, ExecutorOutput), TaskError> {
        let reported: ExecutorOutput = match files.get("") {
            Some(text) => ExecutorOutput::read(text).map_err(TaskError::InvalidOutputFile)?,
            None => ExecutorOutput::default(),
        };
        let mut outputs = Outputs::default();
        for (name, spec) in definitions {
            let value = match (reported.parameter_values.get(name), files.get(name)) {
                (Some(value), _) => values::convert(values::normalize(value.clone()), spec.kind()),
                (None, Some(text)) => values::read(text, spec.kind()),
                (None, None) if spec.is_optional => continue,
                (None, None) => return Err(TaskError::MissingOutput { name: name.clone() }),
            };
            let value =
                value.map_err(|source| TaskError::OutputType { name: name.clone(), source })?;
            outputs.parameters.insert(name.clone(), value);
        }
        Ok((outputs, reported))
    }

    /// Parses all outputs of a step from the contents of its files.
    pub(crate) fn outputs(&self, files: &BTreeMap<String, String>) -> Result<Outputs, TaskError> {
        let (mut outputs, reported) =
            Self::values(&self.component.output_definitions.parameters, files)?;
        let unwritten = reported.unwritten(&self.component.output_definitions, &self.id.0, files);
        for (name, spec) in &self.component.output_definitions.artifacts {
            let planned = self.output(name);
            let written = reported.artifacts.get(name).map_or(&[][..], |list| &list.artifacts);
            let produced = written.iter().enumerate().flat_map(|(index, artifact)| {
                planned.iter().map(move |planned| Artifact {
                    id: match index {
                        0 => planned.id.clone(),
                        index => uuid(&planned.id, index as u64),
                    },
                    uri: self.run.relocate(artifact.uri.as_ref().unwrap_or(&planned.uri)),
                    metadata: artifact.metadata.clone(),
                    ..planned.clone()
                })
            });

            let produced: Vec<_> = produced.collect();
            let mut produced =
                if produced.is_empty() && !spec.is_artifact_list { planned } else { produced };
            for artifact in &mut produced {
                artifact.unwritten_by = unwritten.contains(&&**name).then(|| self.task.to_owned());
                let entry =
                    artifact.uri.strip_prefix(&self.folder).and_then(|rest| rest.split('/').nth(1));
                if let (Some(entry), Some(listing)) = (entry, files.get(LISTING_KEY)) {
                    let index = listing.split('/').position(|listed| listed == entry);
                    artifact.no_file = index.is_none();
                    if artifact.uri == format!("{}/{entry}", self.folder) {
                        artifact.size = index.and_then(|index| entry_size(files, index));
                    }
                }
            }

            outputs.artifacts.insert(name.clone(), produced);
        }

        Ok(outputs)
    }
}

fn entry_size(files: &BTreeMap<String, String>, index: usize) -> Option<u64> {
    files.get(SIZES_KEY)?.split('/').nth(index)?.parse().ok()
}

/// Returns the path at which a program sees an artifact.
pub fn local_path(uri: &str) -> String {
    for (scheme, folder) in BUCKETS {
        if let Some(rest) = uri.strip_prefix(scheme) {
            return format!("{folder}/{rest}");
        }
    }
    match uri.strip_prefix("oci://") {
        Some(image) => format!("/oci/{}/models", image.replace('/', "_")),
        None => uri.strip_prefix("file://").unwrap_or(uri).to_owned(),
    }
}

/// Returns the output folder of the step that produced an artifact, if the artifact is in one.
pub fn step_folder(uri: &str) -> Option<&str> {
    let mut folders = uri.rmatch_indices('/').map(|(end, _)| &uri[..end]);
    folders.find(|folder| is_uid(folder.rsplit('/').next().unwrap_or_default()))
}

/// Returns the folder of a step, given the files that are read after it has ended.
pub fn listed_folder(files: &BTreeMap<String, String>) -> Option<&str> {
    files.get(LISTING_KEY).map(String::as_str)
}

/// Returns whether a URI points into a bucket.
pub fn in_bucket(uri: &str) -> bool {
    BUCKETS.iter().any(|(scheme, _)| uri.starts_with(scheme))
}

/// Returns the names in a step's folder other than its parameter files, given the contents of its
/// reported files.
pub fn written_entries(files: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    let names = files.get(LISTING_KEY).into_iter().flat_map(|listing| listing.split('/'));
    names.filter(|name| is_written_entry(name))
}

/// Returns the bytes that each of the [`written_entries`] had when its step ended. Nodes of version
/// 0.3 report none.
pub fn written_sizes(files: &BTreeMap<String, String>) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    let (Some(listing), Some(listed_sizes)) = (files.get(LISTING_KEY), files.get(SIZES_KEY)) else {
        return sizes;
    };

    for (name, size) in listing.split('/').zip(listed_sizes.split('/')) {
        if is_written_entry(name)
            && let Ok(size) = size.parse()
        {
            sizes.insert(name.to_owned(), size);
        }
    }
    sizes
}

fn is_written_entry(name: &str) -> bool {
    !["", OUTPUT_FILE].contains(&name) && !name.starts_with("parameter.")
}
