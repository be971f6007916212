//! What is agreed with the program of a step: `ExecutorInput` before, files and `ExecutorOutput` after.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::artifact::{Artifact, Inputs, Outputs};
use crate::error::TaskError;
use crate::run::Run;
use crate::spec::{Component, ParameterSpec};
use crate::values;

/// The file in the folder of a step in which it may say all of what it gives.
pub const OUTPUT_FILE: &str = "executor_output.json";
/// What the names in the folder of a step are read as. No parameter is called so.
const LISTING: &str = "/";
/// How the URIs of buckets begin, and the folders in which the SDK expects them.
pub const BUCKETS: [(&str, &str); 3] =
    [("gs://", "/gcs"), ("s3://", "/s3"), ("minio://", "/minio")];

/// Which attempt of a step. Each has a job and a folder of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Attempt {
    /// How often somebody had the run tried again.
    pub of_run: u32,
    /// How often the step was tried again since then, by its own policy.
    pub of_step: u32,
}

/// One attempt of a step of a run: the same wherever it is reckoned.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StepId(pub String);

impl StepId {
    /// `path` is the step's place in the run.
    #[must_use]
    pub fn new(run: &str, path: &str, attempt: Attempt) -> Self {
        let seed = u64::from(attempt.of_step) << 32 | u64::from(attempt.of_run);
        Self(uuid(&format!("{run}\n{path}"), seed))
    }
}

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

/// One step.
pub(crate) struct Contract<'c> {
    pub(crate) run: &'c Run,
    pub(crate) id: &'c StepId,
    /// The task's name in its graph.
    pub(crate) task: &'c str,
    pub(crate) component: &'c Component,
    pub(crate) inputs: &'c Inputs,
    /// The folder for what the step makes.
    pub(crate) folder: String,
}

