//! Reads the `PlatformSpec`, the Kubernetes settings of a pipeline. Most of them have the same
//! meaning in Muster.

use std::collections::BTreeMap;

use muster_model::Metadata;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use crate::error::TaskError;
use crate::pipeline::Parameters;
use crate::problem::Problem;
use crate::run::Program;
use crate::spec::{ParameterInput, Passthrough, number};

/// The path at which steps find the workspace of their run.
pub const WORKSPACE: &str = "/kfp-workspace";
/// The stub image of a `CreatePVC` step.
pub const CREATE_CLAIM_IMAGE: &str = "argostub/createpvc";

/// The Kubernetes part of a pipeline's platform spec.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Platform {
    /// Executor settings by executor label.
    executors: BTreeMap<String, Value>,
    config: Value,
}

/// The platform settings of one step, as fragments of a Kubernetes pod.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PodSettings {
    /// Labels and annotations.
    pub metadata: Metadata,
    /// Fields of the pod spec.
    pub pod: Map<String, Value>,
    /// Fields of the container.
    pub container: Map<String, Value>,
    /// The time limit of the step, in seconds.
    pub deadline: Option<u64>,
}

/// Resolves a parameter. Returns `None` for an optional parameter without a value.
pub(crate) type Resolver<'f> = &'f dyn Fn(&ParameterInput) -> Result<Option<Value>, TaskError>;

impl Platform {
    /// Parses a `PlatformSpec`. Null gives no settings.
    pub fn read(spec: &Value) -> Self {
        let kubernetes = camel_case(&spec["platforms"]["kubernetes"]);
        let executors = kubernetes["deploymentSpec"]["executors"].as_object().cloned();
        Self {
            executors: executors.into_iter().flatten().collect(),
            config: kubernetes["pipelineConfig"].clone(),
        }
    }

    /// Returns whether the steps of a run share a workspace folder.
    pub fn has_workspace(&self) -> bool {
        self.config["workspace"].is_object()
    }

    /// Returns the time limit of a run, in seconds.
    pub fn deadline(&self) -> Option<u64> {
        seconds(&self.config["activeDeadlineSeconds"])
    }

    /// Returns the settings of an executor that are known before a run: constants and the run's own
    /// `parameters`.
    ///
    /// # Errors
    /// A setting is malformed.
    pub fn known_settings(
        &self,
        executor: &str,
        parameters: &Parameters,
    ) -> Result<PodSettings, Problem> {
        let resolve = |input: &ParameterInput| -> Result<Option<Value>, TaskError> {
            let value = match &input.component_input_parameter {
                Some(name) => parameters.get(name),
                None => input.runtime_value.as_ref().and_then(|value| value.constant()),
            };
            Ok(value.filter(|value| !value.to_string().contains("{{$")).cloned())
        };
        self.settings(executor, &resolve).map_err(|error| Problem::new(executor, error))
    }

    /// Returns the settings of an executor, with parameters resolved.
    pub(crate) fn settings(
        &self,
        executor: &str,
        resolve: Resolver<'_>,
    ) -> Result<PodSettings, TaskError> {
        let Some(config) = self.executors.get(executor) else { return Ok(PodSettings::default()) };
        let mut settings = PodSettings {
            metadata: Metadata(pick(&config["podMetadata"], &["labels", "annotations"])),
            deadline: seconds(&config["activeDeadlineSeconds"]),
            ..PodSettings::default()
        };

        let reader = Reader { config, resolve };
        reader.read_placement(&mut settings.pod)?;
        reader.read_env(&mut settings.container)?;
        reader.read_volumes(&mut settings)?;
        for source in items(&config["imagePullSecret"]) {
            if let Some(name) = reader.name(source, "secretName")? {
                push(&mut settings.pod, "imagePullSecrets", json!({"name": name}));
            }
        }

        let rest = pick(config, &["imagePullPolicy", "securityContext"]);
        settings.container.extend(rest.as_object().cloned().unwrap_or_default());
        for source in items(&config["initContainers"]) {
            let mut container = source.clone();
            if let Some(Value::Array(mounts)) = container.get_mut("volumeMounts") {
                for mount in mounts {
                    *mount = json!({"name": mount["volumeName"], "mountPath": mount["mountPath"]});
                }
            }
            push(&mut settings.pod, "initContainers", container);
        }

        Ok(settings)
    }
}

