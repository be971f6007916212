//! Parses and validates pipelines and the parameters of their runs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::expression;
use crate::problem::{Problem, Problems};
use crate::spec::{
    Component, Dag, ParameterSpec, ParameterType, PipelineSpec, Task, TriggerStrategy,
};
use crate::values;

/// The supported version of the pipeline spec.
const SCHEMA_VERSION: &str = "2.1.0";
/// The maximum nesting depth of DAGs.
const MAX_DEPTH: usize = 50;
/// The prefix of the name of the group that an exit task waits for.
pub(crate) const EXIT_HANDLER_PREFIX: &str = "exit-handler-";

/// A validated pipeline, with the tasks of each DAG in topological order.
#[derive(Debug, Clone, PartialEq)]
pub struct Pipeline {
    spec: PipelineSpec,
    root: Component,
}

impl Pipeline {
    /// Parses and validates a compiled `PipelineSpec`.
    ///
    /// # Errors
    /// All problems that were found.
    pub fn read(spec: &Value) -> Result<Self, Problems> {
        let mut spec: PipelineSpec = serde_path_to_error::deserialize(spec)
            .map_err(|error| Problem::new(error.path(), error.inner()))?;
        let mut problems = Vec::new();
        if spec.schema_version != SCHEMA_VERSION {
            let message = match &*spec.schema_version {
                "" => format!(
                    "is missing; the supported version is {SCHEMA_VERSION}, which kfp 2 writes"
                ),
                other => format!(
                    "is {other}; the supported version is {SCHEMA_VERSION}, which kfp 2 writes"
                ),
            };
            problems.push(Problem::new("schemaVersion", message));
        }

        let name = &spec.pipeline_info.name;
        if !name.bytes().any(|b| b.is_ascii_lowercase() || b.is_ascii_digit()) {
            let message = "must contain a lower-case letter or a digit";
            problems.push(Problem::new("pipelineInfo.name", message));
        }

        let mut root = spec.root.take().unwrap_or_default();
        if root.dag.is_none() {
            problems.push(Problem::new(
                "root.dag",
                "is missing; it must hold the tasks of the pipeline",
            ));
        }

        sort_tasks(&mut root, "root", &mut problems);
        for (name, component) in &mut spec.components {
            sort_tasks(component, &format!("components.{name}"), &mut problems);
        }

        let pipeline = Self { spec, root };
        pipeline.check(&mut problems);
        if problems.is_empty() { Ok(pipeline) } else { Err(Problems(problems)) }
    }

    fn check(&self, problems: &mut Vec<Problem>) {
        let named = self.spec.components.iter();
        let named = named.map(|(name, component)| (format!("components.{name}"), component));
        for (path, component) in [("root".to_owned(), &self.root)].into_iter().chain(named) {
            if let Some(label) = component.executor_label.as_deref()
                && !component.is_dag()
            {
                let executor = self.spec.deployment_spec.executors.get(label);
                if executor.is_none_or(|executor| {
                    executor.container.is_none() && executor.importer.is_none()
                }) {
                    let message = format!(
                        "names {label}, but deploymentSpec.executors has no container or importer \
                         of this name"
                    );
                    problems.push(Problem::new(format!("{path}.executorLabel"), message));
                }
            } else if !component.is_dag() {
                problems.push(Problem::new(&path, "has neither a dag nor an executorLabel"));
            }

            for (name, task) in component.dag.iter().flat_map(|dag| &dag.tasks) {
                let path = format!("{path}.dag.tasks.{name}");
                self.check_task(&path, task, problems);
            }
        }

        if problems.is_empty() && !self.is_finite(&self.root, MAX_DEPTH, &mut BTreeSet::new()) {
            let message =
                format!("contain themselves, or are nested more than {MAX_DEPTH} levels deep");
            problems.push(Problem::new("components", message));
        }
    }

