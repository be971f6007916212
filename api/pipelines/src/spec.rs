//! The `PipelineSpec` that the KFP SDK compiles. Fields follow `pipeline_spec.proto`, in both
//! spellings that protojson allows.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::run::FailureCause;

/// A pipeline: its components, their executors and the root DAG.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PipelineSpec {
    /// The name and description of the pipeline.
    #[serde(alias = "pipeline_info")]
    pub pipeline_info: PipelineInfo,
    /// The executors of the components.
    #[serde(alias = "deployment_spec", alias = "deploymentConfig", alias = "deployment_config")]
    pub deployment_spec: DeploymentSpec,
    /// All components except the root, by name.
    pub components: BTreeMap<String, Component>,
    /// The root component.
    pub root: Option<Component>,
    /// The root for artifacts, unless a run sets its own.
    #[serde(alias = "default_pipeline_root")]
    pub default_pipeline_root: String,
    /// The version of the SDK that compiled the pipeline.
    #[serde(alias = "sdk_version")]
    pub sdk_version: String,
    /// The version of this format.
    #[serde(alias = "schema_version")]
    pub schema_version: String,
}

/// The name and description of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PipelineInfo {
    /// The name, which is part of artifact paths and cache keys.
    pub name: String,
    /// The name shown to users.
    #[serde(alias = "display_name")]
    pub display_name: String,
    /// A description for users.
    pub description: String,
}

/// The executors of a pipeline.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct DeploymentSpec {
    /// Executors by the label that components refer to.
    pub executors: BTreeMap<String, Executor>,
}

/// The implementation of a step: a container or an importer.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct Executor {
    /// The container to run.
    pub container: Option<Container>,
    /// An importer, which only refers to an existing artifact.
    pub importer: Option<Importer>,
}

/// The container of a step. All strings may contain placeholders.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct Container {
    /// The container image.
    pub image: String,
    /// The command, which overrides the image's entrypoint.
    pub command: Vec<String>,
    /// The arguments of the command.
    pub args: Vec<String>,
    /// Environment variables.
    pub env: Vec<EnvVar>,
    /// Resource requests and limits.
    pub resources: Resources,
}

/// An environment variable.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct EnvVar {
    /// The name of the variable.
    pub name: String,
    /// The value of the variable.
    pub value: String,
}

/// The resources of a step. Newer compilers write Kubernetes quantities, with the older numeric
/// fields beside them.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resources {
    /// The CPU limit, as a quantity.
    #[serde(alias = "resource_cpu_limit")]
    pub resource_cpu_limit: String,
    /// The CPU request, as a quantity.
    #[serde(alias = "resource_cpu_request")]
    pub resource_cpu_request: String,
    /// The memory limit, as a quantity.
    #[serde(alias = "resource_memory_limit")]
    pub resource_memory_limit: String,
    /// The memory request, as a quantity.
    #[serde(alias = "resource_memory_request")]
    pub resource_memory_request: String,
    /// The CPU limit, in cores.
    #[serde(alias = "cpu_limit")]
    pub cpu_limit: f64,
    /// The CPU request, in cores.
    #[serde(alias = "cpu_request")]
    pub cpu_request: f64,
    /// The memory limit, in GB.
    #[serde(alias = "memory_limit")]
    pub memory_limit: f64,
    /// The memory request, in GB.
    #[serde(alias = "memory_request")]
    pub memory_request: f64,
    /// The accelerators to allocate.
    pub accelerator: Option<Accelerator>,
}

/// A request for GPUs or other accelerators.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Accelerator {
    /// The resource name, such as `nvidia.com/gpu`.
    #[serde(alias = "resource_type")]
    pub resource_type: String,
    /// The number of devices.
    #[serde(alias = "resource_count")]
    pub resource_count: String,
    /// The resource name, as older compilers write it.
    pub r#type: String,
    /// The number of devices, as older compilers write it.
    #[serde(deserialize_with = "number")]
    pub count: i64,
}

