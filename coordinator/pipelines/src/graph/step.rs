//! Steps: the tasks that run something.

use serde_json::{Value, json};

use super::inputs::fill_in;
use super::{Done, Walk};
use crate::artifact::{Artifact, Inputs, Outputs};
use crate::cache;
use crate::contract::{Attempt, Contract, StepId};
use crate::error::TaskError;
use crate::placeholders::Placeholders;
use crate::platform::{CREATE_CLAIM, WORKSPACE};
use crate::program;
use crate::run::{Program, Record, Step, TaskProgress, TaskState};
use crate::spec::{Component, Container, Importer, ParameterType, Task};

impl Walk<'_> {
    /// A step as it is now: begun, or about to.
    pub(super) fn step(
        &self,
        task: &Task,
        component: &Component,
        inputs: &Inputs,
        path: &str,
    ) -> Done {
        let label = component.executor_label.as_deref().unwrap_or_default();
        let executors = &self.pipeline.spec().deployment_spec.executors;
        let Some(executor) = executors.get(label) else {
            return Done::failed(&TaskError::MissingExecutor { label: label.into() });
        };
        if let Err(error) = check_required_inputs(component, inputs) {
            return Done::failed(&error);
        }
        let mut whole = inputs.clone();
        fill_in(component, &mut whole);
        let first = Attempt { of_run: self.run.retries, of_step: 0 };
        let (attempt, mut known) = (self.known)(path).unzip();
        let (mut attempt, mut not_before) = (attempt.unwrap_or(first), 0);
        if let Some(Record::Failed { at: Some(at), .. }) = known
            && let Some(delay) = task.retry_policy.delay(attempt.of_step)
        {
            attempt.of_step += 1;
            (known, not_before) = (None, at.saturating_add(delay));
        }
        if let Some(Record::Succeeded { files }) = &known
            && attempt.of_run < first.of_run
            && Contract::values(&component.output_definitions.parameters, files).is_err()
        {
            (attempt, known) = (first, None);
        }
        let name = path.rsplit('/').next().unwrap_or_default();
        let (id, folder) = match &known {
            Some(Record::Cached { id, folder, .. }) => (id.clone(), folder.clone()),
            _ => {
                let id = StepId::new(&self.run.id, path, attempt);
                let folder = Contract::folder_of(self.run, name, &id);
                (id, folder)
            }
        };
        let contract =
            Contract { run: self.run, id: &id, task: name, component, inputs: &whole, folder };
        let mut done = match (&executor.importer, &executor.container, known) {
            (Some(importer), ..) => import(importer, &contract),
            (None, Some(container), None) => {
                let has_begun = attempt != first;
                let state = if has_begun { TaskState::Running } else { TaskState::Pending };
                let mut containers = executors.values().flat_map(|one| &one.container);
                let makes_claims = containers.any(|one| one.image == CREATE_CLAIM);
                begin(task, container, path, &contract, inputs, makes_claims).map(|step| Done {
                    start: vec![Step { not_before, ..step }],
                    has_begun,
                    ..Done::new(state)
                })
            }
            (None, Some(_), Some(record)) => take(record, &contract),
            (None, None, _) => Err(TaskError::MissingContainer { label: label.into() }),
        }
        .unwrap_or_else(|error| Done { has_begun: true, ..Done::failed(&error) });
        done.tasks.push(TaskProgress {
            path: path.to_owned(),
            name: name.to_owned(),
            state: done.state,
            error: done.error.clone(),
            step: executor.container.is_some().then_some(id.clone()),
            inputs: json!({"parameters": inputs.parameters, "artifacts": inputs.artifacts}),
            outputs: done.outputs.clone(),
        });
        done
    }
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

fn begin(
    task: &Task,
    container: &Container,
    path: &str,
    contract: &Contract<'_>,
    inputs: &Inputs,
    makes_claims: bool,
) -> Result<Step, TaskError> {
    let pipeline = &contract.run.pipeline;
    let component = contract.component;
    let mut settings = inputs.settings.clone();
    let mut program = program::resolve(container, contract)?;
    let mut parameters = component.input_definitions.parameters.iter();
    let mut inputs = inputs.clone();
    if let Some((name, _)) = parameters.find(|(_, spec)| spec.kind() == ParameterType::TaskConfig) {
        let config = settings.hand_on(&mut program, &component.task_config_passthroughs);
        inputs.parameters.insert(name.clone(), config);
        fill_in(component, &mut inputs);
        let told = Contract { inputs: &inputs, folder: contract.folder.clone(), ..*contract };
        let Program { command, args, .. } = program::resolve(container, &told)?;
        program = Program { command, args, ..program };
    }
    let values = program.env.iter().map(|(_, value)| value);
    let mut words = program.command.iter().chain(&program.args).chain(values);
    let uses_workspace =
        contract.run.platform.has_workspace() && words.any(|word| word.contains(WORKSPACE));
    let has_own_volumes = uses_workspace || makes_claims && settings.claims().next().is_some();
    let only_in = has_own_volumes.then_some(&*contract.run.id);
    Ok(Step {
        id: contract.id.clone(),
        path: path.to_owned(),
        task: contract.task.to_owned(),
        folder: contract.folder.clone(),
        files: contract.files(),
        fingerprint: cache::fingerprint(pipeline, task, component, container, &inputs, only_in),
        parameters: contract.inputs.parameters.clone(),
        artifacts: inputs.artifacts,
        outputs: component.output_definitions.parameters.clone(),
        not_before: 0,
        uses_workspace,
        program,
        settings,
    })
}

fn take(record: Record, contract: &Contract<'_>) -> Result<Done, TaskError> {
    let done = match record {
        Record::Running => Done::new(TaskState::Running),
        Record::Succeeded { files } => {
            Done { outputs: contract.outputs(&files)?, ..Done::new(TaskState::Succeeded) }
        }
        Record::Cached { files, .. } => {
            Done { outputs: contract.outputs(&files)?, ..Done::new(TaskState::Cached) }
        }
        Record::Failed { why, .. } => Done::because(TaskState::Failed, why),
        Record::Canceled => Done::because(TaskState::Canceled, "it was stopped"),
    };
    Ok(Done { has_begun: true, ..done })
}

/// Names an artifact that is there: the same one as long as nothing about it changes.
fn import(importer: &Importer, contract: &Contract<'_>) -> Result<Done, TaskError> {
    let placeholders = Placeholders { contract };
    let uri = match (&importer.artifact_uri.constant, &importer.artifact_uri.runtime_parameter) {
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
        let id = match importer.reimport {
            true => StepId::new(&contract.id.0, name, Attempt::default()),
            false => {
                let what = format!("{}\n{uri}\n{metadata}", importer.type_schema);
                StepId::new("", &what, Attempt::default())
            }
        };
        let artifact = Artifact {
            id: id.0,
            name: name.clone(),
            r#type: importer.type_schema.clone(),
            uri: uri.trim_start_matches("file://").to_owned(),
            metadata: metadata.as_object().cloned().unwrap_or_default(),
            no_file: false,
        };
        outputs.artifacts.insert(name.clone(), vec![artifact]);
    }
    Ok(Done { outputs, ..Done::new(TaskState::Succeeded) })
}
