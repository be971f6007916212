//! Renders an experiment's trial template into the job of a trial.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{MetaField, ObjectMeta};
use serde_json::{Map, Value};
use thiserror::Error;

use super::spec::{Assignment, TrialParameter};
use super::words;
use crate::parse::document::parse_documents;

/// The delimiters of a placeholder.
const PLACEHOLDER_OPEN: &str = "${trialParameters.";
const PLACEHOLDER_CLOSE: char = '}';
/// What stands for the delimiters while YAML is parsed, because a placeholder is not valid in every
/// position.
const PLACEHOLDER_MARKERS: [&str; 2] = ["\u{e000}", "\u{e001}"];
/// The trial metadata that a parameter can refer to, for messages.
pub(crate) const METADATA_REFERENCES: &str = "${trialSpec.Name}, ${trialSpec.Namespace}, \
                               ${trialSpec.Kind}, ${trialSpec.APIVersion}, \
                               ${trialSpec.Annotations[KEY]} or ${trialSpec.Labels[KEY]}";

/// A trial template, by source.
#[derive(Debug, Clone, Copy)]
pub enum TemplateText<'t> {
    /// Inline in the experiment. Substituted values stay strings.
    Inline(&'t Value),
    /// YAML text from a ConfigMap. Substituted values may be parsed as numbers.
    Yaml(&'t str),
}

/// The name of a trial.
#[derive(Debug, Clone, Copy)]
pub struct TrialName<'t> {
    /// The namespace of the trial.
    pub namespace: &'t str,
    /// The name within the namespace.
    pub name: &'t str,
}

/// Why a template cannot be rendered.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TemplateError {
    /// A parameter refers to something that the template does not have.
    #[error("{reference} refers to nothing in the template's own metadata")]
    NoMeta {
        /// The unresolved reference.
        reference: String,
    },
    /// The trial has no value for a parameter.
    #[error("unable to find parameter {reference} in the assignments of the trial")]
    NotAssigned {
        /// The name of the parameter.
        reference: String,
    },
    /// The template has a placeholder that is not a trial parameter.
    #[error("the template uses ${{trialParameters.{name}}}, which is not in trialParameters")]
    Undefined {
        /// The name in the placeholder.
        name: String,
    },
    /// The template has no placeholder for a trial parameter.
    #[error(
        "the template does not use {name}; write ${{trialParameters.{name}}} where its value \
         belongs"
    )]
    Unused {
        /// The name of the trial parameter.
        name: String,
    },
    /// The rendered text is not a manifest of one object.
    #[error("the template is not a manifest of one object: {reason}")]
    NoManifest {
        /// What is wrong with the text.
        reason: String,
    },
}

impl TemplateText<'_> {
    /// Returns the names of the template's placeholders.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let mut note = |name: &str| {
            names.insert(name.to_owned());
            None
        };
        match self {
            Self::Inline(template) => drop(substitute_value(template, &mut note)),
            Self::Yaml(text) => drop(substitute_text(text, &mut note)),
        }
        names
    }

    /// Checks that the template's placeholders are exactly the trial parameters.
    ///
    /// # Errors
    /// The first name that only one of them has.
    pub fn check_names(&self, parameters: &[TrialParameter]) -> Result<(), TemplateError> {
        let used = self.names();
        let defined: BTreeSet<String> =
            parameters.iter().map(|parameter| parameter.name.clone()).collect();
        match (used.difference(&defined).next(), defined.difference(&used).next()) {
            (Some(name), _) => Err(TemplateError::Undefined { name: name.clone() }),
            (None, Some(name)) => Err(TemplateError::Unused { name: name.clone() }),
            (None, None) => Ok(()),
        }
    }

    /// Renders the job of a trial. The command of the container `in_shell` is split into words as a
    /// shell would split it.
    pub fn job(
        &self,
        parameters: &[TrialParameter],
        assignments: &[Assignment],
        trial: TrialName<'_>,
        in_shell: Option<&str>,
    ) -> Result<Value, TemplateError> {
        let unrendered = match self {
            Self::Inline(template) => (*template).clone(),
            Self::Yaml(text) => {
                let [open, close] = PLACEHOLDER_MARKERS;
                let marked = substitute_text(text, &mut |name| Some([open, name, close].concat()));
                let json = parse(&marked).unwrap_or_default().to_string();
                let json = json.replace(open, PLACEHOLDER_OPEN).replace(close, "}");
                serde_json::from_str(&json).unwrap_or_default()
            }
        };

        let mut values = BTreeMap::new();
        for parameter in parameters {
            let reference = &*parameter.reference;
            let value = match resolve_metadata(reference, &unrendered, trial) {
                Some(found) => found
                    .ok_or_else(|| TemplateError::NoMeta { reference: reference.to_owned() })?,
                None => {
                    let found = assignments.iter().find(|assignment| assignment.name == reference);
                    let found = found.map(|assignment| assignment.value.clone());
                    found.ok_or_else(|| TemplateError::NotAssigned {
                        reference: reference.to_owned(),
                    })?
                }
            };
            values.insert(&*parameter.name, value);
        }

        let mut value_of = |name: &str| values.get(name).cloned();
        let mut job = match self {
            Self::Inline(template) => substitute_value(template, &mut value_of),
            Self::Yaml(text) => parse(&substitute_text(text, &mut value_of))?,
        };
        if !job.is_object() {
            return Err(TemplateError::NoManifest { reason: "it has no fields".into() });
        }
        if let Some(container) = in_shell {
            split_commands(&mut job, &unrendered, container, &mut value_of);
        }
        if !job.metadata().is_object() {
            *job.metadata_mut() = Value::Object(Map::new());
        }

        job.set_meta(MetaField::Name, trial.name);
        job.set_meta(MetaField::Namespace, trial.namespace);
        Ok(job)
    }
}