/// A step that imports an existing artifact.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Importer {
    /// The URI of the artifact.
    #[serde(alias = "artifact_uri")]
    pub artifact_uri: ValueOrParameter,
    /// The artifact type.
    #[serde(alias = "type_schema")]
    pub type_schema: Value,
    /// The metadata of the artifact.
    pub metadata: Map<String, Value>,
    /// Whether each import creates an artifact with a new id.
    pub reimport: bool,
}

/// A constant, or the name of the input that holds the value.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ValueOrParameter {
    /// The constant value.
    pub constant: Option<Value>,
    /// The constant as older compilers write it, such as `{"stringValue": "a"}`.
    #[serde(alias = "constant_value")]
    pub constant_value: Option<Map<String, Value>>,
    /// The name of the input.
    #[serde(alias = "runtime_parameter")]
    pub runtime_parameter: Option<String>,
}

impl ValueOrParameter {
    /// Returns the constant, from whichever field the compiler wrote.
    pub fn constant(&self) -> Option<&Value> {
        self.constant.as_ref().or_else(|| self.constant_value.as_ref()?.values().next())
    }
}

/// A component: either an executor or a DAG of tasks.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Component {
    /// The inputs that the component accepts.
    #[serde(alias = "input_definitions")]
    pub input_definitions: Definitions,
    /// The outputs that the component produces.
    #[serde(alias = "output_definitions")]
    pub output_definitions: Definitions,
    /// The DAG, if the component is one.
    pub dag: Option<Dag>,
    /// The label of the executor, if the component is a step.
    #[serde(alias = "executor_label")]
    pub executor_label: Option<String>,
    /// The settings that the step passes to a job it launches.
    #[serde(alias = "task_config_passthroughs")]
    pub task_config_passthroughs: Vec<Passthrough>,
}

/// A task setting that is passed to a job that the task launches.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Passthrough {
    /// The kind of setting, such as `RESOURCES`.
    pub field: String,
    /// Whether the setting also applies to the task itself.
    #[serde(alias = "apply_to_task")]
    pub apply_to_task: bool,
}

/// The definitions of a component's inputs or outputs.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct Definitions {
    /// Parameter definitions by name.
    pub parameters: BTreeMap<String, ParameterSpec>,
    /// Artifact definitions by name.
    pub artifacts: BTreeMap<String, ArtifactSpec>,
}

/// The definition of a parameter.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterSpec {
    /// The type of the parameter.
    #[serde(alias = "parameter_type")]
    pub parameter_type: ParameterType,
    /// The type, as older compilers write it.
    pub r#type: ParameterType,
    /// The value to use if none is given.
    #[serde(alias = "default_value")]
    pub default_value: Option<Value>,
    /// Whether the parameter may be omitted.
    #[serde(alias = "is_optional")]
    pub is_optional: bool,
    /// A description for users.
    pub description: String,
    /// The allowed values. If the list is empty, any value is allowed.
    pub literals: Vec<Value>,
}

impl ParameterSpec {
    /// Returns the type, from whichever field the compiler wrote.
    pub fn kind(&self) -> ParameterType {
        match self.parameter_type {
            ParameterType::Unspecified => self.r#type,
            kind => kind,
        }
    }
}

/// The type of a parameter. The `Debug` names of the variants are part of cache keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub enum ParameterType {
    /// No type was given, so any value is accepted.
    #[default]
    #[serde(rename = "PARAMETER_TYPE_ENUM_UNSPECIFIED", alias = "PRIMITIVE_TYPE_UNSPECIFIED")]
    Unspecified,
    /// A floating-point number.
    #[serde(rename = "NUMBER_DOUBLE", alias = "DOUBLE")]
    Double,
    /// An integer.
    #[serde(rename = "NUMBER_INTEGER", alias = "INT")]
    Integer,
    /// A string.
    #[serde(rename = "STRING")]
    String,
    /// A boolean.
    #[serde(rename = "BOOLEAN")]
    Boolean,
    /// A list.
    #[serde(rename = "LIST")]
    List,
    /// An object.
    #[serde(rename = "STRUCT")]
    Struct,
    /// The final status of another task.
    #[serde(rename = "TASK_FINAL_STATUS")]
    TaskFinalStatus,
    /// The settings of the task itself.
    #[serde(rename = "TASK_CONFIG")]
    TaskConfig,
}

