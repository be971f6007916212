//! Checks that every input and output that a pipeline refers to is defined.
//!
//! The SDK gives groups inputs that do not exist, so a reference counts only where it is read: by a
//! step, an inner pipeline, a condition or a loop.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::Value;

use crate::channels::{CHANNEL_PREFIX, is_group, item_field};
use crate::pipeline::Pipeline;
use crate::placeholders::{self, Reference};
use crate::platform::Platform;
use crate::problem::{Problem, Problems};
use crate::spec::{ArtifactInput, Component, Dag, Executor, ParameterInput, Task};

impl Pipeline {
    /// Checks that the pipeline and its platform settings read only inputs and outputs that exist.
    /// [`Self::read`] does not, because stored runs must stay readable.
    ///
    /// # Errors
    /// All references that are undefined.
    pub fn check_references(&self, platform: &Platform) -> Result<(), Problems> {
        let mut checker =
            Checker { pipeline: self, platform, checked: BTreeSet::new(), problems: Vec::new() };
        let inputs = &self.root().input_definitions;
        let defined = Defined {
            parameters: inputs.parameters.keys().map(String::as_str).collect(),
            artifacts: inputs.artifacts.keys().map(String::as_str).collect(),
            item: None,
            outer: None,
        };
        if let Some(dag) = &self.root().dag {
            checker.dag("root", dag, &defined);
        }
        if checker.problems.is_empty() { Ok(()) } else { Err(Problems(checker.problems)) }
    }
}

/// Why a reference has no value. The message follows the path of the field.
#[derive(Debug, thiserror::Error)]
enum Undefined {
    #[error("refers to the input {0}, which is not defined; declare it, or correct the name")]
    Input(String),
    #[error("refers to the output {0}, which is not defined; declare it, or correct the name")]
    OwnOutput(String),
    #[error("refers to the output {name} of {task}, which has none of that name")]
    Output { task: String, name: String },
}

/// The inputs that a task gives to its component.
struct Defined<'d> {
    parameters: BTreeSet<&'d str>,
    artifacts: BTreeSet<&'d str>,
    /// The input that holds the item of a loop.
    item: Option<&'d str>,
    /// The inputs of the DAG around a group.
    outer: Option<&'d Defined<'d>>,
}

impl Defined<'_> {
    /// Follows the same rules as the look-up of a value during a run.
    fn has_parameter(&self, name: &str) -> bool {
        let is_handed_down = |plain_name| match self.outer {
            Some(outer) => outer.has_parameter(name),
            None => self.parameters.contains(plain_name),
        };
        self.parameters.contains(name)
            || self.item.is_some_and(|item| item_field(item, name).is_some())
            || name.strip_prefix(CHANNEL_PREFIX).is_some_and(is_handed_down)
    }
}

struct Checker<'p> {
    pipeline: &'p Pipeline,
    platform: &'p Platform,
    /// The DAGs that were checked. Checking each use of one could take exponential time.
    checked: BTreeSet<&'p str>,
    problems: Vec<Problem>,
}

impl<'p> Checker<'p> {
    fn report(&mut self, path: &str, result: Result<(), Undefined>) {
        let problem = result.err().map(|error| Problem::new(path, error));
        self.problems.extend(problem.filter(|problem| !self.problems.contains(problem)));
    }

    fn dag(&mut self, path: &str, dag: &'p Dag, defined: &Defined<'_>) {
        for (name, task) in &dag.tasks {
            self.task(&format!("{path}.dag.tasks.{name}"), task, dag, defined);
        }
        for (name, source) in &dag.outputs.parameters {
            let one_of = source.value_from_oneof.iter().flat_map(|it| &it.parameter_selectors);
            for selector in one_of.chain(&source.value_from_parameter) {
                let output = Reference::OutputParameter(&selector.output_parameter_key);
                let result = self.output(dag, &selector.producer_subtask, output);
                self.report(&format!("{path}.dag.outputs.parameters.{name}"), result);
            }
        }
        for (name, source) in &dag.outputs.artifacts {
            for selector in &source.artifact_selectors {
                let output = Reference::OutputArtifact(&selector.output_artifact_key);
                let result = self.output(dag, &selector.producer_subtask, output);
                self.report(&format!("{path}.dag.outputs.artifacts.{name}"), result);
            }
        }
    }

