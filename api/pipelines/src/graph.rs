//! Computes the progress of a run by evaluating its tasks in order against the recorded attempts of
//! its steps.

mod inputs;
mod iterations;
mod scope;
mod sizes;
mod step;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::artifact::{Inputs, Outputs};
use crate::contract::{Attempt, StepId};
use crate::error::TaskError;
use crate::expression;
use crate::pipeline::Pipeline;
use crate::run::{Progress, Record, Run, Step, TaskProgress, TaskState};
use crate::spec::{Component, Dag, Task, TriggerStrategy};
use scope::{Context, Scope};

/// Looks up the latest attempt of a step by the step's path.
type AttemptLookup<'k> = &'k dyn Fn(&str) -> Option<(Attempt, Record)>;

struct Evaluator<'w> {
    pipeline: &'w Pipeline,
    run: &'w Run,
    latest_attempt: AttemptLookup<'w>,
}

/// The result of evaluating a task, an iteration or a DAG.
struct Evaluation {
    state: TaskState,
    error: Option<String>,
    outputs: Outputs,
    /// Whether any of its steps has started.
    has_started: bool,
    /// The last retry of the run in which one of its steps, or of those before it, has run.
    last_retry: u32,
    start: Vec<Step>,
    stop: Vec<StepId>,
    tasks: Vec<TaskProgress>,
}

/// The evaluations of the tasks that precede a task in its DAG, by name.
type Siblings<'s> = BTreeMap<&'s str, Evaluation>;

impl Pipeline {
    /// Computes the progress of a run. `latest_attempt` returns the latest attempt of the step at a
    /// path, if that step has started.
    pub fn progress(&self, run: &Run, latest_attempt: AttemptLookup<'_>) -> Progress {
        let evaluator = Evaluator { pipeline: self, run, latest_attempt };
        let inputs = Inputs { parameters: run.parameters.clone(), ..Inputs::default() };
        let task = Task::default();
        let Evaluation { state, error, outputs, start, stop, tasks, .. } =
            evaluator.component(&task, self.root(), &inputs, "", Context::root(&task));
        Progress { state, error, outputs, start, stop, tasks }
    }
}

impl Evaluation {
    fn new(state: TaskState) -> Self {
        Self {
            state,
            error: None,
            outputs: Outputs::default(),
            has_started: false,
            last_retry: 0,
            start: Vec::new(),
            stop: Vec::new(),
            tasks: Vec::new(),
        }
    }

    fn with_reason(state: TaskState, reason: impl Into<String>) -> Self {
        Self { error: Some(reason.into()), ..Self::new(state) }
    }

    fn failed(error: &TaskError) -> Self {
        Self::with_reason(TaskState::Failed, error.to_string())
    }

    /// Combines the evaluations of the parts of a DAG or loop. The error names the first part that
    /// did not succeed.
    fn combine<'d>(parts: impl Iterator<Item = (&'d str, &'d Evaluation)>) -> Self {
        let mut combined = Self::new(TaskState::Succeeded);
        let mut is_active = false;
        for (name, part) in parts {
            combined.has_started |= part.has_started;
            combined.last_retry = combined.last_retry.max(part.last_retry);
            is_active |= !part.state.is_final();
            if combined.state == TaskState::Succeeded
                && matches!(part.state, TaskState::Failed | TaskState::Canceled)
            {
                combined.state = part.state;
                combined.error = part.error.as_ref().map(|reason| format!("{name}: {reason}"));
            }
        }
        if is_active {
            combined.state =
                if combined.has_started { TaskState::Running } else { TaskState::Pending };
            combined.error = None;
        }
        combined
    }

    /// Takes over the steps and the progress entries of one of its parts.
    fn absorb(&mut self, part: Self) {
        self.start.extend(part.start);
        self.stop.extend(part.stop);
        self.tasks.extend(part.tasks);
    }
}