/// The definition of an artifact.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArtifactSpec {
    /// The artifact type, as written in the spec.
    #[serde(alias = "artifact_type")]
    pub artifact_type: Value,
    /// Whether this is a list of artifacts.
    #[serde(alias = "is_artifact_list")]
    pub is_artifact_list: bool,
    /// Whether the artifact may be omitted.
    #[serde(alias = "is_optional")]
    pub is_optional: bool,
    /// The initial metadata of the artifact.
    pub metadata: Map<String, Value>,
}

/// A directed acyclic graph of tasks.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct Dag {
    /// The tasks by name.
    pub tasks: BTreeMap<String, Task>,
    /// The sources of the DAG's outputs.
    pub outputs: DagOutputs,
    /// The task names in topological order, computed when the pipeline is parsed.
    #[serde(skip)]
    pub(crate) order: Vec<String>,
}

/// The sources of a DAG's outputs.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct DagOutputs {
    /// The source of each output parameter.
    pub parameters: BTreeMap<String, ParameterSource>,
    /// The source of each output artifact.
    pub artifacts: BTreeMap<String, ArtifactSource>,
}

/// The source of an output parameter of a DAG.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterSource {
    /// The output of one task.
    #[serde(alias = "value_from_parameter")]
    pub value_from_parameter: Option<ParameterSelector>,
    /// The output of the first of several tasks that ran.
    #[serde(alias = "value_from_oneof", alias = "valueFromOneOf")]
    pub value_from_oneof: Option<ParameterSelectors>,
}

/// Alternative sources, of which the first that has a value is used.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterSelectors {
    /// The alternatives, in order.
    #[serde(alias = "parameter_selectors")]
    pub parameter_selectors: Vec<ParameterSelector>,
}

/// An output parameter of a task in the DAG.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterSelector {
    /// The name of the task.
    #[serde(alias = "producer_subtask")]
    pub producer_subtask: String,
    /// The name of the output.
    #[serde(alias = "output_parameter_key")]
    pub output_parameter_key: String,
}

/// The source of an output artifact of a DAG.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArtifactSource {
    /// Alternatives, of which the first that exists is used.
    #[serde(alias = "artifact_selectors")]
    pub artifact_selectors: Vec<ArtifactSelector>,
}

/// An output artifact of a task in the DAG.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArtifactSelector {
    /// The name of the task.
    #[serde(alias = "producer_subtask")]
    pub producer_subtask: String,
    /// The name of the output.
    #[serde(alias = "output_artifact_key")]
    pub output_artifact_key: String,
}

/// A use of a component in a DAG.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Task {
    /// The display name of the task.
    #[serde(alias = "task_info")]
    pub task_info: TaskInfo,
    /// The sources of the task's inputs.
    pub inputs: TaskInputs,
    /// The tasks that must finish before this one.
    #[serde(alias = "dependent_tasks")]
    pub dependent_tasks: Vec<String>,
    /// Whether the result of an earlier run may be reused.
    #[serde(alias = "caching_options")]
    pub caching_options: CachingOptions,
    /// The component to run.
    #[serde(alias = "component_ref")]
    pub component_ref: ComponentRef,
    /// The conditions under which the task runs.
    #[serde(alias = "trigger_policy")]
    pub trigger_policy: TriggerPolicy,
    /// Runs the task once for each value of a list.
    #[serde(alias = "parameter_iterator")]
    pub parameter_iterator: Option<ParameterIterator>,
    /// Runs the task once for each artifact of a list.
    #[serde(alias = "artifact_iterator")]
    pub artifact_iterator: Option<ArtifactIterator>,
    /// The parallelism of the loop.
    #[serde(alias = "iterator_policy")]
    pub iterator_policy: IteratorPolicy,
    /// How the task is retried after a failure.
    #[serde(alias = "retry_policy")]
    pub retry_policy: RetryPolicy,
    /// The exit tasks of the groups that it depends on, computed when the pipeline is parsed. They
    /// must have ended before it starts, with any result.
    #[serde(skip)]
    pub(crate) awaited_exit_tasks: Vec<String>,
}

