//! Resolves placeholders such as `{{$.inputs.parameters['x']}}`, and the `Concat` and `IfPresent`
//! structures in arguments.
//!
//! A substituted value is never scanned again, so text with braces and quotes is preserved.

use serde_json::Value;

use crate::artifact::Artifact;
use crate::contract::{Contract, local_path};
use crate::values;

/// A KFP placeholder that cannot be resolved.
#[derive(Debug, thiserror::Error)]
#[error("{placeholder}: {source}")]
pub(crate) struct PlaceholderError {
    placeholder: String,
    source: Unsupported,
}

#[derive(Debug, thiserror::Error)]
enum Unsupported {
    #[error("this placeholder belongs to Google Cloud's own components, which Muster cannot run")]
    GoogleCloud,
    #[error("an artifact has only the fields uri, path, name and metadata")]
    ArtifactField,
}

/// Resolves placeholders for one step.
pub(crate) struct Placeholders<'p> {
    pub(crate) contract: &'p Contract<'p>,
}

impl Placeholders<'_> {
    /// Resolves one argument of a component. `IfPresent` can turn it into several arguments, or
    /// none.
    pub(crate) fn arguments(&self, text: &str) -> Result<Vec<String>, PlaceholderError> {
        let is_structure =
            ["{\"Concat\"", "{\"IfPresent\""].iter().any(|prefix| text.starts_with(prefix));
        match serde_json::from_str(text) {
            Ok(structure) if is_structure => self.structure(&structure),
            _ => Ok(vec![self.expandable_text(text)?]),
        }
    }

    fn structure(&self, value: &Value) -> Result<Vec<String>, PlaceholderError> {
        let inputs = self.contract.inputs;
        if let Value::Array(items) = value {
            let items: Result<Vec<_>, _> = items.iter().map(|item| self.structure(item)).collect();
            return Ok(items?.into_iter().flatten().collect());
        }
        if let Some(parts) = value.get("Concat") {
            return Ok(vec![self.structure(parts)?.concat()]);
        }
        let Some(choice) = value.get("IfPresent") else {
            return Ok(vec![self.expandable_text(&values::text(value))?]);
        };
        let name = choice["InputName"].as_str().unwrap_or_default();
        let is_present =
            inputs.parameters.contains_key(name) || inputs.artifacts.contains_key(name);
        match &choice[if is_present { "Then" } else { "Else" }] {
            Value::Null => Ok(Vec::new()),
            then => self.structure(then),
        }
    }

    /// Resolves every string inside a JSON value.
    pub(crate) fn value(&self, value: &Value) -> Result<Value, PlaceholderError> {
        Ok(match value {
            Value::String(text) => Value::String(self.text(text)?),
            Value::Array(items) => {
                items.iter().map(|item| self.value(item)).collect::<Result<_, _>>()?
            }
            Value::Object(items) => {
                let items = items.iter().map(|(name, item)| Ok((name.clone(), self.value(item)?)));
                Value::Object(items.collect::<Result<_, PlaceholderError>>()?)
            }
            other => other.clone(),
        })
    }

    /// Resolves the placeholders in a string.
    pub(crate) fn text(&self, text: &str) -> Result<String, PlaceholderError> {
        self.substitute(text, |value| value)
    }

    /// Resolves an argument or environment variable. Each `$` in a substituted value is escaped,
    /// because `$(NAME)` is expanded later.
    pub(crate) fn expandable_text(&self, text: &str) -> Result<String, PlaceholderError> {
        self.substitute(text, |value| value.replace('$', "$$"))
    }

    fn substitute(
        &self,
        text: &str,
        escape: fn(String) -> String,
    ) -> Result<String, PlaceholderError> {
        let mut resolved = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find("{{$") {
            let (before, from) = rest.split_at(start);
            resolved.push_str(before);
            let Some(end) = from.find("}}") else {
                resolved.push_str(from);
                return Ok(resolved);
            };
            let original = &from[..end + 2];
            match parse_path(&from[3..end]).map(|segments| self.find(&segments)) {
                Some(Ok(Some(value))) => resolved.push_str(&escape(value)),
                Some(Err(source)) => {
                    return Err(PlaceholderError { placeholder: original.into(), source });
                }
                // This is not one of KFP's placeholders, so it is left for the program.
                _ => resolved.push_str(original),
            }
            rest = &from[end + 2..];
        }
        resolved.push_str(rest);
        Ok(resolved)
    }

    /// Returns the value at a placeholder's path, or `None` if KFP does not define that path.
    fn find(&self, segments: &[&str]) -> Result<Option<String>, Unsupported> {
        let contract = self.contract;
        let run = contract.run;
        Ok(Some(match segments {
            [] => contract.executor_input().to_string(),
            ["inputs", "parameters", name] => {
                let value = contract.inputs.parameters.get(*name);
                value.map(values::text).unwrap_or_default()
            }
            ["inputs", "artifacts", name, rest @ ..] => {
                let artifacts = contract.inputs.artifacts.get(*name).map_or(&[][..], |list| list);
                return artifact_field(artifacts, rest).map(Some);
            }
            ["outputs", "parameters", name, "output_file"] => contract.value_file(name),
            ["outputs", "artifacts", name, rest @ ..] => {
                return artifact_field(&contract.output(name), rest).map(Some);
            }
            ["outputs", "output_file"] | ["outputMetadataUri"] => contract.output_file(),
            ["pipeline_job_name"] => run.name.clone(),
            ["pipeline_job_resource_name"] => run.resource_name.clone(),
            ["pipeline_job_uuid"] => run.id.clone(),
            ["pipeline_task_uuid"] => contract.id.0.clone(),
            ["pipeline_task_name"] => contract.task.to_owned(),
            ["pipeline_job_create_time_utc"] => run.created.clone(),
            ["pipeline_job_schedule_time_utc"] => run.scheduled.clone(),
            ["pipeline_root"] => run.root.clone(),
            ["workspace_path"] => crate::WORKSPACE.to_owned(),
            [first, ..] if first.starts_with("json_escape") => {
                return Err(Unsupported::GoogleCloud);
            }
            _ => return Ok(None),
        }))
    }
}

