//! `muster pipeline run --dry-run`: lists at once what a run would only meet step by step.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use muster_client::{Client, Error as ClientError};
use muster_environments::PythonMinor;
use muster_kinds::pipelines::{Package, porting_warnings};
use muster_model::annotations::RUNTIME;
use muster_model::{ErrorCode, ObjectMeta};
use muster_pipelines::{
    CREATE_CLAIM_IMAGE, Parameters, Pipeline, Platform, PodSettings, STORAGE_SECRET, in_bucket,
};
use serde_json::{Map, Value, json};

use super::args::{PipelineFile, RunPipeline};
use super::code::step_name;
use super::start::{self, Prepared};
use crate::args::{Format, Global, Output};
use crate::cluster::nodes;
use crate::cluster::submit::{ApplyOptions, submit};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{counted, line, print_message, print_value, printable};
use crate::target::get_request;

/// Errors prevent a run. The cause of a warning may be gone by the time a step starts.
#[derive(Default)]
struct Obstacles {
    errors: Vec<String>,
    warnings: Vec<String>,
}

struct Checker<'c> {
    client: &'c Client,
    namespace: &'c str,
    args: &'c PipelineFile,
}

/// Checks a compiled pipeline that was passed to `muster run`.
pub(crate) async fn run_file(
    client: &Client,
    global: &Global,
    file: &Manifest,
    output: Output,
) -> Result<ExitCode, Failure> {
    let pipeline = PipelineFile::default();
    let args = RunPipeline { pipeline, name: None, detach: false, dry_run: true, output };
    Box::pin(run(client, global, &args, file)).await
}

pub(super) async fn run(
    client: &Client,
    global: &Global,
    args: &RunPipeline,
    file: &Manifest,
) -> Result<ExitCode, Failure> {
    let package = Package::read(&file.bytes).map_err(|error| start::unreadable(file, &error))?;
    let mut given = Map::new();
    let mut mistakes = Vec::new();
    let mut parameters = Parameters::new();
    // The coordinator reports the problems of the pipeline, and missing parameters.
    if let Ok(pipeline) = Pipeline::read(&package.pipeline) {
        (given, mistakes) = start::parse_parameters(&pipeline, &args.pipeline.parameters);
        parameters = pipeline.parameters(&given).unwrap_or_default();
    }

    let spec = start::run_spec(package.respelled(), given, &args.pipeline)?;
    let object = start::run_object(args, Prepared { name: "run".into(), spec });
    let spec = &object["spec"];
    let checker = Checker { client, namespace: &global.namespace, args: &args.pipeline };
    let mut found = checker.admit(&object).await?;
    if !found.errors.is_empty() {
        // A refusal has no warnings.
        found.warnings = porting_warnings(&spec["pipelineSpec"]);
    }
    found.errors.extend(mistakes);

    checker.check_root(spec, &mut found).await?;
    checker.check_steps(spec, &parameters, &mut found).await?;
    found.report(&file.name, args.output.output)
}

/// Prints what the coordinator says about a job in the queue of `--queue`, such as that there is no
/// such queue.
pub(super) async fn warn_about_queue(
    client: &Client,
    global: &Global,
    args: &PipelineFile,
) -> Result<(), Failure> {
    if args.queue.is_none() {
        return Ok(());
    }

    let checker = Checker { client, namespace: &global.namespace, args };
    let found = checker.admit(&checker.job_with(&PodSettings::default())).await?;
    for text in found.errors.iter().chain(&found.warnings) {
        print_message(format!("warning: --queue: {text}"));
    }
    Ok(())
}