    fn check_task(&self, path: &str, task: &Task, problems: &mut Vec<Problem>) {
        let name = &task.component_ref.name;
        if !self.spec.components.contains_key(name) {
            let message = format!("names {name:?}, which is not among the components");
            problems.push(Problem::new(format!("{path}.componentRef.name"), message));
        }
        if task.parameter_iterator.is_some() && task.artifact_iterator.is_some() {
            let message = "has both a parameterIterator and an artifactIterator; remove one";
            problems.push(Problem::new(path, message));
        }
        if let Err(error) = expression::check(&task.trigger_policy.condition) {
            problems.push(Problem::new(format!("{path}.triggerPolicy.condition"), error));
        }
    }

    /// Returns whether the DAGs in a component nest at most `depth` levels deep, which rules out
    /// recursion.
    fn is_finite<'p>(
        &'p self,
        component: &'p Component,
        depth: usize,
        checked_names: &mut BTreeSet<&'p str>,
    ) -> bool {
        let Some(depth) = depth.checked_sub(1) else { return false };
        let tasks = component.dag.iter().flat_map(|dag| dag.tasks.values());
        tasks.map(|task| &*task.component_ref.name).all(|name| {
            checked_names.contains(name)
                || self.spec.components.get(name).is_none_or(|component| {
                    let is_finite = self.is_finite(component, depth, checked_names);
                    checked_names.insert(name);
                    is_finite
                })
        })
    }

    /// Returns the parsed spec, without its root component.
    pub fn spec(&self) -> &PipelineSpec {
        &self.spec
    }

    /// Returns the root component.
    pub fn root(&self) -> &Component {
        &self.root
    }

    /// Returns the component of a task. Validation guarantees that it exists.
    pub(crate) fn component(&self, task: &Task) -> Option<&Component> {
        self.spec.components.get(&task.component_ref.name)
    }

    /// Returns the definitions of the parameters that a run accepts.
    pub fn inputs(&self) -> &BTreeMap<String, ParameterSpec> {
        &self.root.input_definitions.parameters
    }

    /// Validates the parameters of a run and adds the defaults of those that are not given.
    ///
    /// # Errors
    /// All problems that were found.
    pub fn parameters(&self, given: &Map<String, Value>) -> Result<Parameters, Problems> {
        let definitions = &self.root.input_definitions.parameters;
        let mut problems = Vec::new();
        let mut problem = |name: &str, message: String| {
            problems.push(Problem::new(format!("parameters.{name}"), message));
        };
        for name in given.keys().filter(|name| !definitions.contains_key(*name)) {
            let names: Vec<_> = definitions.keys().map(String::as_str).collect();
            let listed = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            problem(name, format!("is not a parameter of this pipeline, which has {listed}"));
        }

        let mut parameters = Parameters::new();
        for (name, spec) in definitions {
            match given.get(name).filter(|value| !value.is_null()) {
                Some(value) => match check_parameter(value, spec) {
                    Ok(value) => drop(parameters.insert(name.clone(), value)),
                    Err(error) => problem(name, error.to_string()),
                },
                None => match &spec.default_value {
                    Some(value) => {
                        parameters.insert(name.clone(), values::normalize(value.clone()));
                    }
                    None if spec.is_optional => {}
                    None => {
                        problem(
                            name,
                            format!("is missing; it must be {}", values::name(spec.kind())),
                        );
                    }
                },
            }
        }

        if problems.is_empty() { Ok(parameters) } else { Err(Problems(problems)) }
    }
}

/// Parameter values by name. A missing parameter counts as null.
pub type Parameters = BTreeMap<String, Value>;

/// Why a parameter's value is invalid. The message is shown after the name of the parameter.
#[derive(Debug, thiserror::Error)]
enum ParameterError {
    #[error("is {}, not {}", values::abbreviate(value), values::name(*expected))]
    WrongType { value: Value, expected: ParameterType },
    #[error("is {}; the allowed values are {}", values::abbreviate(value), allowed.join(", "))]
    NotAllowed { value: Value, allowed: Vec<String> },
}