impl PodSettings {
    /// Returns the names of the PersistentVolumeClaims that the step mounts.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        let volumes = self.pod.get("volumes").into_iter().flat_map(items);
        volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
    }

    /// Builds the `TaskConfig` that a step passes to a job it launches. Settings that apply only to
    /// that job are removed from the step.
    pub(crate) fn pass_through(
        &mut self,
        program: &mut Program,
        passthroughs: &[Passthrough],
    ) -> Value {
        let mut config = Map::new();
        for Passthrough { field, apply_to_task } in passthroughs {
            let mut take = |from: &mut Map<String, Value>, name: &str| {
                let value =
                    if *apply_to_task { from.get(name).cloned() } else { from.remove(name) };
                config.extend(value.map(|value| (name.to_owned(), value)));
            };

            match &**field {
                "KUBERNETES_AFFINITY" => take(&mut self.pod, "affinity"),
                "KUBERNETES_TOLERATIONS" => take(&mut self.pod, "tolerations"),
                "KUBERNETES_NODE_SELECTOR" => take(&mut self.pod, "nodeSelector"),
                "KUBERNETES_VOLUMES" => {
                    take(&mut self.pod, "volumes");
                    take(&mut self.container, "volumeMounts");
                }
                "ENV" => {
                    take(&mut self.container, "env");
                    for (name, value) in &program.env {
                        push(&mut config, "env", json!({"name": name, "value": value}));
                    }
                    program.env.retain(|_| *apply_to_task);
                }
                "RESOURCES" => {
                    let both = json!({"requests": program.requests, "limits": program.limits});
                    config.insert("resources".into(), both);
                    program.requests.retain(|_, _| *apply_to_task);
                    program.limits.retain(|_, _| *apply_to_task);
                }
                _ => {}
            }
        }

        config.into()
    }
}

/// Reads the `KubernetesExecutorConfig` of a step.
struct Reader<'r> {
    config: &'r Value,
    resolve: Resolver<'r>,
}

