//! The driver of a RayJob: its command, and what Ray's job API is asked to give it.

use serde::Serialize;
use serde_json::{Map, Value};

use crate::parse::cursor::JsonCursor;
use crate::parse::document::{self, Dialect};
use crate::parse::findings::Findings;

/// These differ only in how KubeRay reaches the head.
pub(super) const SUBMISSION_MODES: [&str; 3] = ["K8sJobMode", "HTTPMode", "SidecarMode"];

/// The driver, as the launcher reads it.
#[derive(Debug, Serialize)]
pub(super) struct Driver<'m> {
    entrypoint: &'m str,
    /// Arguments of Ray's `submit_job`. Without any, the launcher starts the driver itself.
    submission: Map<String, Value>,
}

impl Driver<'_> {
    /// Returns the words of the entrypoint that may be relative paths, and `--`, after which the
    /// arguments of a restart follow. The launcher skips the words, but a container sees the job's
    /// folder only if its arguments name a file in it.
    pub(super) fn launcher_arguments(&self) -> Vec<String> {
        let words = self.entrypoint.split_whitespace().map(|word| word.trim_matches(['\'', '"']));
        let paths = words.filter(|word| !word.starts_with(['/', '-']) && !word.contains('$'));
        paths.chain(["--"]).map(str::to_owned).collect()
    }

    /// Checks that the head has the dashboard, if the driver needs the job API that it serves.
    pub(super) fn check_dashboard(&self, head: &JsonCursor<'_>, findings: &mut Findings) {
        let field = head.field("rayStartParams").field("include-dashboard");
        let is_off = field.text().is_some_and(|value| value.eq_ignore_ascii_case("false"));
        if is_off && !self.submission.is_empty() {
            findings.forbidden(
                field.path(),
                "runtimeEnvYAML, jobId, metadata and the resources of the entrypoint need the \
                 dashboard; remove this parameter",
            );
        }
    }
}

pub(super) fn read<'m>(spec: &JsonCursor<'m>, findings: &mut Findings) -> Driver<'m> {
    let mode = spec.field("submissionMode");
    if let Some(other) = mode.nonempty().filter(|mode| !SUBMISSION_MODES.contains(mode)) {
        findings.not_supported(mode.path(), other, &SUBMISSION_MODES);
    }

    let field = spec.field("entrypoint");
    let entrypoint = field.text().unwrap_or_default().trim();
    if entrypoint.is_empty() {
        findings.required(field.path(), "give the command of the driver, such as python train.py");
    }

    let metadata = spec.field("metadata").value().cloned();
    let arguments = [
        ("runtime_env", runtime_environment(&spec.field("runtimeEnvYAML"), findings)),
        ("submission_id", submission_id(&spec.field("jobId"), findings)),
        ("metadata", metadata.filter(|map| map.as_object().is_some_and(|map| !map.is_empty()))),
        ("entrypoint_num_cpus", amount(&spec.field("entrypointNumCpus"), findings)),
        ("entrypoint_num_gpus", amount(&spec.field("entrypointNumGpus"), findings)),
        ("entrypoint_resources", resources(&spec.field("entrypointResources"), findings)),
    ];
    let given = arguments.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Driver { entrypoint, submission: given.collect() }
}

fn runtime_environment(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<Value> {
    let problem = match document::read(field.nonempty()?.as_bytes(), Dialect::Python) {
        Ok(mut documents) if documents.len() <= 1 => return Some(documents.pop()?.value),
        Ok(_) => "it has several documents".to_owned(),
        Err(error) => error.to_string(),
    };
    // The text is not repeated, because its variables may hold credentials.
    findings.forbidden(field.path(), format!("must be one YAML mapping: {problem}"));
    None
}

fn submission_id(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<Value> {
    let id = field.nonempty()?;
    if id.contains(['/', '?', '#']) {
        let advice = "Ray uses it in its URLs; choose one without '/', '?' and '#'";
        findings.invalid(field.path(), id, advice);
    }
    Some(id.into())
}

fn amount(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<Value> {
    let amount = field.value()?.as_f64()?;
    if amount < 0.0 {
        findings.invalid(field.path(), amount, "must not be negative");
    }
    (amount > 0.0).then(|| amount.into())
}

fn resources(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<Value> {
    let text = field.nonempty()?;
    let is_amount = |value: &Value| value.as_f64().is_some_and(|amount| amount >= 0.0);
    match serde_json::from_str::<Map<String, Value>>(text) {
        Ok(amounts) if amounts.values().all(is_amount) => Some(amounts.into()),
        _ => {
            let advice = r#"must be a JSON object of amounts, such as {"licence": 1}"#;
            findings.invalid(field.path(), text, advice);
            None
        }
    }
}