impl Evaluator<'_> {
    /// Evaluates a component, which is either a DAG or a step.
    fn component(
        &self,
        task: &Task,
        component: &Component,
        inputs: &Inputs,
        path: &str,
        context: Context<'_>,
    ) -> Evaluation {
        match &component.dag {
            Some(dag) => self.dag(dag, &Scope { task, inputs, path, context }),
            None => self.step(task, component, inputs, path, context),
        }
    }

    fn dag(&self, dag: &Dag, scope: &Scope<'_>) -> Evaluation {
        let mut siblings = Siblings::new();
        for name in &dag.order {
            let evaluation = self.task(name, &dag.tasks[name], scope, &siblings);
            siblings.insert(name, evaluation);
        }
        let has_failed = siblings.values().any(|evaluation| evaluation.state == TaskState::Failed);
        if has_failed && !self.run.keep_going {
            siblings = self.skip_after_failure(dag, scope, siblings);
        }
        let mut combined =
            Evaluation::combine(siblings.iter().map(|(name, evaluation)| (*name, evaluation)));
        if combined.state == TaskState::Succeeded
            && let Err(error) = collect_dag_outputs(dag, &siblings, &mut combined)
        {
            let Evaluation { has_started, last_retry, .. } = combined;
            combined = Evaluation { has_started, last_retry, ..Evaluation::failed(&error) };
        }
        for name in &dag.order {
            if let Some(evaluation) = siblings.remove(&**name) {
                combined.absorb(evaluation);
            }
        }
        combined
    }

    /// Applies a failure to a DAG: started tasks continue, and only tasks that run regardless of
    /// upstream results, and those that follow them, may still start.
    fn skip_after_failure<'d>(
        &self,
        dag: &'d Dag,
        scope: &Scope<'_>,
        mut previous: Siblings<'d>,
    ) -> Siblings<'d> {
        let mut updated = Siblings::new();
        let mut exempt: BTreeSet<&str> = BTreeSet::new();
        for name in &dag.order {
            let task = &dag.tasks[name];
            let Some(evaluation) = previous.remove(&**name) else { continue };
            if task.trigger_policy.strategy == TriggerStrategy::Completed
                || task.upstream().any(|upstream| exempt.contains(upstream))
            {
                exempt.insert(name);
            }

            let evaluation = if evaluation.has_started || evaluation.state.is_final() {
                evaluation
            } else if exempt.contains(&**name) {
                self.task(name, task, scope, &updated)
            } else {
                let reason = "another task failed before it started";
                let skipped = Evaluation {
                    last_retry: evaluation.last_retry,
                    ..Evaluation::with_reason(TaskState::Skipped, reason)
                };
                let path = child_path(scope.path, name);
                prepend_entry(skipped, name, task, &path, &Inputs::default())
            };

            updated.insert(name, evaluation);
        }

        updated
    }

    /// Evaluates a task of a DAG. Checks its upstream tasks and its condition first.
    fn task(
        &self,
        name: &str,
        task: &Task,
        scope: &Scope<'_>,
        siblings: &Siblings<'_>,
    ) -> Evaluation {
        let task_path = child_path(scope.path, name);
        let context = scope.context_of(task, siblings);
        let mut inputs = Inputs::default();
        let mut evaluation = match blocked_by_upstream(task, siblings) {
            Some(evaluation) => evaluation,
            None => {
                let result =
                    self.inputs(name, task, scope, &task_path, siblings).and_then(|found| {
                        inputs = found;
                        let condition = &task.trigger_policy.condition;
                        Ok(condition.is_empty()
                            || expression::evaluate_condition(condition, &inputs)?)
                    });
                match result {
                    Ok(true) => self.run(task, &inputs, &task_path, context),
                    Ok(false) => {
                        Evaluation::with_reason(TaskState::Skipped, "its condition is false")
                    }
                    Err(error) => Evaluation::failed(&error),
                }
            }
        };
        evaluation.last_retry = evaluation.last_retry.max(context.upstream_retry);
        prepend_entry(evaluation, name, task, &task_path, &inputs)
    }

    /// Evaluates the component of a task that may run: once, or once per iteration of a loop.
    fn run(&self, task: &Task, inputs: &Inputs, path: &str, context: Context<'_>) -> Evaluation {
        let Some(component) = self.pipeline.component(task) else {
            return Evaluation::failed(&TaskError::MissingComponent);
        };
        match iterations::inputs_per_iteration(task, component, inputs) {
            Ok(None) => self.component(task, component, inputs, path, context),
            Ok(Some(iterations)) => self.iterate(task, component, iterations, path, context),
            Err(error) => Evaluation::failed(&error),
        }
    }
}

