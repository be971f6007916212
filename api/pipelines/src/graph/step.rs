//! Evaluates steps, the tasks that run a container or an importer.

use std::collections::BTreeMap;

use muster_model::ObjectMeta as _;
use muster_model::annotations::WORLD_SIZE;
use serde_json::{Value, json};

use super::inputs::apply_defaults;
use super::scope::Context;
use super::{Evaluation, Evaluator};
use crate::artifact::{Artifact, Inputs, Outputs};
use crate::cache;
use crate::contract::{Attempt, Contract, StepId};
use crate::error::{DEADLINE_EXCEEDED, TaskError};
use crate::placeholders::Placeholders;
use crate::platform::{CREATE_CLAIM_IMAGE, WORKSPACE};
use crate::program;
use crate::run::{Program, Record, Step, TaskProgress, TaskState};
use crate::spec::{Component, Container, Importer, ParameterType, Task};

impl Evaluator<'_> {
    /// Evaluates a step from its latest attempt, and prepares a new attempt if one is due.
    pub(super) fn step(
        &self,
        task: &Task,
        component: &Component,
        inputs: &Inputs,
        path: &str,
        context: Context<'_>,
    ) -> Evaluation {
        let label = component.executor_label.as_deref().unwrap_or_default();
        let executors = &self.pipeline.spec().deployment_spec.executors;
        let Some(executor) = executors.get(label) else {
            return Evaluation::failed(&TaskError::MissingExecutor { label: label.into() });
        };
        if let Err(error) = check_required_inputs(component, inputs) {
            return Evaluation::failed(&error);
        }

        let mut with_defaults = inputs.clone();
        apply_defaults(component, &mut with_defaults);
        let is_overdue = self.run.is_overdue && !context.is_exit_task;
        let CurrentAttempt { attempt, record, not_before, is_repeated } =
            self.current_attempt(task, component, path, context, is_overdue);

        let name = path.rsplit('/').next().unwrap_or_default();
        let (id, folder) = match &record {
            Some(Record::Cached { id, folder, .. }) => (id.clone(), self.run.relocate(folder)),
            _ => {
                let id = StepId::new(&self.run.id, path, attempt);
                let folder = Contract::folder_of(self.run, name, &id);
                (id, folder)
            }
        };

        let contract = Contract {
            run: self.run,
            id: &id,
            task: name,
            component,
            inputs: &with_defaults,
            folder,
        };

        let mut evaluation = match (&executor.importer, &executor.container, record) {
            (Some(importer), ..) => import(importer, &contract),
            (None, Some(_), None) if is_overdue => {
                Ok(Evaluation::with_reason(TaskState::Failed, DEADLINE_EXCEEDED))
            }
            (None, Some(_), None) if context.defers_starts => {
                let has_started = attempt.step_retries > 0;
                let state = if has_started { TaskState::Running } else { TaskState::Pending };
                Ok(Evaluation { has_started, ..Evaluation::new(state) })
            }
            (None, Some(container), None) => {
                let has_started = attempt.step_retries > 0;
                let state = if has_started { TaskState::Running } else { TaskState::Pending };
                let mut containers = executors.values().flat_map(|executor| &executor.container);
                let creates_claims =
                    containers.any(|container| container.image == CREATE_CLAIM_IMAGE);
                prepare_step(task, container, path, &contract, creates_claims).map(|step| {
                    let uses_cache = step.uses_cache && !is_repeated;
                    Evaluation {
                        start: vec![Step { not_before, uses_cache, ..step }],
                        has_started,
                        ..Evaluation::new(state)
                    }
                })
            }
            (None, Some(_), Some(record)) => evaluate_record(record, &contract),
            (None, None, _) => Err(TaskError::MissingContainer { label: label.into() }),
        }
        .unwrap_or_else(|error| Evaluation { has_started: true, ..Evaluation::failed(&error) });
        if executor.importer.is_none() {
            evaluation.last_retry = attempt.run_retries;
        }

        if is_overdue && evaluation.state == TaskState::Running {
            evaluation.stop.push(id.clone());
        }

        evaluation.tasks.push(TaskProgress {
            path: path.to_owned(),
            name: name.to_owned(),
            state: evaluation.state,
            error: evaluation.error.clone(),
            step: executor.container.is_some().then_some(id.clone()),
            is_distributed: inputs.settings.metadata.annotation(WORLD_SIZE).is_some(),
            inputs: json!({"parameters": inputs.parameters, "artifacts": inputs.artifacts}),
            outputs: evaluation.outputs.clone(),
        });

        evaluation
    }

    /// Returns the latest attempt of a step, or the one that is due because of a retry.
    fn current_attempt(
        &self,
        task: &Task,
        component: &Component,
        path: &str,
        context: Context<'_>,
        is_overdue: bool,
    ) -> CurrentAttempt {
        let first = CurrentAttempt {
            attempt: Attempt { run_retries: self.run.retries, step_retries: 0 },
            record: None,
            not_before: 0,
            is_repeated: false,
        };

        let Some((attempt, record)) = (self.latest_attempt)(path) else { return first };
        if attempt.run_retries < context.upstream_retry && !self.run.has_succeeded {
            return CurrentAttempt { is_repeated: true, ..first };
        }

        if let Record::Failed { at: Some(at), cause, .. } = record
            && !is_overdue
            && context.retry_policy.covers(cause)
            && let Some(delay) = context.retry_policy.delay(attempt.step_retries)
        {
            let attempt = Attempt { step_retries: attempt.step_retries + 1, ..attempt };
            let not_before = at.saturating_add(delay);
            return CurrentAttempt { attempt, not_before, is_repeated: true, ..first };
        }

        if attempt.run_retries < self.run.retries {
            let outputs = &component.output_definitions;
            let is_incomplete = |id: &StepId, files: &BTreeMap<String, String>| {
                let Ok((_, reported)) = Contract::values(&outputs.parameters, files) else {
                    return true;
                };
                let unwritten = reported.unwritten(outputs, &id.0, files);
                !self.run.has_succeeded && unwritten.iter().any(|name| self.is_used(task, name))
            };
            let must_repeat = match &record {
                Record::Succeeded { files } => {
                    is_incomplete(&StepId::new(&self.run.id, path, attempt), files)
                }
                Record::Cached { id, files, .. } => is_incomplete(id, files),
                _ => false,
            };
            if must_repeat {
                return first;
            }
        }

        CurrentAttempt { attempt, record: Some(record), ..first }
    }

    /// Whether another task or the DAG of `task` takes one of its output artifacts.
    fn is_used(&self, task: &Task, output: &str) -> bool {
        let components = self.pipeline.spec().components.values();
        let mut dags = components.chain([self.pipeline.root()]).flat_map(|it| &it.dag);
        dags.any(|dag| {
            let is_output = |producer: &str, key: &str| {
                key == output && dag.tasks.get(producer).is_some_and(|it| std::ptr::eq(it, task))
            };
            let inputs = dag.tasks.values().flat_map(|other| other.inputs.artifacts.values());
            let mut inputs = inputs.flat_map(|input| &input.task_output_artifact);
            let mut selectors =
                dag.outputs.artifacts.values().flat_map(|it| &it.artifact_selectors);
            inputs.any(|it| is_output(&it.producer_task, &it.output_artifact_key))
                || selectors.any(|it| is_output(&it.producer_subtask, &it.output_artifact_key))
        })
    }
}