/// Information about a task for users.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct TaskInfo {
    /// The display name.
    pub name: String,
}

/// A reference to a component.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct ComponentRef {
    /// The name of the component.
    pub name: String,
}

/// The sources of a task's inputs.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct TaskInputs {
    /// The source of each input parameter.
    pub parameters: BTreeMap<String, ParameterInput>,
    /// The source of each input artifact.
    pub artifacts: BTreeMap<String, ArtifactInput>,
}

/// The source of an input parameter. One of the first four fields is set.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterInput {
    /// An output of another task.
    #[serde(alias = "task_output_parameter")]
    pub task_output_parameter: Option<TaskOutputParameter>,
    /// A constant.
    #[serde(alias = "runtime_value")]
    pub runtime_value: Option<ValueOrParameter>,
    /// An input of the enclosing DAG.
    #[serde(alias = "component_input_parameter")]
    pub component_input_parameter: Option<String>,
    /// The final status of another task.
    #[serde(alias = "task_final_status")]
    pub task_final_status: Option<TaskFinalStatus>,
    /// A CEL expression that selects a part of the value.
    #[serde(alias = "parameter_expression_selector")]
    pub parameter_expression_selector: String,
}

/// An output parameter of another task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskOutputParameter {
    /// The name of the task.
    #[serde(alias = "producer_task")]
    pub producer_task: String,
    /// The name of the output.
    #[serde(alias = "output_parameter_key")]
    pub output_parameter_key: String,
}

/// The final status of another task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskFinalStatus {
    /// The name of the task.
    #[serde(alias = "producer_task")]
    pub producer_task: String,
}

/// The source of an input artifact. One of the fields is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArtifactInput {
    /// An output of another task.
    #[serde(alias = "task_output_artifact")]
    pub task_output_artifact: Option<TaskOutputArtifact>,
    /// An input of the enclosing DAG.
    #[serde(alias = "component_input_artifact")]
    pub component_input_artifact: Option<String>,
}

/// An output artifact of another task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskOutputArtifact {
    /// The name of the task.
    #[serde(alias = "producer_task")]
    pub producer_task: String,
    /// The name of the output.
    #[serde(alias = "output_artifact_key")]
    pub output_artifact_key: String,
}

/// The caching options of a task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CachingOptions {
    /// Whether the result of an earlier run may be reused.
    #[serde(alias = "enable_cache")]
    pub enable_cache: bool,
    /// A custom cache key, which replaces the one computed from the inputs and the program.
    #[serde(alias = "cache_key")]
    pub cache_key: String,
}

/// The conditions under which a task runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct TriggerPolicy {
    /// A CEL expression that must be true.
    pub condition: String,
    /// The required outcome of the upstream tasks.
    pub strategy: TriggerStrategy,
}

/// The required outcome of a task's upstream tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub enum TriggerStrategy {
    /// All of them succeeded.
    #[default]
    #[serde(rename = "ALL_UPSTREAM_TASKS_SUCCEEDED", alias = "TRIGGER_STRATEGY_UNSPECIFIED")]
    Succeeded,
    /// All of them ended, successfully or not.
    #[serde(rename = "ALL_UPSTREAM_TASKS_COMPLETED")]
    Completed,
}

