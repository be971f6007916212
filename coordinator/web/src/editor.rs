//! The calls of the pipeline editor. Its document is a compiled pipeline, which the browser changes
//! in place and sends whole. The coordinator stores no drafts.

mod checks;
mod palette;
mod save;

use std::collections::BTreeMap;

use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::driver_status;
use muster_apiserver::{Caller, RestContext, audit};
use muster_kinds::pipelines::Package;
use muster_model::{Namespace, ObjectMeta};
use muster_pipelines::PipelineSpec;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::checks::{Finding, Severity};
pub(super) use self::palette::components;
use super::graph::{self, Node};
use super::pipelines::{chosen_version, typed_parameters, versions};
use super::subject::{Result, Subject, is_allowed, not_found};
use super::submit;
use super::view::{parse_object, truncate_text};

/// The fields of a run's spec that a run of its edited pipeline takes over.
const KEPT_SETTINGS: [&str; 4] = ["experiment", "pipelineRoot", "keepGoing", "maxCacheAgeSeconds"];

/// A pipeline that is being edited, and how to run it.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Draft {
    /// The name under which the pipeline is saved.
    name: String,
    pipeline: Value,
    platform: Value,
    /// The text of each parameter that a run sets.
    parameters: BTreeMap<String, String>,
    /// The [`KEPT_SETTINGS`] and the annotations of the run that was opened.
    settings: Map<String, Value>,
    annotations: Map<String, Value>,
    /// The uid of the newest version that the user knows of.
    base: Option<String>,
    /// The errors that the pipeline had when it was opened.
    inherited: Vec<Finding>,
}

/// Returns the draft of a run, or of a version of an uploaded pipeline.
pub(super) async fn open(context: &RestContext, caller: &Caller, query: &Query) -> Result {
    let subject = Subject::from_query(query)?;
    subject.require(caller, "get")?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let object = subject.object(&state)?;
    let may_read_versions = is_allowed(caller, "list", "PipelineVersion", Some(&subject.namespace));

    match subject.kind() {
        "Pipeline" if may_read_versions => {
            let versions = versions(&state, &subject.key());
            let version = chosen_version(&versions, query)
                .ok_or_else(|| not_found("This version of the pipeline was deleted."))?;
            let spec: Value =
                version.spec(&version.uid).map_err(muster_kinds::UnreadableStatus::from)?;
            let mut draft = draft_of(&package_of(&spec)).map_err(ApiStatus::bad_request)?;
            draft["name"] = save::name_of(&subject.key(), object).into();
            draft["base"] = json!(versions.first().map(|(_, newest)| &newest.uid));
            Ok(draft)
        }
        "PipelineRun" => {
            let run = parse_object(&subject.key(), object)?;
            let mut draft = draft_of_run(&run).map_err(ApiStatus::bad_request)?;
            // Saving continues the uploaded pipeline that the run came from.
            let reference = &run["spec"]["pipelineVersion"];
            let mut pipelines = state.objects_in(save::PIPELINES, subject.namespace.as_str());
            if let Some((key, pipeline)) =
                pipelines.find(|(_, pipeline)| reference["pipelineId"] == *pipeline.uid.0)
                && may_read_versions
            {
                draft["name"] = save::name_of(key, pipeline).into();
                draft["base"] = reference["pipelineVersionId"].clone();
            }
            Ok(draft)
        }
        _ => Err(not_found("The editor opens runs and uploaded pipelines.")),
    }
}

/// Returns the package in the spec of a run or a version.
fn package_of(spec: &Value) -> Package {
    Package { pipeline: spec["pipelineSpec"].clone(), platform: spec["platformSpec"].clone() }
}

/// Decodes a pipeline that may still be invalid in other ways.
fn decode(pipeline: &Value) -> std::result::Result<PipelineSpec, String> {
    PipelineSpec::deserialize(pipeline).map_err(|error| {
        // Reading the pipeline fails in the same place, and names the field.
        let problems = muster_pipelines::Pipeline::read(pipeline).err();
        let reason = problems.map_or_else(|| error.to_string(), |problems| problems.to_string());
        truncate_text(&format!("the pipeline cannot be read: {reason}"))
    })
}