/// The attempt that determines the state of a step.
struct CurrentAttempt {
    attempt: Attempt,
    /// `None` if it has not started.
    record: Option<Record>,
    /// See [`Step::not_before`].
    not_before: u64,
    /// Whether it replaces an earlier attempt, so that it must run and not come from the cache.
    is_repeated: bool,
}

fn check_required_inputs(component: &Component, inputs: &Inputs) -> Result<(), TaskError> {
    let parameters = component.input_definitions.parameters.iter().filter(|(name, spec)| {
        !spec.is_optional
            && spec.default_value.is_none()
            && !inputs.parameters.contains_key(*name)
            && spec.kind() != ParameterType::TaskConfig
    });
    let artifacts = component.input_definitions.artifacts.iter();
    let artifacts =
        artifacts.filter(|(name, spec)| !spec.is_optional && !inputs.artifacts.contains_key(*name));
    let names = parameters.map(|(name, _)| name).chain(artifacts.map(|(name, _)| name));
    let names: Vec<String> = names.cloned().collect();
    if names.is_empty() { Ok(()) } else { Err(TaskError::MissingInputs { names }) }
}

/// Refuses a required input that the step before has not written.
fn check_written_inputs(component: &Component, inputs: &Inputs) -> Result<(), TaskError> {
    let definitions = component.input_definitions.artifacts.iter();
    for (input, _) in definitions.filter(|(_, spec)| !spec.is_optional) {
        for artifact in inputs.artifacts.get(input).into_iter().flatten() {
            if let Some(task) = artifact.unwritten_by.clone() {
                let output = artifact.name.clone();
                return Err(TaskError::UnwrittenInput { task, output, input: input.clone() });
            }
        }
    }
    Ok(())
}