/// `ExecutorOutput`: what a step says of what it gives.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExecutorOutput {
    #[serde(alias = "parameter_values")]
    parameter_values: BTreeMap<String, Value>,
    artifacts: BTreeMap<String, Written>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Written {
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
    /// Reads JSON as Python writes it: `NaN` and `Infinity`, as a training that has diverged logs them, become texts.
    ///
    /// # Errors
    /// Where it is no such JSON.
    pub fn read(mut text: &str) -> serde_json::Result<Self> {
        let (mut strict, mut is_quoted, mut is_escaped) = (String::new(), false, false);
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

    /// The URIs of its artifacts, each with the path at which the step has written it.
    #[must_use]
    pub fn paths(&self) -> BTreeMap<String, String> {
        let path = |one: &WrittenArtifact| {
            let uri = one.uri.as_ref()?;
            let own = one.custom_path.clone().filter(|path| !path.is_empty());
            Some((uri.clone(), own.unwrap_or_else(|| local_path(uri))))
        };
        self.artifacts.values().flat_map(|all| &all.artifacts).filter_map(path).collect()
    }
}

impl Contract<'_> {
    /// The folder for what a step makes.
    pub(crate) fn folder_of(run: &Run, task: &str, id: &StepId) -> String {
        format!("{}/{task}/{}", run.folder(), id.0)
    }

    pub(crate) fn output_file(&self) -> String {
        format!("{}/{OUTPUT_FILE}", local_path(&self.folder))
    }

    /// The file in which the step writes a value. No artifact has such a name.
    pub(crate) fn value_file(&self, name: &str) -> String {
        format!("{}/parameter.{}", local_path(&self.folder), name.replace('/', "_"))
    }

    /// An artifact that the step is to make.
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
        }]
    }

    /// `ExecutorInput`.
    pub(crate) fn executor_input(&self) -> Value {
        let artifacts = |all: &[Artifact]| json!({"artifacts": all.iter().map(Artifact::runtime).collect::<Value>()});
        let inputs = self.inputs.artifacts.iter();
        let inputs: Map<_, _> = inputs.map(|(name, all)| (name.clone(), artifacts(all))).collect();
        let outputs = &self.component.output_definitions;
        let files = outputs.parameters.keys();
        let files = files.map(|name| (name.clone(), json!({"outputFile": self.value_file(name)})));
        let made = outputs.artifacts.keys().map(|name| {
            let mut made = self.output(name);
            for one in &mut made {
                // Programs look for their output by its name.
                one.id.clone_from(name);
            }
            (name.clone(), artifacts(&made))
        });
        json!({
            "inputs": {"parameterValues": self.inputs.parameters, "artifacts": inputs},
            "outputs": {
                "parameters": files.collect::<Map<_, _>>(),
                "artifacts": made.collect::<Map<_, _>>(),
                "outputFile": self.output_file(),
            },
        })
    }

    /// The files that have what the step gives, by what they are read as.
    pub(crate) fn files(&self) -> BTreeMap<String, String> {
        let names = self.component.output_definitions.parameters.keys();
        let values = names.map(|name| (name.clone(), self.value_file(name)));
        let listing = (LISTING.to_owned(), local_path(&self.folder));
        values.chain([(String::new(), self.output_file()), listing]).collect()
    }

    /// The values that a step gave, from the contents of its files.
    pub(crate) fn values(
        wanted: &BTreeMap<String, ParameterSpec>,
        files: &BTreeMap<String, String>,
    ) -> Result<(Outputs, ExecutorOutput), TaskError> {
        let said: ExecutorOutput = match files.get("") {
            Some(text) => ExecutorOutput::read(text).map_err(TaskError::InvalidOutputFile)?,
            None => ExecutorOutput::default(),
        };
        let mut outputs = Outputs::default();
        for (name, spec) in wanted {
            let value = match (said.parameter_values.get(name), files.get(name)) {
                (Some(value), _) => values::fit(values::plain(value.clone()), spec.kind()),
                (None, Some(text)) => values::read(text, spec.kind()),
                (None, None) if spec.is_optional => continue,
                (None, None) => return Err(TaskError::MissingOutput { name: name.clone() }),
            };
            let value =
                value.map_err(|source| TaskError::OutputType { name: name.clone(), source })?;
            outputs.parameters.insert(name.clone(), value);
        }
        Ok((outputs, said))
    }

    /// All that the step gave.
    pub(crate) fn outputs(&self, files: &BTreeMap<String, String>) -> Result<Outputs, TaskError> {
        let (mut outputs, said) =
            Self::values(&self.component.output_definitions.parameters, files)?;
        for (name, spec) in &self.component.output_definitions.artifacts {
            let planned = self.output(name);
            let written = said.artifacts.get(name).map_or(&[][..], |all| &all.artifacts);
            let made = written.iter().enumerate().flat_map(|(index, one)| {
                planned.iter().map(move |planned| Artifact {
                    id: match index {
                        0 => planned.id.clone(),
                        index => uuid(&planned.id, index as u64),
                    },
                    uri: one.uri.clone().unwrap_or_else(|| planned.uri.clone()),
                    metadata: one.metadata.clone(),
                    ..planned.clone()
                })
            });
            let made: Vec<_> = made.collect();
            let mut made = if made.is_empty() && !spec.is_artifact_list { planned } else { made };
            for one in &mut made {
                let entry =
                    one.uri.strip_prefix(&self.folder).and_then(|rest| rest.split('/').nth(1));
                if let (Some(entry), Some(listing)) = (entry, files.get(LISTING)) {
                    one.no_file = listing.split('/').all(|there| there != entry);
                }
            }
            outputs.artifacts.insert(name.clone(), made);
        }
        Ok(outputs)
    }
}

/// Where programs see an artifact.
#[must_use]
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

/// Whether an artifact has to be fetched from a bucket, or brought there.
#[must_use]
pub fn in_bucket(uri: &str) -> bool {
    BUCKETS.iter().any(|(scheme, _)| uri.starts_with(scheme))
}

/// The names of what a step has put in its folder besides its values, from the contents of its files.
pub fn written(files: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    let names = files.get(LISTING).into_iter().flat_map(|listing| listing.split('/'));
    names.filter(|name| !["", OUTPUT_FILE].contains(name) && !name.starts_with("parameter."))
}