fn draft_of(package: &Package) -> std::result::Result<Value, String> {
    let Package { pipeline, platform } = package.respelled();
    let spec = decode(&pipeline)?;
    let nodes = spec.root.as_ref().map(|root| graph::nodes(&spec, root)).unwrap_or_default();
    let frames = nodes.iter().filter(|node| node.frame().is_some()).map(Node::step);
    Ok(json!({
        "name": spec.pipeline_info.name,
        "frames": frames.collect::<Vec<_>>(),
        "inherited": checks::connection_errors(&spec),
        "pipeline": pipeline,
        "platform": platform,
    }))
}

fn draft_of_run(run: &Value) -> std::result::Result<Value, String> {
    let spec = &run["spec"];
    let mut draft = draft_of(&package_of(spec))?;
    for (name, value) in spec["parameters"].as_object().into_iter().flatten() {
        match value {
            Value::Null => {}
            Value::String(text) => draft["parameters"][name] = text.clone().into(),
            other => draft["parameters"][name] = other.to_string().into(),
        }
    }
    for name in KEPT_SETTINGS {
        if let Some(value) = spec.get(name) {
            draft["settings"][name] = value.clone();
        }
    }
    for (name, value) in run.annotations() {
        if !submit::RUN_SPECIFIC_ANNOTATIONS.contains(&name.as_str()) {
            draft["annotations"][name] = value.clone();
        }
    }
    Ok(draft)
}

/// Performs the operation that the query names. What is wrong with the body is reported as
/// `problems`.
pub(super) async fn perform(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
    body: &[u8],
) -> Result {
    let operation = query.get("operation").unwrap_or_default();
    audit::detail(operation);
    let subject = Subject::new("PipelineRun", query.get("namespace").unwrap_or_default(), "")?;
    subject.require(caller, "create")?;
    if !matches!(operation, "run" | "save") {
        audit::dry_run();
    }

    if operation == "read" {
        let body = body.to_vec();
        return in_background(move || read_file(&body)).await;
    }

    let draft: Draft =
        serde_json::from_slice(body).map_err(|error| ApiStatus::bad_request(error.to_string()))?;
    let request = Request { context, caller, namespace: &subject.namespace };
    match operation {
        "check" => Ok(json!({"problems": request.check(&draft).await?})),
        "run" => request.run(&draft).await,
        "save" => request.save(draft).await,
        "download" => in_background(move || yaml(&draft)).await?.map(|text| json!({"text": text})),
        _ => Err(ApiStatus::bad_request(format!("the editor has no operation {operation:?}"))),
    }
}

/// Runs work whose time grows with the size of a pipeline.
async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| ApiStatus::new(StatusReason::InternalError, error.to_string()))
}

/// Reads a dropped file: a compiled pipeline or component, an archive with one, or a
/// `component.yaml` of Kubeflow Pipelines 1.
fn read_file(bytes: &[u8]) -> Value {
    let refusal = |reason: String| json!({"problems": [Finding::error(truncate_text(&reason))]});
    let text = match muster_uploads::unpack(bytes) {
        Ok(text) => text,
        Err(error) => return refusal(error.to_string()),
    };
    let package = match Package::read(&text) {
        Ok(package) => package,
        Err(error) => return refusal(error.to_string()),
    };
    if let Err(problems) = muster_pipelines::Pipeline::read(&package.pipeline) {
        return refusal(problems.to_string());
    }
    match draft_of(&package) {
        Ok(draft) => json!({"draft": draft, "components": palette::entries(&package)}),
        Err(reason) => refusal(reason),
    }
}

/// Writes a draft as the SDK's compiler does: the pipeline, and then its platform settings.
fn yaml(draft: &Draft) -> Result<String> {
    let write = |document| {
        serde_saphyr::to_string(document).map_err(|error| ApiStatus::bad_request(error.to_string()))
    };
    let mut text = write(&draft.pipeline)?;
    if draft.platform["platforms"].is_object() {
        text.push_str("---\n");
        text.push_str(&write(&draft.platform)?);
    }
    Ok(text)
}

/// An authorized call about a draft.
#[derive(Clone, Copy)]
struct Request<'r> {
    context: &'r RestContext,
    caller: &'r Caller,
    namespace: &'r Namespace,
}

