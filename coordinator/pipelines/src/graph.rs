//! How far a run is: every task in turn, from what is known of the steps that have begun.

mod inputs;
mod iterations;
mod step;

use std::collections::BTreeMap;

use serde_json::json;

use crate::artifact::{Inputs, Outputs};
use crate::contract::Attempt;
use crate::error::TaskError;
use crate::expression;
use crate::pipeline::Pipeline;
use crate::run::{Progress, Record, Run, Step, TaskProgress, TaskState};
use crate::spec::{Component, Dag, Task, TriggerStrategy};

/// An attempt of a step, and what is known of it.
type Known<'k> = &'k dyn Fn(&str) -> Option<(Attempt, Record)>;

struct Walk<'w> {
    pipeline: &'w Pipeline,
    run: &'w Run,
    known: Known<'w>,
}

/// What a task, an iteration or a graph has come to.
struct Done {
    state: TaskState,
    error: Option<String>,
    outputs: Outputs,
    /// Whether a step of it has begun.
    has_begun: bool,
    start: Vec<Step>,
    tasks: Vec<TaskProgress>,
}

/// The tasks before one in its graph.
type Siblings<'s> = BTreeMap<&'s str, Done>;

impl Pipeline {
    /// Says how far a run is. `known` has, by its place in the run, the newest attempt of a step that has begun.
    #[must_use]
    pub fn progress(&self, run: &Run, known: Known<'_>) -> Progress {
        let walk = Walk { pipeline: self, run, known };
        let inputs = Inputs { parameters: run.parameters.clone(), ..Inputs::default() };
        let Done { state, error, outputs, start, tasks, .. } =
            walk.component(&Task::default(), self.root(), &inputs, "");
        Progress { state, error, outputs, start, tasks }
    }
}

impl Done {
    fn new(state: TaskState) -> Self {
        Self {
            state,
            error: None,
            outputs: Outputs::default(),
            has_begun: false,
            start: Vec::new(),
            tasks: Vec::new(),
        }
    }

    fn because(state: TaskState, why: impl Into<String>) -> Self {
        Self { error: Some(why.into()), ..Self::new(state) }
    }

    fn failed(error: &TaskError) -> Self {
        Self::because(TaskState::Failed, error.to_string())
    }

    /// What several come to together. `named` are those that can be blamed.
    fn together<'d>(named: impl Iterator<Item = (&'d str, &'d Done)>) -> Self {
        let mut all = Self::new(TaskState::Succeeded);
        let mut is_open = false;
        for (name, one) in named {
            all.has_begun |= one.has_begun;
            is_open |= !one.state.is_final();
            if all.state == TaskState::Succeeded
                && matches!(one.state, TaskState::Failed | TaskState::Canceled)
            {
                all.state = one.state;
                all.error = one.error.as_ref().map(|why| format!("{name}: {why}"));
            }
        }
        if is_open {
            all.state = if all.has_begun { TaskState::Running } else { TaskState::Pending };
            all.error = None;
        }
        all
    }
}