impl Checker<'_> {
    /// Returns what the coordinator would say about a new object.
    async fn admit(&self, object: &Value) -> Result<Obstacles, Failure> {
        let bytes = object.to_string().into_bytes();
        let manifest =
            Manifest { name: String::new(), bytes, directory: PathBuf::new(), folder: None };
        let options = ApplyOptions { create_only: true, dry_run: true, ..ApplyOptions::default() };
        let reply = submit(self.client, &manifest, self.namespace, options).await?;

        let mut errors = Vec::new();
        for refusal in reply.refused {
            if refusal.fields.is_empty() {
                errors.push(refusal.message);
            }
            errors.extend(refusal.fields.into_iter().map(|field| field.message));
        }
        let warnings = reply.applied.into_iter().flat_map(|applied| applied.warnings).collect();
        Ok(Obstacles { errors, warnings })
    }

    /// Returns a warning unless an object is known to exist.
    async fn require(&self, kind: &str, name: &str) -> Result<Option<String>, Failure> {
        let namespace = self.namespace;
        match self.client.get(get_request(kind, namespace, name)).await {
            Ok(_) => Ok(None),
            Err(error) if error.is_not_found() => {
                Ok(Some(format!("{kind} {name:?} not found in namespace {namespace:?}; create it")))
            }
            Err(error @ ClientError::Refused { .. }) if !error.is_transient() => {
                Ok(Some(format!("{kind} {name:?} could not be checked: {error}")))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn check_root(&self, spec: &Value, found: &mut Obstacles) -> Result<(), Failure> {
        let default = spec["pipelineSpec"]["defaultPipelineRoot"].as_str();
        let root = spec["pipelineRoot"].as_str().or(default).unwrap_or_default();
        if root.is_empty() || root.starts_with('/') {
            return Ok(());
        }

        if !in_bucket(root) {
            found.errors.push(format!(
                "the pipeline root {root:?} is neither an absolute path nor a bucket; set --root"
            ));
        } else if let Some(warning) = self.require("Secret", STORAGE_SECRET).await? {
            found.warnings.push(format!(
                "the pipeline root {root:?} needs an endpoint and keys, or another --root: {warning}"
            ));
        }
        Ok(())
    }

    /// Checks all steps, and lists an obstacle that several have once.
    async fn check_steps(
        &self,
        spec: &Value,
        parameters: &Parameters,
        found: &mut Obstacles,
    ) -> Result<(), Failure> {
        let platform = Platform::read(&spec["platformSpec"]);
        let executors = spec["pipelineSpec"]["deploymentSpec"]["executors"].as_object();
        let Some(executors) = executors else { return Ok(()) };
        let creates_claims =
            executors.values().any(|executor| executor["container"]["image"] == CREATE_CLAIM_IMAGE);

        let mut errors: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        let mut warnings = errors.clone();
        for (label, executor) in executors {
            let Some(container) = executor.get("container") else { continue };
            let of_step = match platform.known_settings(label, parameters) {
                Ok(settings) => self.check_step(container, &settings, creates_claims).await?,
                Err(problem) => Obstacles { errors: vec![problem.message], warnings: Vec::new() },
            };
            for error in of_step.errors {
                errors.entry(error).or_default().push(step_name(label));
            }
            for warning in of_step.warnings {
                warnings.entry(warning).or_default().push(step_name(label));
            }
        }

        let describe = |(text, steps): (String, Vec<&str>)| format!("{}: {text}", steps.join(", "));
        found.errors.extend(errors.into_iter().map(describe));
        found.warnings.extend(warnings.into_iter().map(describe));
        Ok(())
    }

    async fn check_step(
        &self,
        container: &Value,
        settings: &PodSettings,
        creates_claims: bool,
    ) -> Result<Obstacles, Failure> {
        let mut found = self.admit(&self.job_with(settings)).await?;
        found.warnings.extend(old_python_warning(container, settings));

        let mut required = required_objects(settings);
        if !creates_claims {
            required.extend(settings.claims().map(|name| ("PersistentVolumeClaim", name)));
        }
        required.sort_unstable();
        required.dedup();
        for (kind, name) in required {
            found.warnings.extend(self.require(kind, name).await?);
        }

        let selector =
            settings.pod.get("nodeSelector").map(nodes::selector_labels).unwrap_or_default();
        let outline = nodes::outline(self.client, &selector).await?;
        found.warnings.extend(outline.selector_warning(&selector));
        if container["resources"]["accelerator"].is_object() && outline.has_no_gpus {
            found
                .warnings
                .push("no ready node has a GPU; remove the accelerator, or add a node".into());
        }
        Ok(found)
    }

    /// Returns a job with the platform settings of a step. Its program is not known before a run.
    fn job_with(&self, settings: &PodSettings) -> Value {
        let mut container = json!(settings.container);
        container["name"] = "main".into();
        container["image"] = "python".into();
        container["command"] = json!(["true"]);
        let mut pod = json!(settings.pod);
        pod["restartPolicy"] = "Never".into();
        pod["containers"] = json!([container]);

        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": start::with_queue(json!({"generateName": "step-"}), self.args),
            "spec": {"template": {"spec": pod}},
        })
    }
}

/// Returns the kinds and names of the Secrets and ConfigMaps without which a step cannot start.
fn required_objects(settings: &PodSettings) -> Vec<(&'static str, &str)> {
    let lists = [settings.pod.get("volumes"), settings.container.get("env")];
    let mut required = Vec::new();
    for item in lists.into_iter().flatten().filter_map(Value::as_array).flatten() {
        for (kind, source, field) in [
            ("Secret", &item["secret"], "secretName"),
            ("Secret", &item["valueFrom"]["secretKeyRef"], "name"),
            ("ConfigMap", &item["configMap"], "name"),
            ("ConfigMap", &item["valueFrom"]["configMapKeyRef"], "name"),
        ] {
            if source["optional"] != true {
                required.extend(source[field].as_str().map(|name| (kind, name)));
            }
        }
    }
    required
}

fn old_python_warning(container: &Value, settings: &PodSettings) -> Option<String> {
    let tag = container["image"].as_str()?.strip_prefix("python:")?;
    let version = PythonMinor::parse(tag.split('-').next()?)?;
    if version >= PythonMinor::OLDEST || settings.metadata.annotation(RUNTIME) == Some("container")
    {
        return None;
    }
    Some(format!(
        "Python {version} is too old for Muster's environments, so a newer one is used; change \
         base_image, or run the image itself with the pod annotation {RUNTIME}: container"
    ))
}

impl Obstacles {
    fn report(&self, file: &str, format: Format) -> Result<ExitCode, Failure> {
        if matches!(format, Format::Json | Format::Yaml) {
            print_value(&json!({"errors": self.errors, "warnings": self.warnings}), format)?;
        } else {
            for warning in &self.warnings {
                print_message(format!("warning: {}", printable(warning)));
            }
            if self.errors.is_empty() {
                let warnings = counted(self.warnings.len(), "warning");
                line(format!("{file} is valid, with {warnings} (dry run)"));
            }
        }

        if self.errors.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        let message = format!("{file} cannot run:\n  {}", self.errors.join("\n  "));
        Err(Failure::refused(ErrorCode::INVALID_MANIFEST, message))
    }
}
