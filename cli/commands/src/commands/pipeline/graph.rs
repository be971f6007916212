//! Formats the tasks of a pipeline run as text.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_client::api;
use muster_pipelines::TaskState;

use crate::output::elapsed;

/// Formats a run in at most `height` lines. If the tasks do not fit, only the running ones are
/// listed.
pub(super) fn lines(run: &str, progress: &api::PipelineRunProgress, height: usize) -> Vec<String> {
    let tasks = &progress.tasks;
    let max_rows = height.saturating_sub(2);
    let is_shown = |task: &&api::PipelineTask| tasks.len() <= max_rows || is_active(task);
    let shown: Vec<&api::PipelineTask> = tasks.iter().filter(is_shown).take(max_rows).collect();
    let widest = shown.iter().map(|task| indent(task) + label(task).chars().count()).max();
    let widest = widest.unwrap_or_default();
    let ended = tasks
        .iter()
        .filter(|task| {
            !is_active(task) && TaskState::named(&task.state) != Some(TaskState::Pending)
        })
        .count();
    let head = format!(
        "{run}: {}, {ended} of {} tasks finished",
        progress.state.to_lowercase(),
        tasks.len()
    );
    let rows = shown.iter().map(|task| {
        let left = format!("{}{}", " ".repeat(indent(task)), label(task));
        let gap = " ".repeat(widest.saturating_sub(left.chars().count()));
        format!("  {} {left}{gap}  {}", state_symbol(&task.state), describe_state(task))
    });
    [head].into_iter().chain(rows).collect()
}

/// Returns a line for each task whose state has changed since the last call.
pub(super) fn changes(
    progress: &api::PipelineRunProgress,
    printed_states: &mut BTreeMap<String, String>,
) -> Vec<String> {
    let changed = progress.tasks.iter().filter(|task| {
        // Ignore numbers, so that the progress of a download does not count as a change.
        let reason = task.error.split(['(', '\n']).next().unwrap_or_default();
        let reason = reason.replace(char::is_numeric, "");
        let state = format!("{} {reason}", task.state);
        let is_new = printed_states.insert(task.path.clone(), state.clone()) != Some(state);
        is_new && TaskState::named(&task.state) != Some(TaskState::Pending)
    });
    changed.map(|task| format!("{}: {}", task.path, describe_state(task))).collect()
}

fn is_active(task: &api::PipelineTask) -> bool {
    TaskState::named(&task.state) == Some(TaskState::Running)
}

/// Returns the indentation of a task. Iterations are nested under their loop, and steps under their
/// iteration: `loop.3/train`.
fn indent(task: &api::PipelineTask) -> usize {
    let is_iteration =
        |part: &&str| part.rsplit_once('.').is_some_and(|(_, index)| index.parse::<u32>().is_ok());
    let parts = task.path.split('/');
    2 * (parts.clone().count() - 1 + parts.filter(is_iteration).count())
}

/// Returns the name of a task. Iterations have none, and use the end of their path.
fn label(task: &api::PipelineTask) -> &str {
    if task.name.is_empty() { task.path.rsplit('/').next().unwrap_or_default() } else { &task.name }
}

fn state_symbol(state: &str) -> char {
    match TaskState::named(state) {
        Some(TaskState::Succeeded | TaskState::Cached) => '✓',
        Some(TaskState::Failed | TaskState::Canceled) => '✗',
        Some(TaskState::Running) => '●',
        Some(TaskState::Skipped) => '-',
        _ => '·',
    }
}

/// Describes the state of a task, with its duration or the reason for the state.
fn describe_state(task: &api::PipelineTask) -> String {
    let state = task.state.to_lowercase();
    let first_line = task.error.lines().next().unwrap_or_default();
    match (TaskState::named(&task.state), task.started_ms) {
        (Some(TaskState::Cached), _) => "cached".into(),
        (Some(TaskState::Failed | TaskState::Skipped), _) if !first_line.is_empty() => {
            format!("{state}: {first_line}")
        }
        (Some(TaskState::Running), _) if !first_line.is_empty() => format!("waiting: {first_line}"),
        (_, 0) => state,
        (_, started) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let end = match task.ended_ms {
                0 => now,
                ended => Duration::from_millis(ended),
            };
            let span = end.saturating_sub(Duration::from_millis(started));
            match span.as_secs() {
                0..10 => format!("{state}, {:.1}s", span.as_secs_f64()),
                _ => format!("{state}, {}", elapsed(span)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(path: &str, state: &str) -> api::PipelineTask {
        let name = path.rsplit('/').next().unwrap_or_default().to_owned();
        api::PipelineTask {
            path: path.into(),
            name,
            state: state.into(),
            started_ms: 1000,
            ended_ms: 3500,
            ..api::PipelineTask::default()
        }
    }

    #[test]
    fn a_run_fits_into_the_available_height() {
        let mut tasks = vec![task("loop", "RUNNING"), task("loop.0/train", "SUCCEEDED")];
        let mut progress = api::PipelineRunProgress {
            state: "RUNNING".into(),
            tasks: tasks.clone(),
            ..Default::default()
        };
        let drawn = lines("a-1", &progress, 20);
        assert_eq!(
            drawn,
            [
                "a-1: running, 1 of 2 tasks finished",
                "  ● loop       running, 2.5s",
                "  ✓     train  succeeded, 2.5s"
            ]
        );
        tasks.extend((0..50).map(|number| task(&format!("t{number}"), "SUCCEEDED")));
        progress.tasks = tasks;
        assert_eq!(lines("a-1", &progress, 20).len(), 2);
    }

    #[test]
    fn each_change_is_printed_once() {
        let tasks = vec![task("a", "RUNNING"), task("b", "PENDING")];
        let mut progress = api::PipelineRunProgress { tasks, ..Default::default() };
        let mut printed_states = BTreeMap::new();
        assert_eq!(changes(&progress, &mut printed_states), ["a: running, 2.5s"]);
        assert!(changes(&progress, &mut printed_states).is_empty());
        progress.tasks[0].state = "SUCCEEDED".into();
        assert_eq!(changes(&progress, &mut printed_states), ["a: succeeded, 2.5s"]);
    }
}