impl Walk<'_> {
    fn component(&self, task: &Task, component: &Component, inputs: &Inputs, path: &str) -> Done {
        match &component.dag {
            Some(dag) => self.dag(dag, inputs, path),
            None => self.step(task, component, inputs, path),
        }
    }

    fn dag(&self, dag: &Dag, inputs: &Inputs, path: &str) -> Done {
        let mut done = Siblings::new();
        for name in &dag.order {
            let one = self.task(name, &dag.tasks[name], inputs, path, &done);
            done.insert(name, one);
        }
        if done.values().any(|one| one.state == TaskState::Failed) {
            done = self.wind_up(dag, inputs, path, done);
        }
        let mut all = Done::together(done.iter().map(|(name, one)| (*name, one)));
        if all.state == TaskState::Succeeded
            && let Err(error) = give(dag, &done, &mut all)
        {
            all = Done { has_begun: all.has_begun, ..Done::failed(&error) };
        }
        for name in &dag.order {
            if let Some(one) = done.remove(&**name) {
                all.start.extend(one.start);
                all.tasks.extend(one.tasks);
            }
        }
        all
    }

    /// Something has failed: what has begun goes on, and nothing new begins but what runs whatever the others have come to.
    fn wind_up<'d>(
        &self,
        dag: &'d Dag,
        inputs: &Inputs,
        path: &str,
        mut done: Siblings<'d>,
    ) -> Siblings<'d> {
        let mut now = Siblings::new();
        for name in &dag.order {
            let task = &dag.tasks[name];
            let Some(one) = done.remove(&**name) else { continue };
            let one = if one.has_begun || one.state.is_final() {
                one
            } else if task.trigger_policy.strategy == TriggerStrategy::Completed {
                self.task(name, task, inputs, path, &now)
            } else {
                let skipped = Done::because(TaskState::Skipped, "another task has failed before");
                with_entry(skipped, name, task, &place(path, name), &Inputs::default())
            };
            now.insert(name, one);
        }
        now
    }

    fn task(
        &self,
        name: &str,
        task: &Task,
        outer: &Inputs,
        path: &str,
        siblings: &Siblings<'_>,
    ) -> Done {
        let place = place(path, name);
        let mut inputs = Inputs::default();
        let done = match wait(task, siblings) {
            Some(done) => done,
            None => {
                let result = self.inputs(name, task, outer, &place, siblings).and_then(|found| {
                    inputs = found;
                    let condition = &task.trigger_policy.condition;
                    Ok(condition.is_empty() || expression::holds(condition, &inputs)?)
                });
                match result {
                    Ok(true) => self.run(task, &inputs, &place),
                    Ok(false) => Done::because(TaskState::Skipped, "its condition does not hold"),
                    Err(error) => Done::failed(&error),
                }
            }
        };
        with_entry(done, name, task, &place, &inputs)
    }

    fn run(&self, task: &Task, inputs: &Inputs, place: &str) -> Done {
        let Some(component) = self.pipeline.component(task) else {
            return Done::failed(&TaskError::MissingComponent);
        };
        match iterations::of(task, component, inputs) {
            Ok(None) => self.component(task, component, inputs, place),
            Ok(Some(iterations)) => self.iterate(task, component, iterations, place),
            Err(error) => Done::failed(&error),
        }
    }
}

/// A place in the run.
fn place(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}/{name}") }
}

/// Puts the entry of a task before those within it.
fn with_entry(mut done: Done, name: &str, task: &Task, place: &str, inputs: &Inputs) -> Done {
    let shown = Some(&task.task_info.name).filter(|shown| !shown.is_empty());
    // A step has made its own.
    if let Some(first) = done.tasks.first_mut().filter(|first| first.path == place) {
        first.name = shown.map_or(name, |shown| shown).to_owned();
        return done;
    }
    let entry = TaskProgress {
        path: place.to_owned(),
        name: shown.map_or(name, |shown| shown).to_owned(),
        state: done.state,
        error: done.error.clone(),
        step: None,
        inputs: json!({"parameters": inputs.parameters, "artifacts": inputs.artifacts}),
        outputs: done.outputs.clone(),
    };
    done.tasks.insert(0, entry);
    done
}

/// What a task has come to because of those before it; `None`: it can go on.
fn wait(task: &Task, siblings: &Siblings<'_>) -> Option<Done> {
    let takes_any = task.trigger_policy.strategy == TriggerStrategy::Completed;
    let mut waits = false;
    for name in task.upstream() {
        let state = siblings.get(name).map_or(TaskState::Skipped, |one| one.state);
        if !state.is_final() {
            waits = true;
        } else if !takes_any && !state.is_success() {
            let why = format!("it comes after {name}, which did not succeed");
            return Some(Done::because(TaskState::Skipped, why));
        }
    }
    waits.then(|| Done::new(TaskState::Pending))
}

/// Collects what a graph gives.
fn give(dag: &Dag, done: &Siblings<'_>, to: &mut Done) -> Result<(), TaskError> {
    for (name, source) in &dag.outputs.parameters {
        let one_of = source.value_from_oneof.as_ref().map(|one| &one.parameter_selectors[..]);
        let selectors = one_of.or(source.value_from_parameter.as_ref().map(std::slice::from_ref));
        let found = selectors.into_iter().flatten().find_map(|selector| {
            let task = done.get(&*selector.producer_subtask)?;
            task.outputs.parameters.get(&selector.output_parameter_key)
        });
        let Some(value) = found else {
            if one_of.is_some() {
                return Err(TaskError::NoProducerRan { name: name.clone() });
            }
            continue;
        };
        to.outputs.parameters.insert(name.clone(), value.clone());
    }
    for (name, source) in &dag.outputs.artifacts {
        let found = source.artifact_selectors.iter().find_map(|selector| {
            let task = done.get(&*selector.producer_subtask)?;
            task.outputs.artifacts.get(&selector.output_artifact_key)
        });
        if let Some(artifacts) = found {
            to.outputs.artifacts.insert(name.clone(), artifacts.clone());
        }
    }
    Ok(())
}