/// Returns the path of a task inside the DAG at `path`.
fn child_path(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}/{name}") }
}

/// Puts the progress entry of a task before the entries of the tasks inside it.
fn prepend_entry(
    mut evaluation: Evaluation,
    name: &str,
    task: &Task,
    task_path: &str,
    inputs: &Inputs,
) -> Evaluation {
    let display_name = Some(&task.task_info.name).filter(|display_name| !display_name.is_empty());
    // A step has already added its own entry.
    if let Some(first) = evaluation.tasks.first_mut().filter(|first| first.path == task_path) {
        first.name = display_name.map_or(name, |display_name| display_name).to_owned();
        return evaluation;
    }
    let entry = TaskProgress {
        path: task_path.to_owned(),
        name: display_name.map_or(name, |display_name| display_name).to_owned(),
        state: evaluation.state,
        error: evaluation.error.clone(),
        step: None,
        is_distributed: false,
        inputs: json!({"parameters": inputs.parameters, "artifacts": inputs.artifacts}),
        outputs: evaluation.outputs.clone(),
    };
    evaluation.tasks.insert(0, entry);
    evaluation
}

/// Returns the evaluation of a task that is pending or skipped because of its upstream tasks, or
/// `None` if it may run.
fn blocked_by_upstream(task: &Task, siblings: &Siblings<'_>) -> Option<Evaluation> {
    let ignores_failures = task.trigger_policy.strategy == TriggerStrategy::Completed;
    let mut exit_tasks = task.awaited_exit_tasks.iter().filter_map(|name| siblings.get(&**name));
    let mut is_waiting = exit_tasks.any(|exit_task| !exit_task.state.is_final());
    for name in task.upstream() {
        let state = siblings.get(name).map_or(TaskState::Skipped, |upstream| upstream.state);
        if !state.is_final() {
            is_waiting = true;
        } else if !ignores_failures && !state.is_success() {
            let reason = format!("it depends on {name}, which did not succeed");
            return Some(Evaluation::with_reason(TaskState::Skipped, reason));
        }
    }
    is_waiting.then(|| Evaluation::new(TaskState::Pending))
}

/// Collects the outputs of a DAG from its tasks.
fn collect_dag_outputs(
    dag: &Dag,
    siblings: &Siblings<'_>,
    combined: &mut Evaluation,
) -> Result<(), TaskError> {
    for (name, source) in &dag.outputs.parameters {
        let one_of = source.value_from_oneof.as_ref().map(|oneof| &oneof.parameter_selectors[..]);
        let selectors = one_of.or(source.value_from_parameter.as_ref().map(std::slice::from_ref));
        let found = selectors.into_iter().flatten().find_map(|selector| {
            let task = siblings.get(&*selector.producer_subtask)?;
            task.outputs.parameters.get(&selector.output_parameter_key)
        });
        let Some(value) = found else {
            if one_of.is_some() {
                return Err(TaskError::NoProducerRan { name: name.clone() });
            }
            continue;
        };
        combined.outputs.parameters.insert(name.clone(), value.clone());
    }

    for (name, source) in &dag.outputs.artifacts {
        let found = source.artifact_selectors.iter().find_map(|selector| {
            let task = siblings.get(&*selector.producer_subtask)?;
            task.outputs.artifacts.get(&selector.output_artifact_key)
        });
        if let Some(artifacts) = found {
            combined.outputs.artifacts.insert(name.clone(), artifacts.clone());
        }
    }

    Ok(())
}