fn prepare_step(
    task: &Task,
    container: &Container,
    path: &str,
    contract: &Contract<'_>,
    creates_claims: bool,
) -> Result<Step, TaskError> {
    let pipeline = &contract.run.pipeline;
    let component = contract.component;
    check_written_inputs(component, contract.inputs)?;
    let mut inputs = contract.inputs.clone();
    let mut settings = inputs.settings.clone();
    let mut program = program::resolve(container, contract)?;

    let mut parameters = component.input_definitions.parameters.iter();
    if let Some((name, _)) = parameters.find(|(_, spec)| spec.kind() == ParameterType::TaskConfig) {
        let config = settings.pass_through(&mut program, &component.task_config_passthroughs);
        inputs.parameters.insert(name.clone(), config);
        let with_config =
            Contract { inputs: &inputs, folder: contract.folder.clone(), ..*contract };
        let Program { command, args, .. } = program::resolve(container, &with_config)?;
        program = Program { command, args, ..program };
    }

    let values = program.env.iter().map(|(_, value)| value);
    let mut arguments = program.command.iter().chain(&program.args).chain(values);
    let uses_workspace =
        contract.run.platform.has_workspace() && arguments.any(|word| word.contains(WORKSPACE));
    let has_own_volumes = uses_workspace || creates_claims && settings.claims().next().is_some();
    let run_scope = has_own_volumes.then_some(&*contract.run.id);
    Ok(Step {
        id: contract.id.clone(),
        path: path.to_owned(),
        task: contract.task.to_owned(),
        folder: contract.folder.clone(),
        files: contract.files(),
        fingerprint: cache::fingerprint(pipeline, task, component, container, &inputs, run_scope),
        uses_cache: task.caching_options.enable_cache
            && !cache::mounts_remote_files(&settings.metadata),
        parameters: contract.inputs.parameters.clone(),
        artifacts: inputs.artifacts,
        outputs: component.output_definitions.clone(),
        not_before: 0,
        uses_workspace,
        program,
        settings,
    })
}

/// Evaluates a step from the record of an attempt that has started.
fn evaluate_record(record: Record, contract: &Contract<'_>) -> Result<Evaluation, TaskError> {
    let evaluation = match record {
        Record::Running => Evaluation::new(TaskState::Running),
        Record::Succeeded { files } => Evaluation {
            outputs: contract.outputs(&files)?,
            ..Evaluation::new(TaskState::Succeeded)
        },
        Record::Cached { files, .. } => {
            Evaluation { outputs: contract.outputs(&files)?, ..Evaluation::new(TaskState::Cached) }
        }
        Record::Failed { reason, .. } => Evaluation::with_reason(TaskState::Failed, reason),
        Record::Canceled => Evaluation::with_reason(TaskState::Canceled, "it was stopped"),
    };
    Ok(Evaluation { has_started: true, ..evaluation })
}

/// Evaluates an importer. Unless `reimport` is set, imports with the same type, URI and metadata
/// get the same artifact id.
fn import(importer: &Importer, contract: &Contract<'_>) -> Result<Evaluation, TaskError> {
    let placeholders = Placeholders { contract };
    let uri = match (importer.artifact_uri.constant(), &importer.artifact_uri.runtime_parameter) {
        (Some(uri), _) => placeholders.value(uri)?,
        (None, Some(name)) => contract.inputs.parameters.get(name).cloned().unwrap_or_default(),
        (None, None) => Value::Null,
    };

    let Some(uri) = uri.as_str().filter(|uri| !uri.is_empty()) else {
        return Err(TaskError::MissingImporterUri);
    };

    let metadata = placeholders.value(&Value::Object(importer.metadata.clone()))?;
    let mut outputs = Outputs::default();
    for name in contract.component.output_definitions.artifacts.keys() {
        let id = if importer.reimport {
            StepId::new(&contract.id.0, name, Attempt::default())
        } else {
            let identity = format!("{}\n{uri}\n{metadata}", importer.type_schema);
            StepId::new("", &identity, Attempt::default())
        };
        let artifact = Artifact {
            id: id.0,
            name: name.clone(),
            r#type: importer.type_schema.clone(),
            uri: uri.trim_start_matches("file://").to_owned(),
            metadata: metadata.as_object().cloned().unwrap_or_default(),
            no_file: false,
            unwritten_by: None,
            size: None,
        };
        outputs.artifacts.insert(name.clone(), vec![artifact]);
    }

    Ok(Evaluation { outputs, ..Evaluation::new(TaskState::Succeeded) })
}