/// An input or output that a placeholder names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reference<'r> {
    InputParameter(&'r str),
    InputArtifact(&'r str),
    OutputParameter(&'r str),
    OutputArtifact(&'r str),
}

impl<'r> Reference<'r> {
    pub(crate) fn name(self) -> &'r str {
        let (Self::InputParameter(name)
        | Self::InputArtifact(name)
        | Self::OutputParameter(name)
        | Self::OutputArtifact(name)) = self;
        name
    }
}

/// Returns what the placeholders in a text refer to.
pub(crate) fn references(text: &str) -> impl Iterator<Item = Reference<'_>> {
    text.split("{{$").skip(1).filter_map(|rest| match parse_path(rest.split_once("}}")?.0)?[..] {
        ["inputs", "parameters", name] => Some(Reference::InputParameter(name)),
        ["inputs", "artifacts", name, ..] => Some(Reference::InputArtifact(name)),
        ["outputs", "parameters", name, "output_file"] => Some(Reference::OutputParameter(name)),
        ["outputs", "artifacts", name, ..] => Some(Reference::OutputArtifact(name)),
        _ => None,
    })
}

/// Returns what the placeholders in the strings of a JSON value refer to.
pub(crate) fn references_in(value: &Value) -> Vec<Reference<'_>> {
    match value {
        Value::String(text) => references(text).collect(),
        Value::Array(items) => items.iter().flat_map(references_in).collect(),
        Value::Object(items) => items.values().flat_map(references_in).collect(),
        _ => Vec::new(),
    }
}

/// Returns a field of the first artifact or, for an empty path, the whole list as JSON.
fn artifact_field(artifacts: &[Artifact], path: &[&str]) -> Result<String, Unsupported> {
    let as_json = || artifacts.iter().map(Artifact::to_runtime).collect::<Value>().to_string();
    let Some(first) = artifacts.first() else { return Ok(String::new()) };
    Ok(match path {
        [] => as_json(),
        ["uri"] => first.uri.clone(),
        ["path"] => local_path(&first.uri),
        ["name"] => first.name.clone(),
        ["metadata"] => serde_json::to_string(&first.metadata).unwrap_or_default(),
        ["metadata", key] => first.metadata.get(*key).map(values::text).unwrap_or_default(),
        _ => return Err(Unsupported::ArtifactField),
    })
}

/// Splits a path such as `.inputs.parameters['x'].y` into its segments. Returns `None` if it is
/// malformed.
fn parse_path(mut path: &str) -> Option<Vec<&str>> {
    let mut segments = Vec::new();
    while !path.is_empty() {
        if let Some(rest) = path.strip_prefix('.') {
            let end = rest.find(['.', '[']).unwrap_or(rest.len());
            segments.push(&rest[..end]);
            path = &rest[end..];
        } else {
            let open = ["['", "[\""].into_iter().find(|open| path.starts_with(open))?;
            let close = if open == "['" { "']" } else { "\"]" };
            let end = path.find(close)?;
            segments.push(&path[2..end]);
            path = &path[end + 2..];
        }
    }
    Some(segments)
}
