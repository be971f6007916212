//! What a task takes over from the DAGs around it and from the tasks before it.

use serde_json::Value;

use super::Siblings;
use crate::artifact::Inputs;
use crate::channels::{CHANNEL_PREFIX, is_group, item_field};
use crate::expression;
use crate::pipeline::EXIT_HANDLER_PREFIX;
use crate::spec::{RetryPolicy, Task, TriggerStrategy};

/// A DAG that is being evaluated.
pub(super) struct Scope<'s> {
    /// The task whose component it is.
    pub(super) task: &'s Task,
    pub(super) inputs: &'s Inputs,
    pub(super) path: &'s str,
    pub(super) context: Context<'s>,
}

/// The surroundings of one task.
#[derive(Clone, Copy)]
pub(super) struct Context<'c> {
    outer: Option<&'c Scope<'c>>,
    /// The last retry of the run in which a task before this one has run. Older results of this
    /// task are out of date.
    pub(super) upstream_retry: u32,
    /// The task's own policy, or else that of the nearest task around it.
    pub(super) retry_policy: &'c RetryPolicy,
    /// Whether the task is an exit task, or part of one.
    pub(super) is_exit_task: bool,
    /// Whether steps that could start are left for a later evaluation, to save memory.
    pub(super) defers_starts: bool,
}

impl<'c> Context<'c> {
    pub(super) fn root(task: &'c Task) -> Self {
        let retry_policy = &task.retry_policy;
        Self {
            outer: None,
            upstream_retry: 0,
            retry_policy,
            is_exit_task: false,
            defers_starts: false,
        }
    }
}

impl Scope<'_> {
    /// Returns the context of one of the DAG's tasks.
    pub(super) fn context_of<'c>(&'c self, task: &'c Task, siblings: &Siblings<'_>) -> Context<'c> {
        let upstream = task.upstream().filter_map(|name| siblings.get(name));
        let retries = upstream.map(|evaluation| evaluation.last_retry);
        let has_own_policy = task.retry_policy != RetryPolicy::default();
        let is_exit_task = task.trigger_policy.strategy == TriggerStrategy::Completed
            && task.dependent_tasks.iter().any(|name| name.starts_with(EXIT_HANDLER_PREFIX));
        Context {
            outer: Some(self),
            upstream_retry: retries.fold(self.context.upstream_retry, u32::max),
            retry_policy: if has_own_policy {
                &task.retry_policy
            } else {
                self.context.retry_policy
            },
            is_exit_task: is_exit_task || self.context.is_exit_task,
            defers_starts: self.context.defers_starts,
        }
    }

    /// Returns an input of the DAG. The SDK fails to hand some parameters down into groups, so a
    /// missing one is looked up in the DAGs around it, as far as the pipeline that defines it.
    /// The field of a loop's item in an f-string is never handed down, and is read from the item.
    pub(super) fn parameter(&self, name: &str) -> Option<Value> {
        let parameters = &self.inputs.parameters;
        if let Some(value) = parameters.get(name) {
            return Some(value.clone());
        }
        if let Some(iterator) = &self.task.parameter_iterator
            && let Some(field) = item_field(&iterator.item_input, name)
        {
            return expression::field(parameters.get(&iterator.item_input)?, field).ok();
        }
        let plain_name = name.strip_prefix(CHANNEL_PREFIX)?;
        if is_group(self.task) {
            self.context.outer?.parameter(name)
        } else {
            parameters.get(plain_name).cloned()
        }
    }
}
