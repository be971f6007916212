//! Placeholders such as `{{$.inputs.parameters['x']}}` in the texts of a step, and the structures that stand for arguments.
//!
//! A value is put in once and never looked at again, so that text with braces and quotes stays what it is.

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

/// What placeholders stand for.
pub(crate) struct Placeholders<'p> {
    /// The step.
    pub(crate) contract: &'p Contract<'p>,
}

impl Placeholders<'_> {
    /// The arguments that stand for one of a component: several, or none, where it depends on what is there.
    pub(crate) fn arguments(&self, text: &str) -> Result<Vec<String>, PlaceholderError> {
        let is_structure =
            ["{\"Concat\"", "{\"IfPresent\""].iter().any(|one| text.starts_with(one));
        match serde_json::from_str(text) {
            Ok(structure) if is_structure => self.structure(&structure),
            _ => Ok(vec![self.word(text)?]),
        }
    }

    fn structure(&self, value: &Value) -> Result<Vec<String>, PlaceholderError> {
        let inputs = self.contract.inputs;
        if let Value::Array(all) = value {
            let all: Result<Vec<_>, _> = all.iter().map(|one| self.structure(one)).collect();
            return Ok(all?.into_iter().flatten().collect());
        }
        if let Some(parts) = value.get("Concat") {
            return Ok(vec![self.structure(parts)?.concat()]);
        }
        let Some(choice) = value.get("IfPresent") else {
            return Ok(vec![self.word(&values::text(value))?]);
        };
        let name = choice["InputName"].as_str().unwrap_or_default();
        let is_present =
            inputs.parameters.contains_key(name) || inputs.artifacts.contains_key(name);
        match &choice[if is_present { "Then" } else { "Else" }] {
            Value::Null => Ok(Vec::new()),
            then => self.structure(then),
        }
    }

    /// A value of a specification, with every text in it resolved.
    pub(crate) fn value(&self, value: &Value) -> Result<Value, PlaceholderError> {
        Ok(match value {
            Value::String(text) => Value::String(self.text(text)?),
            Value::Array(all) => all.iter().map(|one| self.value(one)).collect::<Result<_, _>>()?,
            Value::Object(all) => {
                let all = all.iter().map(|(name, one)| Ok((name.clone(), self.value(one)?)));
                Value::Object(all.collect::<Result<_, PlaceholderError>>()?)
            }
            other => other.clone(),
        })
    }

    /// A text with everything put in.
    pub(crate) fn text(&self, text: &str) -> Result<String, PlaceholderError> {
        self.fill(text, |value| value)
    }

    /// The same for an argument or a variable, in which `$(NAME)` is expanded later: not within values.
    pub(crate) fn word(&self, text: &str) -> Result<String, PlaceholderError> {
        self.fill(text, |value| value.replace('$', "$$"))
    }

    fn fill(&self, text: &str, quote: fn(String) -> String) -> Result<String, PlaceholderError> {
        let mut resolved = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find("{{$") {
            let (before, from) = rest.split_at(start);
            resolved.push_str(before);
            let Some(end) = from.find("}}") else {
                resolved.push_str(from);
                return Ok(resolved);
            };
            let whole = &from[..end + 2];
            match steps(&from[3..end]).map(|steps| self.find(&steps)) {
                Some(Ok(Some(value))) => resolved.push_str(&quote(value)),
                Some(Err(source)) => {
                    return Err(PlaceholderError { placeholder: whole.into(), source });
                }
                // It means something to somebody else.
                _ => resolved.push_str(whole),
            }
            rest = &from[end + 2..];
        }
        resolved.push_str(rest);
        Ok(resolved)
    }

    /// What a path leads to; `None`: this is none of KFP's.
    fn find(&self, steps: &[&str]) -> Result<Option<String>, Unsupported> {
        let contract = self.contract;
        let run = contract.run;
        Ok(Some(match steps {
            [] => contract.executor_input().to_string(),
            ["inputs", "parameters", name] => {
                let value = contract.inputs.parameters.get(*name);
                value.map(values::text).unwrap_or_default()
            }
            ["inputs", "artifacts", name, rest @ ..] => {
                let artifacts = contract.inputs.artifacts.get(*name).map_or(&[][..], |all| all);
                return part(artifacts, rest).map(Some);
            }
            ["outputs", "parameters", name, "output_file"] => contract.value_file(name),
            ["outputs", "artifacts", name, rest @ ..] => {
                return part(&contract.output(name), rest).map(Some);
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

/// A part of artifacts, which is mostly one.
fn part(artifacts: &[Artifact], path: &[&str]) -> Result<String, Unsupported> {
    let all = || artifacts.iter().map(Artifact::runtime).collect::<Value>().to_string();
    let Some(first) = artifacts.first() else { return Ok(String::new()) };
    Ok(match path {
        [] => all(),
        ["uri"] => first.uri.clone(),
        ["path"] => local_path(&first.uri),
        ["name"] => first.name.clone(),
        ["metadata"] => serde_json::to_string(&first.metadata).unwrap_or_default(),
        ["metadata", key] => first.metadata.get(*key).map(values::text).unwrap_or_default(),
        _ => return Err(Unsupported::ArtifactField),
    })
}

/// The steps of a path such as `.inputs.parameters['x'].y`; `None` if it is none.
fn steps(mut path: &str) -> Option<Vec<&str>> {
    let mut steps = Vec::new();
    while !path.is_empty() {
        if let Some(rest) = path.strip_prefix('.') {
            let end = rest.find(['.', '[']).unwrap_or(rest.len());
            steps.push(&rest[..end]);
            path = &rest[end..];
        } else {
            let quote = ["['", "[\""].into_iter().find(|quote| path.starts_with(quote))?;
            let close = if quote == "['" { "']" } else { "\"]" };
            let end = path.find(close)?;
            steps.push(&path[2..end]);
            path = &path[end + 2..];
        }
    }
    Some(steps)
}