impl Request<'_> {
    /// Returns the problems of a draft: those of its connections, and those that a dry run finds.
    async fn check(self, draft: &Draft) -> Result<Vec<Finding>> {
        let spec = match decode(&draft.pipeline) {
            Ok(spec) => spec,
            Err(reason) => return Ok(vec![Finding::error(reason)]),
        };
        let outcome = self.create(run_manifest(draft, &spec), true).await?;
        Ok(checks::findings(&spec, &outcome, &draft.inherited))
    }

    async fn run(self, draft: &Draft) -> Result {
        let problems = self.check(draft).await?;
        if problems.iter().any(|problem| problem.severity != Severity::Warning) {
            audit::refused("");
            return Ok(json!({"problems": problems}));
        }

        let spec = decode(&draft.pipeline).map_err(ApiStatus::bad_request)?;
        let outcome = self.create(run_manifest(draft, &spec), false).await?;
        Ok(match &outcome {
            submit::Outcome::Written { name, .. } => {
                json!({"run": {"kind": "PipelineRun", "namespace": self.namespace, "name": name}})
            }
            submit::Outcome::Refused { .. } => {
                json!({"problems": checks::findings(&spec, &outcome, &draft.inherited)})
            }
        })
    }

    async fn create(self, manifest: Value, dry_run: bool) -> Result<submit::Outcome> {
        submit::create_one(self.context, self.caller, self.namespace, manifest, dry_run).await
    }
}

fn run_manifest(draft: &Draft, spec: &PipelineSpec) -> Value {
    let no_definitions = BTreeMap::new();
    let root = spec.root.as_ref();
    let definitions = root.map_or(&no_definitions, |root| &root.input_definitions.parameters);
    let mut run = json!({
        "pipelineSpec": draft.pipeline,
        "parameters": typed_parameters(definitions, &draft.parameters),
    });
    if !draft.platform.is_null() {
        run["platformSpec"] = draft.platform.clone();
    }
    for name in KEPT_SETTINGS {
        if let Some(value) = draft.settings.get(name) {
            run[name] = value.clone();
        }
    }

    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let prefix: String = draft.name.chars().map(sanitize).take(32).collect();
    let prefix = Some(prefix.trim_matches('-')).filter(|prefix| !prefix.is_empty());
    json!({
        "apiVersion": "muster.dev/v1",
        "kind": "PipelineRun",
        "metadata": {
            "generateName": format!("{}-", prefix.unwrap_or("run")),
            "annotations": draft.annotations,
        },
        "spec": run,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_is_read_back_unchanged() {
        let texts = ["no", "y", "1e3", "0.0.1", "1_000", "12:30", "~", "", " a ", "a\n\n", "\n b"];
        let numbers = json!([1, 1e-5, 1e21, -0.5, i64::MAX, u64::MAX]);
        let draft = Draft {
            pipeline: json!({"pipelineInfo": {"name": "a"}, "texts": texts, "numbers": numbers}),
            platform: json!({"platforms": {"kubernetes": {}}}),
            ..Draft::default()
        };
        let package = Package::read(yaml(&draft).unwrap().as_bytes()).unwrap();
        assert_eq!(package, Package { pipeline: draft.pipeline, platform: draft.platform });
    }

    #[test]
    fn a_pipeline_that_cannot_be_decoded_is_not_opened() {
        let run = json!({"spec": {"pipelineSpec": {"pipelineInfo": {"name": 7}}}});
        let reason = draft_of_run(&run).unwrap_err();
        assert!(reason.starts_with("the pipeline cannot be read: "), "{reason}");
        assert!(reason.contains("pipelineInfo.name"), "{reason}");
    }

    #[test]
    fn an_edited_run_keeps_its_parameters_and_settings_but_not_its_state() {
        let opened = draft_of_run(&json!({
            "metadata": {"annotations": {"muster.dev/preemptible": "true"}},
            "spec": {
                "pipelineSpec": {"root": {"input_definitions": {"parameters": {
                    "seed": {"parameter_type": "NUMBER_INTEGER"},
                    "note": {"parameter_type": "STRING"},
                }}}},
                "parameters": {"seed": i64::MAX, "note": "007"},
                "keepGoing": true,
                "terminate": true,
            },
        }));
        let draft: Draft = serde_json::from_value(opened.unwrap()).unwrap();
        assert!(draft.pipeline["root"]["inputDefinitions"].is_object());

        let run = run_manifest(&draft, &PipelineSpec::deserialize(&draft.pipeline).unwrap());
        assert_eq!(run["spec"]["parameters"], json!({"seed": i64::MAX, "note": "007"}));
        assert_eq!(run["spec"]["keepGoing"], true);
        assert_eq!(run["spec"]["terminate"], Value::Null);
        assert_eq!(run["metadata"]["annotations"]["muster.dev/preemptible"], "true");
    }
}