/// A loop over values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterIterator {
    /// The values to iterate over.
    pub items: ParameterItems,
    /// The input that receives the current value.
    #[serde(alias = "item_input")]
    pub item_input: String,
}

/// The values of a loop. One of the fields is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParameterItems {
    /// A constant list, as JSON.
    pub raw: Option<String>,
    /// The input that holds the list.
    #[serde(alias = "input_parameter")]
    pub input_parameter: Option<String>,
}

/// A loop over artifacts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArtifactIterator {
    /// The artifacts to iterate over.
    pub items: ArtifactItems,
    /// The input that receives the current artifact.
    #[serde(alias = "item_input")]
    pub item_input: String,
}

/// The artifacts of a loop.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArtifactItems {
    /// The input that holds the artifacts.
    #[serde(alias = "input_artifact")]
    pub input_artifact: String,
}

/// The parallelism of a loop.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IteratorPolicy {
    /// The maximum number of iterations that run at once, or 0 for no limit.
    #[serde(alias = "parallelism_limit", deserialize_with = "number")]
    pub parallelism_limit: i64,
}

/// How a failed step is retried.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RetryPolicy {
    /// The maximum number of retries.
    #[serde(alias = "max_retry_count", deserialize_with = "number")]
    pub max_retry_count: i64,
    /// The delay before the first retry, such as `10s`.
    #[serde(alias = "backoff_duration")]
    pub backoff_duration: String,
    /// The factor by which the delay grows with each retry.
    #[serde(alias = "backoff_factor")]
    pub backoff_factor: f64,
    /// The maximum delay.
    #[serde(alias = "backoff_max_duration")]
    pub backoff_max_duration: String,
    /// Which failures are retried.
    pub policy: RetriedFailures,
}

/// The failures after which a step is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub enum RetriedFailures {
    /// All of them.
    #[default]
    #[serde(rename = "POLICY_ALWAYS", alias = "POLICY_UNSPECIFIED")]
    All,
    /// Those of the step's program.
    #[serde(rename = "POLICY_ON_FAILURE")]
    Program,
    /// Those of its node, which was lost or could not start the program.
    #[serde(rename = "POLICY_ON_ERROR", alias = "POLICY_ON_TRANSIENT_ERROR")]
    Node,
}

impl RetryPolicy {
    /// Returns whether the policy applies to a failure.
    pub(crate) fn covers(&self, cause: FailureCause) -> bool {
        match self.policy {
            RetriedFailures::All => true,
            RetriedFailures::Program => cause == FailureCause::Program,
            RetriedFailures::Node => cause == FailureCause::Node,
        }
    }

    /// Returns the delay in milliseconds before the next retry, given the retries so far, or `None`
    /// if none is left.
    pub(crate) fn delay(&self, retries: u32) -> Option<u64> {
        let seconds = |text: &str| text.strip_suffix('s')?.parse::<f64>().ok();
        let factor = if self.backoff_factor > 0.0 { self.backoff_factor } else { 2.0 };
        let max_delay = seconds(&self.backoff_max_duration).unwrap_or(3600.0);
        let first = seconds(&self.backoff_duration).unwrap_or(0.0);
        let delay = (0..retries).fold(first, |delay, _| delay * factor).min(max_delay);
        (i64::from(retries) < self.max_retry_count).then_some((delay * 1000.0) as u64)
    }
}

/// Deserializes an integer, which protojson may write as a number, with or without a fraction, or
/// as a string.
pub(crate) fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let number = match &value {
        Value::String(text) => text.parse::<f64>().ok(),
        Value::Null => Some(0.0),
        other => other.as_f64(),
    };
    let whole = number.filter(|number| number.fract() == 0.0 && number.abs() < 1e15);
    // The filter ensures that the cast is exact.
    #[allow(clippy::cast_possible_truncation)]
    let whole = whole.map(|number| number as i64);
    whole.ok_or_else(|| serde::de::Error::custom(format!("{value} is not a whole number")))
}