impl Reader<'_> {
    /// Reads the node selector, tolerations and node affinity.
    fn read_placement(&self, pod: &mut Map<String, Value>) -> Result<(), TaskError> {
        let selector = &self.config["nodeSelector"];
        let labels =
            self.parameter(&selector["nodeSelectorJson"])?.or(selector.get("labels").cloned());
        pod.extend(labels.map(|labels| ("nodeSelector".into(), labels)));

        for source in items(&self.config["tolerations"]) {
            let tolerations = match self.parameter(&source["tolerationJson"])? {
                None if source["tolerationJson"].is_null() => vec![source.clone()],
                Some(Value::Array(many)) => many,
                single => Vec::from_iter(single),
            };
            for item in tolerations.iter() {
                push(pod, "tolerations", camel_case(item));
            }
        }

        let mut affinity = Map::new();
        let mut required = Vec::new();
        for source in items(&self.config["nodeAffinity"]) {
            let term = pick(source, &["matchExpressions", "matchFields"]);
            if let Some(whole) = source.get("nodeAffinityJson") {
                let whole = camel_case(&self.parameter(whole)?.unwrap_or_default());
                affinity.extend(whole.as_object().cloned().unwrap_or_default());
            } else if let Some(weight) = source.get("weight") {
                let preferred = json!({"weight": weight, "preference": term});
                push(&mut affinity, "preferredDuringSchedulingIgnoredDuringExecution", preferred);
            } else {
                required.push(term);
            }
        }

        if !required.is_empty() {
            let terms = json!({"nodeSelectorTerms": required});
            affinity.insert("requiredDuringSchedulingIgnoredDuringExecution".into(), terms);
        }

        if !affinity.is_empty() {
            pod.insert("affinity".into(), json!({"nodeAffinity": affinity}));
        }
        Ok(())
    }

    fn read_env(&self, container: &mut Map<String, Value>) -> Result<(), TaskError> {
        for kind in ["secret", "configMap"] {
            for source in items(&self.config[format!("{kind}AsEnv")]) {
                let Some(name) = self.name(source, &format!("{kind}Name"))? else { continue };
                for entry in items(&source["keyToEnv"]) {
                    let from = json!({format!("{kind}KeyRef"): {
                        "name": name,
                        "key": entry[format!("{kind}Key")],
                        "optional": source["optional"] == true,
                    }});
                    push(container, "env", json!({"name": entry["envVar"], "valueFrom": from}));
                }
            }
        }
        for source in items(&self.config["fieldPathAsEnv"]) {
            let from = json!({"fieldRef": pick(source, &["fieldPath"])});
            push(container, "env", json!({"name": source["name"], "valueFrom": from}));
        }
        Ok(())
    }

    fn read_volumes(&self, settings: &mut PodSettings) -> Result<(), TaskError> {
        let mut count = 0;
        let mut mount = |source: &Value, mut volume: Value| {
            count += 1;
            let name = source.get("volumeName").cloned();
            volume["name"] = name.unwrap_or_else(|| format!("platform-{count}").into());
            let mut mount = pick(source, &["mountPath", "subPath"]);
            mount["name"] = volume["name"].clone();
            push(&mut settings.pod, "volumes", volume);
            push(&mut settings.container, "volumeMounts", mount);
        };

        for (kind, field) in [("secret", "secretName"), ("configMap", "name")] {
            for source in items(&self.config[format!("{kind}AsVolume")]) {
                let Some(name) = self.name(source, &format!("{kind}Name"))? else { continue };
                mount(source, json!({kind: {field: name, "optional": source["optional"] == true}}));
            }
        }

        for source in items(&self.config["pvcMount"]) {
            // Older compilers put the source of the name into the mount itself.
            let name = match (source.get("pvcNameParameter"), source.get("constant")) {
                (None, Some(name)) => Some(name.clone()),
                (parameter, _) => self.parameter(parameter.unwrap_or(source))?,
            };
            if let Some(name) = name {
                mount(source, json!({"persistentVolumeClaim": {"claimName": name}}));
            }
        }

        for list in ["emptyDirMounts", "genericEphemeralVolume"] {
            for source in items(&self.config[list]) {
                mount(source, json!({"emptyDir": pick(source, &["medium", "sizeLimit"])}));
            }
        }

        if let Some(memory) = self.config.get("enabledSharedMemory") {
            let volume = json!({"medium": "Memory", "sizeLimit": memory["size"]});
            let volume = json!({"emptyDir": pick(&volume, &["medium", "sizeLimit"])});
            let mut source = pick(memory, &["volumeName"]);
            source["mountPath"] = "/dev/shm".into();
            mount(&source, volume);
        }

        Ok(())
    }

    /// Resolves an `InputParameterSpec`.
    fn parameter(&self, source: &Value) -> Result<Option<Value>, TaskError> {
        if source.is_null() {
            return Ok(None);
        }
        let input = ParameterInput::deserialize(source).map_err(|error| {
            TaskError::InvalidPlatformParameter { setting: source.clone(), source: error }
        })?;
        Ok((self.resolve)(&input)?.filter(|value| !value.is_null()))
    }

    /// Returns the name of a Secret or ConfigMap, or `None` if it comes from an optional parameter
    /// without a value.
    fn name(&self, source: &Value, field: &str) -> Result<Option<Value>, TaskError> {
        match (source.get(format!("{field}Parameter")), source.get(field)) {
            (Some(parameter), _) => self.parameter(parameter),
            (None, Some(name)) => Ok(Some(name.clone())),
            (None, None) => Err(TaskError::MissingPlatformField {
                setting: source.clone(),
                field: field.into(),
            }),
        }
    }
}

/// Normalizes protojson: field names become camelCase, and integer fields become numbers.
fn camel_case(value: &Value) -> Value {
    let field = |(name, value): (&String, &Value)| {
        let mut words = name.split('_');
        let mut name = words.next().unwrap_or_default().to_owned();
        for mut letters in words.map(str::chars) {
            name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
            name.extend(letters);
        }
        let value = match (&*name, value) {
            // These have user-defined keys.
            ("labels" | "annotations" | "constant" | "requests" | "limits", _) => value.clone(),
            ("executors", Value::Object(items)) => {
                items.iter().map(|(label, config)| (label.clone(), camel_case(config))).collect()
            }
            ("tolerationSeconds" | "runAsUser" | "runAsGroup" | "weight", _)
                if !value.is_null() =>
            {
                number(value).map_or_else(|_| value.clone(), Value::from)
            }
            _ => camel_case(value),
        };
        (name, value)
    };
    match value {
        Value::Object(fields) => fields.iter().map(field).collect(),
        Value::Array(items) => items.iter().map(camel_case).collect(),
        other => other.clone(),
    }
}

fn seconds(value: &Value) -> Option<u64> {
    u64::try_from(number(value).ok()?).ok().filter(|seconds| *seconds > 0)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns an object with those of the given fields that are set.
fn pick(source: &Value, fields: &[&str]) -> Value {
    let set = fields.iter().filter(|field| !source[field].is_null() && source[field] != "");
    set.map(|field| (*field, source[field].clone())).collect()
}

fn push(object: &mut Map<String, Value>, list: &str, item: Value) {
    if let Value::Array(items) = object.entry(list).or_insert_with(|| json!([])) {
        items.push(item);
    }
}