    fn task(&mut self, path: &str, task: &'p Task, dag: &Dag, outer: &Defined<'_>) {
        let Some(component) = self.pipeline.component(task) else { return };
        let given = self.inputs(path, task, component, dag, outer);
        let check = |reference: Reference<'_>| check_own(reference, component, &given);

        for (name, source) in &task.inputs.parameters {
            let constant = source.runtime_value.iter().filter_map(|value| value.constant());
            for reference in constant.flat_map(placeholders::references_in) {
                self.report(&format!("{path}.inputs.parameters.{name}"), check(reference));
            }
        }

        // A condition and a loop read the task's own inputs, without those of the DAGs around it.
        let is_given = |name: &str| require_input(given.parameters.contains(name), name);
        for name in crate::expression::parameter_names(&task.trigger_policy.condition) {
            self.report(&format!("{path}.triggerPolicy.condition"), is_given(name));
        }
        let lists = task.parameter_iterator.iter().filter(|it| it.items.raw.is_none());
        for name in lists.filter_map(|it| it.items.input_parameter.as_deref()) {
            self.report(&format!("{path}.parameterIterator.items"), is_given(name));
        }
        if let Some(iterator) = &task.artifact_iterator {
            let list = Reference::InputArtifact(&iterator.items.input_artifact);
            self.report(&format!("{path}.artifactIterator.items"), check(list));
        }

        let name = &*task.component_ref.name;
        let executors = &self.pipeline.spec().deployment_spec.executors;
        if let Some(inner) = &component.dag {
            if self.checked.insert(name) {
                self.dag(&format!("components.{name}"), inner, &given);
            }
        } else if let Some(label) = &component.executor_label {
            for reference in executors.get(label).into_iter().flat_map(references_of) {
                self.report(&format!("deploymentSpec.executors.{label}"), check(reference));
            }
            self.platform_settings(path, label, dag, outer);
        }
    }

    /// Checks the sources of a task's inputs, and returns what its component can read.
    fn inputs<'d>(
        &mut self,
        path: &str,
        task: &'d Task,
        component: &'d Component,
        dag: &Dag,
        outer: &'d Defined<'d>,
    ) -> Defined<'d> {
        let is_group = is_group(task) && component.is_dag();
        let item = task.parameter_iterator.as_ref().map(|iterator| &*iterator.item_input);
        let mut given = Defined {
            parameters: item.into_iter().collect(),
            artifacts: task.artifact_iterator.iter().map(|it| &*it.item_input).collect(),
            item,
            outer: is_group.then_some(outer),
        };

        for (name, source) in &task.inputs.parameters {
            let result = self.parameter(source, dag, outer);
            if result.is_ok() || !is_group {
                given.parameters.insert(name);
                self.report(&format!("{path}.inputs.parameters.{name}"), result);
            }
        }
        for (name, source) in &task.inputs.artifacts {
            let result = self.artifact(source, dag, outer);
            if result.is_ok() || !is_group {
                given.artifacts.insert(name);
                self.report(&format!("{path}.inputs.artifacts.{name}"), result);
            }
        }

        // A step fails by itself, with the name of the input, if a required one is not given.
        let is_step = !component.is_dag();
        let declared = &component.input_definitions;
        let parameters = declared.parameters.iter();
        let parameters =
            parameters.filter(|(_, it)| is_step || it.is_optional || it.default_value.is_some());
        given.parameters.extend(parameters.map(|(name, _)| &**name));
        let artifacts = declared.artifacts.iter().filter(|(_, it)| is_step || it.is_optional);
        given.artifacts.extend(artifacts.map(|(name, _)| &**name));
        given
    }

    fn parameter(
        &self,
        source: &ParameterInput,
        dag: &Dag,
        outer: &Defined<'_>,
    ) -> Result<(), Undefined> {
        if let Some(output) = &source.task_output_parameter {
            let name = Reference::OutputParameter(&output.output_parameter_key);
            return self.output(dag, &output.producer_task, name);
        }
        let named = source.runtime_value.as_ref().filter(|value| value.constant().is_none());
        let named = named.and_then(|value| value.runtime_parameter.as_ref());
        match source.component_input_parameter.as_ref().or(named) {
            Some(name) => require_input(outer.has_parameter(name), name),
            None => Ok(()),
        }
    }

    fn artifact(
        &self,
        source: &ArtifactInput,
        dag: &Dag,
        outer: &Defined<'_>,
    ) -> Result<(), Undefined> {
        match (&source.task_output_artifact, &source.component_input_artifact) {
            (Some(output), _) => {
                let name = Reference::OutputArtifact(&output.output_artifact_key);
                self.output(dag, &output.producer_task, name)
            }
            (None, Some(name)) => require_input(outer.artifacts.contains(&**name), name),
            (None, None) => Ok(()),
        }
    }

    fn output(&self, dag: &Dag, task: &str, output: Reference<'_>) -> Result<(), Undefined> {
        let component = dag.tasks.get(task).and_then(|task| self.pipeline.component(task));
        if component.is_some_and(|component| has_output(component, output)) {
            return Ok(());
        }
        Err(Undefined::Output { task: task.into(), name: output.name().into() })
    }

    /// Checks the parameters in the platform settings of a step. Older compilers use the names
    /// that they have outside of groups.
    fn platform_settings(&mut self, path: &str, label: &str, dag: &Dag, outer: &Defined<'_>) {
        let undefined = RefCell::new(Vec::new());
        let resolve = |source: &ParameterInput| {
            let output = source.task_output_parameter.as_ref();
            let output =
                output.map(|it| format!("{}-{}", it.producer_task, it.output_parameter_key));
            let outer_name = output.or_else(|| source.component_input_parameter.clone());
            if !outer_name.is_some_and(|it| outer.has_parameter(&format!("{CHANNEL_PREFIX}{it}"))) {
                undefined.borrow_mut().extend(self.parameter(source, dag, outer).err());
            }
            Ok(None)
        };
        // Malformed settings are reported when the step is prepared.
        drop(self.platform.settings(label, &resolve));
        for error in undefined.into_inner() {
            self.problems.push(Problem::new(path, format!("has a platform setting that {error}")));
        }
    }
}

