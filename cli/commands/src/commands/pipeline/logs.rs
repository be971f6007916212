//! `muster pipeline logs`

use std::collections::BTreeSet;
use std::process::ExitCode;

use muster_client::{Client, api};
use muster_pipelines::TaskState;
use tokio::task::JoinSet;

use super::args::PipelineLogs;
use super::fetch::progress;
use super::follow;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::log_stream::{self, Printed};
use crate::output::{LogFormatter, line, print_message};

/// One attempt of a step.
struct Attempt<'p> {
    task: &'p api::PipelineTask,
    /// Counted from 1.
    number: usize,
    job: &'p str,
    /// Why it failed, or an empty string.
    error: &'p str,
}

impl Attempt<'_> {
    fn is_last(&self) -> bool {
        self.number > self.task.earlier_attempts.len()
    }

    fn title(&self) -> String {
        match self.task.earlier_attempts.len() {
            0 => self.task.path.clone(),
            _ => format!("{}, attempt {}", self.task.path, self.number),
        }
    }

    fn request(&self, global: &Global, args: &PipelineLogs) -> api::LogsRequest {
        api::LogsRequest {
            namespace: global.namespace.clone(),
            name: self.job.to_owned(),
            follow: args.follow,
            tail: args.tail,
            ..api::LogsRequest::default()
        }
    }
}

pub(crate) async fn run(global: &Global, args: &PipelineLogs) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    if args.follow {
        tokio::select! {
            followed = follow_all(&client, global, args) => followed?,
            _ = tokio::signal::ctrl_c() => {}
        }
        return Ok(ExitCode::SUCCESS);
    }

    let progress = progress(&client, global, &args.run).await?;
    let mut attempts = attempts(&progress, args);
    let count = attempts.len();
    let last = attempts.iter().map(|attempt| attempt.number).max();
    attempts.retain(|attempt| match args.attempt {
        Some(number) => attempt.number == number as usize,
        None => args.all_attempts || is_latest(attempt),
    });

    if attempts.is_empty() {
        return match (args.attempt, last) {
            (Some(number), Some(last)) => {
                Err(Failure::usage(format!("there is no attempt {number}; the last is {last}")))
            }
            _ => report_no_steps(&progress, args).map(|()| ExitCode::SUCCESS),
        };
    }

    for attempt in &attempts {
        if attempts.len() > 1 {
            line(format!("==> {} <==", attempt.title()));
        }
        let formatter = LogFormatter::new(args.timestamps, None);
        match log_stream::print(&client, attempt.request(global, args), formatter).await? {
            Printed::Interrupted => return Ok(ExitCode::SUCCESS),
            Printed::Nothing => print_message("no output"),
            Printed::All => {}
        }
        if let Some(reason) = attempt.error.lines().next() {
            print_message(format!("{} failed: {reason}", attempt.title()));
        }
    }

    if args.attempt.is_none() && attempts.len() < count {
        print_message("there were earlier attempts; --all-attempts or --attempt N shows them");
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the attempts of the selected steps that have a job.
fn attempts<'p>(progress: &'p api::PipelineRunProgress, args: &PipelineLogs) -> Vec<Attempt<'p>> {
    let mut attempts = Vec::new();
    for task in progress.tasks.iter().filter(|task| is_selected(task, args)) {
        let earlier = task.earlier_attempts.iter().map(|attempt| (&*attempt.job, &*attempt.error));
        let has_failed = TaskState::named(&task.state) == Some(TaskState::Failed);
        let error = if has_failed { &*task.error } else { "" };
        let all = earlier.chain([(&*task.job, error)]).filter(|(job, _)| !job.is_empty());
        attempts.extend((1..).zip(all).map(|(number, (job, error))| Attempt {
            task,
            number,
            job,
            error,
        }));
    }
    attempts
}

/// Whether no later attempt has a job yet. That includes a failed one that waits for its retry.
fn is_latest(attempt: &Attempt<'_>) -> bool {
    let task = attempt.task;
    attempt.is_last() || task.job.is_empty() && attempt.number == task.earlier_attempts.len()
}

/// A name selects a task by its path, its display name or its last part, and all tasks inside it.
fn is_selected(task: &api::PipelineTask, args: &PipelineLogs) -> bool {
    let matches = |wanted: &String| {
        let last = task.path.rsplit('/').next().unwrap_or_default();
        let inside = task.path.strip_prefix(wanted.as_str());
        [&*task.path, &*task.name, last].contains(&wanted.as_str())
            || inside.is_some_and(|rest| rest.starts_with(['/', '.']))
    };
    args.tasks.is_empty() || args.tasks.iter().any(matches)
}

/// Fails if the run has ended without a task of the given names. Until then, one may still appear.
fn report_no_steps(
    progress: &api::PipelineRunProgress,
    args: &PipelineLogs,
) -> Result<(), Failure> {
    let started = progress.tasks.iter().filter(|task| !task.job.is_empty());
    let names: BTreeSet<&str> = started.map(|task| &*task.name).collect();
    if names.is_empty() || args.tasks.is_empty() {
        print_message("no step has started");
        return Ok(());
    }
    let names = Vec::from_iter(names).join(", ");
    let message = format!("no matching step has started; these have: {names}");
    if follow::is_over(progress) && !progress.tasks.iter().any(|task| is_selected(task, args)) {
        return Err(Failure::usage(message));
    }
    print_message(message);
    Ok(())
}

/// Prints the logs of all selected steps as they are written, each line with the path of its step.
async fn follow_all(client: &Client, global: &Global, args: &PipelineLogs) -> Result<(), Failure> {
    let mut updates = follow::Updates::open(client, global, &args.run).await?;
    let mut seen_jobs = BTreeSet::new();
    let mut readers: JoinSet<Result<Printed, Failure>> = JoinSet::new();
    let mut is_first = true;
    while let Some(progress) = updates.next().await? {
        for attempt in attempts(&progress, args) {
            let is_wanted = !is_first || args.all_attempts || is_latest(&attempt);
            if !seen_jobs.insert(attempt.job.to_owned()) || !is_wanted {
                continue;
            }
            let client = client.clone();
            let request = attempt.request(global, args);
            let formatter = LogFormatter::new(args.timestamps, Some(attempt.title()));
            let reader = async move { log_stream::print(&client, request, formatter).await };
            let is_running = TaskState::named(&attempt.task.state) == Some(TaskState::Running);
            if attempt.is_last() && is_running {
                readers.spawn(reader);
            } else if reader.await? == Printed::Interrupted {
                return Ok(());
            }
        }

        is_first = false;
        while let Some(Ok(printed)) = readers.try_join_next() {
            if printed? == Printed::Interrupted {
                return Ok(());
            }
        }

        if follow::is_over(&progress) && seen_jobs.is_empty() {
            report_no_steps(&progress, args)?;
        }
    }

    while let Some(Ok(printed)) = readers.join_next().await {
        printed?;
    }
    Ok(())
}