/// Replaces the commands of the containers named `primary`, which `template` has at the same places
/// as `job`.
fn split_commands(
    job: &mut Value,
    template: &Value,
    primary: &str,
    value_of: &mut dyn FnMut(&str) -> Option<String>,
) {
    let Value::Object(fields) = job else { return };
    for (name, field) in fields {
        let template = &template[name.as_str()];
        match field {
            // The trainer of a TrainJob is a container without a name.
            Value::Object(_) if name == "trainer" => split_command(field, template, value_of),
            Value::Array(items) if name == "containers" => {
                if let Some(index) = items.iter().position(|item| item["name"] == primary) {
                    split_command(&mut items[index], &template[index], value_of);
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    split_commands(item, &template[index], primary, value_of);
                }
            }
            _ => split_commands(field, template, primary, value_of),
        }
    }
}

fn split_command(
    container: &mut Value,
    template: &Value,
    value_of: &mut dyn FnMut(&str) -> Option<String>,
) {
    let Some(words) = words::split(template) else { return };
    let words: Value = words.iter().map(|word| substitute_text(word, value_of)).collect();
    if !template["command"][0].is_string() {
        container["args"] = words;
        return;
    }
    container["command"] = words;
    if !container["args"].is_null() {
        container["args"] = Value::Array(Vec::new());
    }
}

fn parse(text: &str) -> Result<Value, TemplateError> {
    let no_manifest = |reason: String| TemplateError::NoManifest { reason };
    let documents =
        parse_documents(text.as_bytes()).map_err(|error| no_manifest(error.to_string()))?;
    let count = documents.len();
    let mut documents = documents.into_iter().map(|document| document.value);
    match (documents.next(), count) {
        (Some(document), 1) => Ok(document),
        _ => Err(no_manifest(format!("it has {count} documents"))),
    }
}

/// Whether a reference is to trial metadata rather than to a parameter.
pub(crate) fn is_metadata_reference(reference: &str) -> bool {
    let name = TrialName { namespace: "", name: "" };
    resolve_metadata(reference, &Value::Null, name).is_some()
}

/// Resolves a reference to trial metadata. Returns `Some(None)` if the template lacks the field,
/// and `None` if the reference is not to metadata.
fn resolve_metadata(
    reference: &str,
    template: &Value,
    trial: TrialName<'_>,
) -> Option<Option<String>> {
    let key = reference.strip_prefix("${trialSpec.")?.strip_suffix(PLACEHOLDER_CLOSE)?;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let entry = |field: &str, map: MetaField| {
        let key = key.strip_prefix(field)?.strip_prefix('[')?.strip_suffix(']')?;
        Some(text(&template.meta(map)[key]))
    };
    match key {
        "Name" => Some(Some(trial.name.to_owned())),
        "Namespace" => Some(Some(trial.namespace.to_owned())),
        "Kind" => Some(text(&template["kind"])),
        "APIVersion" => Some(text(&template["apiVersion"])),
        _ => entry("Annotations", MetaField::Annotations)
            .or_else(|| entry("Labels", MetaField::Labels)),
    }
}

/// Replaces the placeholders in all strings and keys of a value.
fn substitute_value(value: &Value, value_of: &mut dyn FnMut(&str) -> Option<String>) -> Value {
    match value {
        Value::String(text) => substitute_text(text, value_of).into(),
        Value::Array(items) => items.iter().map(|item| substitute_value(item, value_of)).collect(),
        Value::Object(fields) => {
            let entries = fields.iter().map(|(key, value)| {
                let key = substitute_text(key, value_of);
                (key, substitute_value(value, value_of))
            });
            Value::Object(entries.collect())
        }
        other => other.clone(),
    }
}

/// Replaces the placeholders in a text, keeping those that have no value.
fn substitute_text(text: &str, value_of: &mut dyn FnMut(&str) -> Option<String>) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(PLACEHOLDER_OPEN) {
        output.push_str(before);
        let Some((name, remainder)) = after.split_once(PLACEHOLDER_CLOSE) else {
            output.push_str(PLACEHOLDER_OPEN);
            rest = after;
            break;
        };
        match value_of(name) {
            Some(value) => output.push_str(&value),
            None => output.extend([PLACEHOLDER_OPEN, name, "}"]),
        }
        rest = remainder;
    }
    output + rest
}