fn check_parameter(value: &Value, spec: &ParameterSpec) -> Result<Value, ParameterError> {
    if !values::has_type(value, spec.kind()) {
        return Err(ParameterError::WrongType { value: value.clone(), expected: spec.kind() });
    }
    let value = values::normalize(value.clone());
    let allowed: Vec<Value> = spec.literals.iter().cloned().map(values::normalize).collect();
    if !allowed.is_empty() && !allowed.contains(&value) {
        let allowed: Vec<String> = allowed.iter().map(ToString::to_string).collect();
        return Err(ParameterError::NotAllowed { value, allowed });
    }
    Ok(value)
}

impl Component {
    pub(crate) fn is_dag(&self) -> bool {
        self.dag.is_some()
    }
}

impl Task {
    /// Returns the names of the tasks that this one depends on.
    pub fn upstream(&self) -> impl Iterator<Item = &str> {
        let parameters = self.inputs.parameters.values().filter_map(|input| {
            let output = input.task_output_parameter.as_ref().map(|source| &source.producer_task);
            output.or_else(|| input.task_final_status.as_ref().map(|source| &source.producer_task))
        });
        let artifacts = self.inputs.artifacts.values();
        let artifacts = artifacts.filter_map(|input| {
            input.task_output_artifact.as_ref().map(|source| &source.producer_task)
        });
        self.dependent_tasks.iter().chain(parameters).chain(artifacts).map(String::as_str)
    }

    /// Returns the group of which this is the exit task. The SDK lets an exit task depend on
    /// nothing else.
    fn exited_group(&self) -> Option<&str> {
        let group = self.upstream().next().filter(|name| name.starts_with(EXIT_HANDLER_PREFIX))?;
        let is_exit_task = self.trigger_policy.strategy == TriggerStrategy::Completed
            && self.upstream().all(|name| name == group);
        is_exit_task.then_some(group)
    }
}

/// Makes the tasks that follow a group wait for its exit task. The SDK names only the group,
/// because Kubeflow Pipelines runs the exit task as a part of it.
fn await_exit_tasks(tasks: &mut BTreeMap<String, Task>) {
    let mut exit_tasks: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, task) in &*tasks {
        if let Some(group) = task.exited_group() {
            exit_tasks.entry(group.to_owned()).or_default().push(name.clone());
        }
    }
    for task in tasks.values_mut().filter(|task| task.exited_group().is_none()) {
        let awaited = task.upstream().filter_map(|name| exit_tasks.get(name)).flatten();
        task.awaited_exit_tasks = awaited.cloned().collect();
    }
}

/// Sorts the tasks of a DAG topologically.
fn sort_tasks(component: &mut Component, path: &str, problems: &mut Vec<Problem>) {
    let Some(dag) = &mut component.dag else { return };
    let Dag { tasks, order, .. } = dag;
    await_exit_tasks(tasks);
    let mut remaining: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, task) in &*tasks {
        let exit_tasks = task.awaited_exit_tasks.iter().map(String::as_str);
        let upstream: BTreeSet<&str> = task.upstream().chain(exit_tasks).collect();
        for missing in upstream.iter().filter(|name| !tasks.contains_key(**name)) {
            let message = format!("depends on {missing}, which does not exist");
            problems.push(Problem::new(format!("{path}.dag.tasks.{name}"), message));
        }
        remaining.insert(name, upstream);
    }
    while !remaining.is_empty() {
        let ready = |(name, upstream): (&&str, &BTreeSet<&str>)| {
            (!upstream.iter().any(|task| remaining.contains_key(task))).then(|| (*name).to_owned())
        };
        let ready: Vec<String> = remaining.iter().filter_map(ready).collect();
        if ready.is_empty() {
            let names: Vec<&str> = remaining.into_keys().collect();
            let message = format!("has a cycle: {} wait for each other", names.join(", "));
            problems.push(Problem::new(format!("{path}.dag"), message));
            return;
        }
        for name in &ready {
            remaining.remove(&**name);
        }
        order.extend(ready);
    }
}