fn require_input(is_defined: bool, name: &str) -> Result<(), Undefined> {
    if is_defined { Ok(()) } else { Err(Undefined::Input(name.into())) }
}

/// Checks a reference of a task to its own inputs or outputs.
fn check_own(
    reference: Reference<'_>,
    component: &Component,
    given: &Defined<'_>,
) -> Result<(), Undefined> {
    match reference {
        Reference::InputParameter(name) => require_input(given.parameters.contains(name), name),
        Reference::InputArtifact(name) => require_input(given.artifacts.contains(name), name),
        output if has_output(component, output) => Ok(()),
        output => Err(Undefined::OwnOutput(output.name().into())),
    }
}

fn has_output(component: &Component, output: Reference<'_>) -> bool {
    let declared = &component.output_definitions;
    let collected = component.dag.as_ref().map(|dag| &dag.outputs);
    match (output, collected) {
        (Reference::OutputParameter(name), Some(it)) => it.parameters.contains_key(name),
        (Reference::OutputArtifact(name), Some(it)) => it.artifacts.contains_key(name),
        (Reference::OutputParameter(name), None) => declared.parameters.contains_key(name),
        (Reference::OutputArtifact(name), None) => declared.artifacts.contains_key(name),
        (Reference::InputParameter(_) | Reference::InputArtifact(_), _) => false,
    }
}

/// Returns what the placeholders of a container or an importer refer to.
fn references_of(executor: &Executor) -> Vec<Reference<'_>> {
    let mut texts: Vec<&String> = Vec::new();
    let mut values: Vec<&Value> = Vec::new();
    let mut references = Vec::new();
    if let Some(container) = &executor.container {
        let resources = &container.resources;
        texts.extend(container.command.iter().chain(&container.args));
        texts.extend(container.env.iter().map(|variable| &variable.value));
        texts.extend([&container.image, &resources.resource_cpu_limit]);
        texts.extend([&resources.resource_cpu_request, &resources.resource_memory_limit]);
        texts.push(&resources.resource_memory_request);
        texts.extend(
            resources.accelerator.iter().flat_map(|it| [&it.resource_type, &it.resource_count]),
        );
    }
    if let Some(importer) = &executor.importer {
        let uri = &importer.artifact_uri;
        values.extend(uri.constant().into_iter().chain(importer.metadata.values()));
        references.extend(uri.runtime_parameter.as_deref().map(Reference::InputParameter));
    }
    references.extend(texts.into_iter().flat_map(|text| placeholders::references(text)));
    references.extend(values.into_iter().flat_map(placeholders::references_in));
    references
}
