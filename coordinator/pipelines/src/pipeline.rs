//! A pipeline that was read and checked.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::expression;
use crate::problem::{Problem, Problems};
use crate::spec::{Component, Dag, ParameterSpec, ParameterType, PipelineSpec, Task};
use crate::values;

/// The version of the format that is understood.
const SCHEMA: &str = "2.1.0";
/// Graphs may stand in graphs, so many levels deep.
const LEVELS: usize = 50;

/// See the module.
#[derive(Debug, Clone, PartialEq)]
pub struct Pipeline {
    spec: PipelineSpec,
    root: Component,
}

impl Pipeline {
    /// Reads what a compiler wrote.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn read(spec: &Value) -> Result<Self, Problems> {
        let mut spec: PipelineSpec = serde_path_to_error::deserialize(spec)
            .map_err(|error| Problem::new(error.path(), error.inner()))?;
        let mut problems = Vec::new();
        if spec.schema_version != SCHEMA {
            let message = match &*spec.schema_version {
                "" => format!("is missing; this reads version {SCHEMA}, which kfp 2 compiles"),
                other => format!("is {other}; this reads {SCHEMA}, which kfp 2 compiles"),
            };
            problems.push(Problem::new("schemaVersion", message));
        }
        let name = &spec.pipeline_info.name;
        if !name.bytes().any(|b| b.is_ascii_lowercase() || b.is_ascii_digit()) {
            let message = "has to have a lower-case letter or a digit";
            problems.push(Problem::new("pipelineInfo.name", message));
        }
        let mut root = spec.root.take().unwrap_or_default();
        if root.dag.is_none() {
            problems.push(Problem::new("root.dag", "is missing: it has the tasks of the pipeline"));
        }
        order(&mut root, "root", &mut problems);
        for (name, component) in &mut spec.components {
            order(component, &format!("components.{name}"), &mut problems);
        }
        let pipeline = Self { spec, root };
        pipeline.check(&mut problems);
        if problems.is_empty() { Ok(pipeline) } else { Err(Problems(problems)) }
    }

    fn check(&self, problems: &mut Vec<Problem>) {
        let named = self.spec.components.iter();
        let named = named.map(|(name, component)| (format!("components.{name}"), component));
        for (path, component) in [("root".to_owned(), &self.root)].into_iter().chain(named) {
            if let Some(label) = component.executor_label.as_deref().filter(|_| !component.is_dag())
            {
                let executor = self.spec.deployment_spec.executors.get(label);
                if executor.is_none_or(|one| one.container.is_none() && one.importer.is_none()) {
                    let message = format!(
                        "names {label}, and deploymentSpec.executors has no container or importer of this name"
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
        if problems.is_empty() && !self.is_finite(&self.root, LEVELS, &mut BTreeSet::new()) {
            let message =
                format!("components that contain themselves, or more than {LEVELS} levels");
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
            let message = "has a parameterIterator and an artifactIterator; only one can be";
            problems.push(Problem::new(path, message));
        }
        if let Err(why) = expression::check(&task.trigger_policy.condition) {
            problems.push(Problem::new(format!("{path}.triggerPolicy.condition"), why));
        }
    }

    /// Whether the graph ends somewhere.
    fn is_finite<'p>(
        &'p self,
        component: &'p Component,
        levels: usize,
        known: &mut BTreeSet<&'p str>,
    ) -> bool {
        let Some(levels) = levels.checked_sub(1) else { return false };
        let tasks = component.dag.iter().flat_map(|dag| dag.tasks.values());
        tasks.map(|task| &*task.component_ref.name).all(|name| {
            known.contains(name)
                || self.spec.components.get(name).is_none_or(|component| {
                    let is_finite = self.is_finite(component, levels, known);
                    known.insert(name);
                    is_finite
                })
        })
    }

    /// What it says.
    #[must_use]
    pub fn spec(&self) -> &PipelineSpec {
        &self.spec
    }

    /// The pipeline as a component.
    #[must_use]
    pub fn root(&self) -> &Component {
        &self.root
    }

    /// The component of a task. All there are were checked.
    pub(crate) fn component(&self, task: &Task) -> Option<&Component> {
        self.spec.components.get(&task.component_ref.name)
    }

    /// The parameters that a run can have.
    #[must_use]
    pub fn inputs(&self) -> &BTreeMap<String, ParameterSpec> {
        &self.root.input_definitions.parameters
    }

    /// The parameters of a run with the defaults of those that are not given.
    ///
    /// # Errors
    /// Everything that is wrong with them.
    pub fn parameters(&self, given: &Map<String, Value>) -> Result<Parameters, Problems> {
        let known = &self.root.input_definitions.parameters;
        let mut problems = Vec::new();
        let mut problem = |name: &str, message: String| {
            problems.push(Problem::new(format!("parameters.{name}"), message));
        };
        for name in given.keys().filter(|name| !known.contains_key(*name)) {
            let names: Vec<_> = known.keys().map(String::as_str).collect();
            let all = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            problem(name, format!("is no parameter of this pipeline; it has {all}"));
        }
        let mut parameters = Parameters::new();
        for (name, spec) in known {
            match given.get(name).filter(|value| !value.is_null()) {
                Some(value) => match checked(value, spec) {
                    Ok(value) => drop(parameters.insert(name.clone(), value)),
                    Err(error) => problem(name, error.to_string()),
                },
                None => match &spec.default_value {
                    Some(value) => {
                        parameters.insert(name.clone(), values::plain(value.clone()));
                    }
                    None if spec.is_optional => {}
                    None => {
                        problem(name, format!("is missing; it is {}", values::name(spec.kind())));
                    }
                },
            }
        }
        if problems.is_empty() { Ok(parameters) } else { Err(Problems(problems)) }
    }
}

/// Values by name. What is not there is null.
pub type Parameters = BTreeMap<String, Value>;

/// Why a run cannot have a value for a parameter. The message is shown after the name of the parameter.
#[derive(Debug, thiserror::Error)]
enum ParameterError {
    #[error("is {}, not {}", values::shortened(value), values::name(*expected))]
    WrongType { value: Value, expected: ParameterType },
    #[error("is {}; the allowed values are {}", values::shortened(value), allowed.join(", "))]
    NotAllowed { value: Value, allowed: Vec<String> },
}

fn checked(value: &Value, spec: &ParameterSpec) -> Result<Value, ParameterError> {
    if !values::is_a(value, spec.kind()) {
        return Err(ParameterError::WrongType { value: value.clone(), expected: spec.kind() });
    }
    let value = values::plain(value.clone());
    let allowed: Vec<Value> = spec.literals.iter().cloned().map(values::plain).collect();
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
    /// The tasks that come before it.
    pub(crate) fn upstream(&self) -> impl Iterator<Item = &str> {
        let parameters = self.inputs.parameters.values().filter_map(|input| {
            let output = input.task_output_parameter.as_ref().map(|one| &one.producer_task);
            output.or_else(|| input.task_final_status.as_ref().map(|one| &one.producer_task))
        });
        let artifacts = self.inputs.artifacts.values();
        let artifacts = artifacts
            .filter_map(|input| input.task_output_artifact.as_ref().map(|one| &one.producer_task));
        self.dependent_tasks.iter().chain(parameters).chain(artifacts).map(String::as_str)
    }
}

/// Puts the tasks of a graph in an order in which they can run.
fn order(component: &mut Component, path: &str, problems: &mut Vec<Problem>) {
    let Some(dag) = &mut component.dag else { return };
    let Dag { tasks, order, .. } = dag;
    let mut before: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, task) in &*tasks {
        let upstream: BTreeSet<&str> = task.upstream().collect();
        for missing in upstream.iter().filter(|name| !tasks.contains_key(**name)) {
            let message = format!("comes after {missing}, which is not there");
            problems.push(Problem::new(format!("{path}.dag.tasks.{name}"), message));
        }
        before.insert(name, upstream);
    }
    while !before.is_empty() {
        let free = |(name, upstream): (&&str, &BTreeSet<&str>)| {
            (!upstream.iter().any(|one| before.contains_key(one))).then(|| (*name).to_owned())
        };
        let free: Vec<String> = before.iter().filter_map(free).collect();
        if free.is_empty() {
            let all: Vec<&str> = before.into_keys().collect();
            let message = format!("has a cycle: {} wait for each other", all.join(", "));
            problems.push(Problem::new(format!("{path}.dag"), message));
            return;
        }
        for name in &free {
            before.remove(&**name);
        }
        order.extend(free);
    }
}
