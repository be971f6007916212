//! Follows a job until it ends: shows its status, and its ranks' output above it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_client::api::watch_event::Type;
use muster_client::{
    Client, Error as ClientError, GangStage, JobPhase, JobPhases, LogStream, WatchStream, api,
};
use muster_kinds::{CommonStatus, ResourceStatus, timestamp};
use muster_model::finding::FindingKind;
use muster_model::{AllocationEnd, ObjectMeta};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::findings::{self, News};
use super::printed::PrintedLines;
use super::suspension;
use crate::connect::{RECONNECT_PAUSE, Reconnect};
use crate::exit::Failure;
use crate::interrupts::Interrupts;
use crate::json::decode;
use crate::output::{LogFormatter, StatusBar, elapsed, printable};
use crate::target::{Target, watch_of};

/// Without a terminal, minor changes of the status are printed at most this often.
const MINOR_INTERVAL: Duration = Duration::from_secs(5);
/// How long a minor change is delayed, so that ranks that start together appear in one update.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(300);

/// How long to wait for the last output of a job that has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the last warnings of a job that has ended.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(10);
/// How many replicas a warning names.
const MAX_NAMED_REPLICAS: usize = 5;

/// How a job ended.
#[derive(Debug, Clone)]
pub(crate) enum Ended {
    Succeeded(api::JobSummary),
    Failed(api::JobSummary),
    /// The job was deleted.
    Gone,
    /// The user pressed Ctrl-C.
    Interrupted,
    /// The job was suspended, because its Slurm allocation ends.
    Displaced(AllocationEnd),
}

/// Follows one job.
pub(crate) struct Follower {
    job: api::Ref,
    quiet: bool,
    status_bar: Arc<Mutex<StatusBar>>,
    formatter: LogFormatter,
    /// The prefix of status messages if several jobs are followed.
    prefix: String,
    printed: PrintedLines,
    summary: api::JobSummary,
    deletes_job: bool,
    /// Phase, generation and detail when the status was last printed.
    printed_status: (String, u32, String),
    /// The status as it was last printed.
    printed_line: String,
    /// When a minor change was last printed.
    last_minor_update: Option<Instant>,
    /// When the pending minor change is printed, if there is one.
    next_update: Option<Instant>,
    /// The warnings that were shown.
    warned: BTreeSet<String>,
    findings: News,
    interrupts: Interrupts,
    interrupted: bool,
    /// What has suspended the job, if that is the end of its Slurm allocation.
    allocation_end: Option<AllocationEnd>,
}

/// Why watching ended before the job did.
enum WatchError {
    /// The connection broke, and can be opened again.
    Connection(ClientError),
    Failure(Failure),
}

impl From<ClientError> for WatchError {
    fn from(error: ClientError) -> Self {
        if error.is_transient() { Self::Connection(error) } else { Self::Failure(error.into()) }
    }
}

impl Follower {
    pub(crate) fn new(
        job: api::Ref,
        quiet: bool,
        status_bar: Arc<Mutex<StatusBar>>,
        interrupts: Interrupts,
    ) -> Self {
        Self {
            prefix: String::new(),
            formatter: LogFormatter::new(false, None),
            job,
            quiet,
            status_bar,
            printed: PrintedLines::default(),
            summary: api::JobSummary::default(),
            deletes_job: false,
            printed_status: Default::default(),
            printed_line: String::new(),
            last_minor_update: None,
            next_update: None,
            warned: BTreeSet::new(),
            findings: News::default(),
            interrupts,
            interrupted: false,
            allocation_end: None,
        }
    }

    /// Adds the job's name to status and output, if several jobs are followed.
    pub(crate) fn with_prefix(self) -> Self {
        let name = self.job.name.clone();
        Self {
            prefix: format!("{name}: "),
            formatter: LogFormatter::new(false, Some(name)),
            ..self
        }
    }

    /// Sets whether the job is deleted once following ends, as with `--rm`.
    pub(crate) fn with_deletion(self, deletes_job: bool) -> Self {
        Self { deletes_job, ..self }
    }

    /// Returns how the job has ended, and the client that saw it. A daemon that was started again
    /// meanwhile may have another address than the one that accepted the job.
    pub(crate) async fn run(mut self, reconnect: &Reconnect) -> Result<(Ended, Client), Failure> {
        let mut client = reconnect.client().await?;
        loop {
            match self.watch(&client).await {
                Ok(ended) => return Ok((ended, client)),
                Err(WatchError::Failure(failure)) => return Err(failure),
                Err(WatchError::Connection(error)) => {
                    let text = format!("{}{error}; the ranks keep running, retrying", self.prefix);
                    self.status_bar.lock().await.print_message(&text);
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                    client = reconnect.reconnect().await?;
                }
            }
        }
    }

    async fn watch(&mut self, client: &Client) -> Result<Ended, WatchError> {
        let mut events = client.watch(self.watch_request()).await?;
        self.printed.rewind();
        let mut logs = self.open_logs(client).await?;

        // A user who may read jobs may not be allowed to read events.
        let mut warnings = client.watch(self.events_request()).await.ok();
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some(event) = event? else {
                        return Err(WatchError::Connection(watch_ended(client)));
                    };
                    if self.handle_event(event).await.map_err(WatchError::Failure)? {
                        return Ok(Ended::Gone);
                    }
                }
                chunk = next_chunk(&mut logs) => match chunk {
                    Ok(Some(chunk)) => self.print(chunk).await,
                    Ok(None) => logs = None,
                    Err(error) if error.is_transient() => return Err(error.into()),
                    // Continue to watch the job without logs.
                    Err(error) => {
                        let message = format!("{}{error}", self.prefix);
                        self.status_bar.lock().await.print_message(&message);
                        logs = None;
                    }
                },
                // The job's start time tells which warnings are current.
                event = next_event(&mut warnings), if !self.summary.phase.is_empty() => match event {
                    Ok(Some(event)) => self.warn(event).await.map_err(WatchError::Failure)?,
                    _ => warnings = None,
                },
                () = muster_service::sleep_until(self.next_update) => self.show().await,
                () = self.interrupts.next() => {
                    if self.interrupted {
                        return Ok(Ended::Interrupted);
                    }
                    self.interrupt(client).await?;
                }
            }

            if let Some(ended) = self.ended(logs.is_none()) {
                self.drain(&mut logs).await;
                if !self.interrupted {
                    let rest = self.warn_of_remaining(client);
                    // The outcome is known, whether or not the coordinator still answers.
                    if let Ok(printed) = tokio::time::timeout(WARNINGS_TIMEOUT, rest).await {
                        printed.map_err(WatchError::Failure)?;
                    }
                }
                if matches!(ended, Ended::Succeeded(_)) {
                    self.warn_of_failed_replicas(client).await;
                }
                return Ok(ended);
            }
        }
    }

    fn watch_request(&self) -> api::WatchRequest {
        watch_of(&self.job.kind, &self.job.namespace, &self.job.name)
    }

    fn events_request(&self) -> api::WatchRequest {
        api::WatchRequest {
            kind: "events".into(),
            namespace: self.job.namespace.clone(),
            name: String::new(),
            job_uid: self.job.uid.clone(),
        }
    }

    /// Prints the warnings that the end of the job has overtaken. They arrive on a stream of their
    /// own, which only marks the end of its first listing.
    async fn warn_of_remaining(&mut self, client: &Client) -> Result<(), Failure> {
        let Ok(mut events) = client.watch(self.events_request()).await else { return Ok(()) };
        while let Ok(Some(event)) = events.next().await
            && event.r#type() != Type::Synced
        {
            self.warn(event).await?;
        }
        Ok(())
    }

    /// Warns if replicas of a job that has succeeded have failed by themselves.
    async fn warn_of_failed_replicas(&mut self, client: &Client) {
        let failed: u32 = self.summary.roles.iter().map(|role| role.failed).sum();
        if failed == 0 {
            return;
        }

        // The warning is due even if the coordinator no longer answers, then without names.
        let api::Ref { kind, namespace, name, .. } = self.job.clone();
        let reply = client.explain(api::ExplainRequest { kind, namespace, name });
        let replicas = match tokio::time::timeout(WARNINGS_TIMEOUT, reply).await {
            Ok(Ok(reply)) => reply.replicas,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };

        let warning = format!("{}warning: {}", self.prefix, describe_failures(failed, &replicas));
        self.status_bar.lock().await.print_message(&warning);
    }

    /// Prints a warning event, unless the status already conveys it or it dates from before the
    /// job was resumed.
    async fn warn(&mut self, event: api::WatchEvent) -> Result<(), Failure> {
        let (Type::Added | Type::Modified, Some(object)) = (event.r#type(), event.object) else {
            return Ok(());
        };
        let event: Value = decode(&object.json)?;
        let text = |field: &str| event[field].as_str().unwrap_or_default();
        let is_in_status = ["Manifest", "Failed", "FailedScheduling", "Restarting"]
            .iter()
            .any(|r| text("reason").ends_with(r))
            || FindingKind::named(text("reason")).is_some();
        let is_ours = event["involvedObject"]["uid"] == *self.job.uid;
        let is_outdated = timestamp(text("lastTimestamp"))
            .is_some_and(|last| last.0 / 1000 < self.summary.started_ms / 1000);
        if is_ours
            && !is_outdated
            && text("type") == "Warning"
            && !is_in_status
            && self.warned.insert(text("message").to_owned())
        {
            let message = text("message");
            if message != self.summary.detail {
                self.status_bar
                    .lock()
                    .await
                    .print_message(&format!("{}warning: {message}", self.prefix));
            }
        }
        Ok(())
    }

    async fn open_logs(&self, client: &Client) -> Result<Option<LogStream>, WatchError> {
        if self.quiet {
            return Ok(None);
        }
        let request = api::LogsRequest {
            kind: self.job.kind.clone(),
            namespace: self.job.namespace.clone(),
            name: self.job.name.clone(),
            follow: true,
            ..api::LogsRequest::default()
        };
        match client.logs(request).await {
            Err(error) if error.is_not_found() => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    /// Handles an event. Returns whether the job was deleted.
    async fn handle_event(&mut self, event: api::WatchEvent) -> Result<bool, Failure> {
        let kind = event.r#type();
        let is_ours = event
            .object
            .as_ref()
            .and_then(|object| object.r#ref.as_ref())
            .is_some_and(|reference| reference.uid == self.job.uid);
        match kind {
            Type::Deleted => return Ok(is_ours),
            // The job was deleted before the watch started.
            Type::Synced => return Ok(self.summary.phase.is_empty()),
            _ if !is_ours => return Ok(false),
            _ => {}
        }
        if let Some(api::Object { summary: Some(summary), json, .. }) = event.object {
            for message in self.findings.messages(&summary) {
                self.status_bar.lock().await.print_message(&format!("{}{message}", self.prefix));
            }
            if summary.restarts > self.summary.restarts
                && let Some(reason) = restart_reason(&json)?
            {
                self.status_bar.lock().await.print_message(&format!("{}{reason}", self.prefix));
            }
            self.allocation_end =
                if summary.is_suspended() { allocation_end(&json)? } else { None };
            self.summary = summary;
            self.show().await;
        }
        Ok(false)
    }

    /// Updates the status line. Major changes are printed at once; minor ones are debounced.
    async fn show(&mut self) {
        let summary = &self.summary;
        let is_waiting = summary.gang_stage() == Some(GangStage::Waiting);
        let detail = if is_waiting { summary.detail.clone() } else { String::new() };
        let status = (summary.phase.clone(), summary.generation, detail);
        let line = format!("{}{}", self.prefix, status_line(summary));
        let now = Instant::now();
        // The first reason to wait is often outdated: `muster run` creates claims and Secrets after
        // the job.
        let is_provisional = is_waiting && self.printed_line.is_empty();
        // A repeated run says how it starts only if that takes a while.
        let is_routine = crate::output::routine::is_repeated()
            && self.printed_line.is_empty()
            && summary.restarts == 0;
        if is_routine && summary.phase() == Some(JobPhase::Running) {
            self.next_update = None;
            return self.status_bar.lock().await.show(&line, false);
        }
        let is_provisional =
            is_provisional || is_routine && summary.phase() == Some(JobPhase::Starting);
        let is_major = status != self.printed_status && !is_provisional;
        let is_minor = !is_major && line != self.printed_line;
        let is_due = is_major || self.next_update.is_some_and(|next_update| now >= next_update);
        self.status_bar.lock().await.show(&line, is_major || is_minor && is_due);
        if is_minor && !is_due {
            let settled = now + DEBOUNCE_DELAY;
            let next_update =
                self.last_minor_update.map_or(settled, |at| settled.max(at + MINOR_INTERVAL));
            self.next_update.get_or_insert(next_update);
            return;
        }
        if is_minor {
            self.last_minor_update = Some(now);
        }
        self.next_update = None;
        (self.printed_status, self.printed_line) = (status, line);
    }

    async fn print(&mut self, mut chunk: api::LogChunk) {
        self.printed.skip_printed(&mut chunk);
        // A log that ends may leave an unterminated line.
        let bytes = self.formatter.format_chunk(&chunk);
        if !bytes.is_empty() {
            self.status_bar.lock().await.print(&bytes);
        }
    }

    /// Handles the first Ctrl-C by suspending the job.
    async fn interrupt(&mut self, client: &Client) -> Result<(), WatchError> {
        self.interrupted = true;
        let target = Target { kind: self.job.kind.clone(), name: self.job.name.clone() };
        let name = &self.job.name;
        let hint = if self.deletes_job {
            "it is then deleted".to_owned()
        } else {
            format!("`muster resume {name}` resumes it, `muster delete {name}` deletes it")
        };
        self.status_bar.lock().await.print_message(&format!(
            "\nsuspending {name}; {hint}. Press Ctrl-C again to exit without waiting."
        ));
        suspension::interrupt(client, &self.job.namespace, &target)
            .await
            .map_err(WatchError::Failure)
    }

    /// Returns the job's outcome once its gang is released and, unless it was interrupted, its logs
    /// have ended.
    fn ended(&self, logs_ended: bool) -> Option<Ended> {
        let released = self.summary.gang_stage() == Some(GangStage::Released);
        match self.summary.phase() {
            Some(JobPhase::Suspended) if self.interrupted && released => Some(Ended::Interrupted),
            Some(JobPhase::Suspended) if released => self.allocation_end.map(Ended::Displaced),
            Some(JobPhase::Succeeded) if released && logs_ended => {
                Some(Ended::Succeeded(self.summary.clone()))
            }
            Some(JobPhase::Failed) if released && logs_ended => {
                Some(Ended::Failed(self.summary.clone()))
            }
            _ => None,
        }
    }

    /// Prints the remaining output. The logs of a job that has ended are closed; those of a
    /// suspended job stay open for its next generation.
    async fn drain(&mut self, logs: &mut Option<LogStream>) {
        let rest = async {
            while let Ok(Some(chunk)) = next_chunk_if_open(logs).await {
                self.print(chunk).await;
            }
        };
        // The timeout is expected for a suspended job, whose logs stay open.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
    }
}

/// Describes a job that has succeeded although `failed` replicas have failed by themselves.
fn describe_failures(failed: u32, replicas: &[api::ReplicaSummary]) -> String {
    let noun = if failed == 1 { "replica" } else { "replicas" };
    let summary =
        format!("the job succeeded, but {failed} {noun} failed, so its output may be incomplete.");

    let mut names: Vec<String> = replicas
        .iter()
        .filter(|replica| replica.phase == "Failed")
        .map(|replica| format!("{} ({})", replica.name, replica.detail))
        .collect();
    if names.is_empty() {
        return summary;
    }
    if names.len() > MAX_NAMED_REPLICAS {
        let more = names.len() - MAX_NAMED_REPLICAS;
        names.truncate(MAX_NAMED_REPLICAS);
        names.push(format!("and {more} more"));
    }
    format!("{summary} Failed: {}", names.join(", "))
}

/// Returns the reason for a job's last restart: the first line of the condition's message. The
/// other lines are program output.
fn restart_reason(job: &[u8]) -> Result<Option<String>, Failure> {
    let conditions = CommonStatus::of(&decode(job)?)?.conditions;
    let restarting = conditions.iter().find(|condition| condition.kind == "Restarting");
    Ok(restarting.and_then(|restarting| restarting.message.lines().next()).map(str::to_owned))
}

fn allocation_end(job: &[u8]) -> Result<Option<AllocationEnd>, Failure> {
    let job: Value = decode(job)?;
    Ok(job.generation().and_then(|generation| AllocationEnd::of(&job, generation)))
}

/// Returns the next chunk; waits forever if there is no log stream.
async fn next_chunk(logs: &mut Option<LogStream>) -> Result<Option<api::LogChunk>, ClientError> {
    match logs {
        Some(logs) => logs.next().await,
        None => std::future::pending().await,
    }
}

/// Returns the next event; waits forever if there is no event stream.
async fn next_event(
    events: &mut Option<WatchStream>,
) -> Result<Option<api::WatchEvent>, ClientError> {
    match events {
        Some(events) => events.next().await,
        None => std::future::pending().await,
    }
}

/// Returns the next chunk, or `None` if there is no log stream.
async fn next_chunk_if_open(
    logs: &mut Option<LogStream>,
) -> Result<Option<api::LogChunk>, ClientError> {
    match logs {
        Some(logs) => logs.next().await,
        None => Ok(None),
    }
}

fn watch_ended(client: &Client) -> ClientError {
    ClientError::Unreachable { address: client.address(), reason: "it ended the watch".into() }
}

/// Formats a job's state as one line: `Starting: Master 1/1 ready, Worker 2/3 ready (fetching
/// torch)`.
pub(crate) fn status_line(summary: &api::JobSummary) -> String {
    let counts = |count: fn(&api::RoleSummary) -> u32, suffix: &str| {
        let roles = summary.roles.iter();
        let roles: Vec<String> = roles
            .map(|role| format!("{} {}/{}{suffix}", role.name, count(role), role.replicas))
            .collect();
        roles.join(", ")
    };

    let mut line = match summary.gang_stage() {
        Some(GangStage::Preparing) => {
            format!("{}: {}", summary.phase, counts(|role| role.ready, " ready"))
        }
        Some(GangStage::Running) => {
            format!("{}: {}", summary.phase, counts(|role| role.running, " running"))
        }
        Some(GangStage::Stopping) => format!("{}: stopping ranks", summary.phase),
        Some(GangStage::Draining) => {
            format!("{}: {}", summary.phase, counts(|role| role.running, " still running"))
        }
        _ => summary.phase.clone(),
    };

    if let (Some(GangStage::Running), [role]) = (summary.gang_stage(), &summary.roles[..]) {
        let ended = [(role.succeeded, "succeeded"), (role.failed, "failed")];
        for (count, outcome) in ended.into_iter().filter(|(count, _)| *count > 0) {
            line.push_str(&format!(", {count} {outcome}"));
        }
    }

    if summary.generation > 1 {
        line.push_str(&format!(" [generation {}]", summary.generation));
    }

    if !summary.detail.is_empty() && !summary.is_finished() {
        line.push_str(&format!(" - {}", summary.detail));
    }
    if !summary.outlook.is_empty() && !summary.is_finished() {
        line.push_str(&format!("; {}", summary.outlook));
    }

    line
}

impl Ended {
    /// Describes the outcome for the user.
    pub(crate) fn describe(&self, job: &api::Ref) -> String {
        let name = format!("{} {}", job.kind, job.name);
        match self {
            Self::Succeeded(summary) => {
                let mut outcome =
                    format!("{name} succeeded{}", format_duration_and_restarts(summary));
                if let Some(clause) = findings::clause(summary) {
                    outcome = format!("{outcome}, but {clause}");
                }
                match summary.outlook.as_str() {
                    "" => outcome,
                    message => format!("{outcome}; {}", printable(message)),
                }
            }
            Self::Failed(summary) => {
                let warning = findings::clause(summary).map(|text| format!("\nwarning: {text}"));
                format!(
                    "{name} failed{}: {}{}",
                    format_duration_and_restarts(summary),
                    summary.detail,
                    warning.unwrap_or_default()
                )
            }
            Self::Gone => format!("{name} was deleted"),
            Self::Displaced(_) => format!("{name} has not finished, and is suspended"),
            Self::Interrupted => format!("stopped following {name}"),
        }
    }

    /// Describes the outcome as JSON.
    pub(crate) fn to_json(&self, job: &api::Ref) -> Value {
        let (phase, summary) = match self {
            Self::Succeeded(summary) => (JobPhase::Succeeded.as_str(), Some(summary)),
            Self::Failed(summary) => (JobPhase::Failed.as_str(), Some(summary)),
            Self::Gone => ("Deleted", None),
            Self::Displaced(_) => (JobPhase::Suspended.as_str(), None),
            Self::Interrupted => ("Interrupted", None),
        };
        json!({
            "kind": job.kind,
            "namespace": job.namespace,
            "name": job.name,
            "uid": job.uid,
            "phase": phase,
            "restarts": summary.map(|summary| summary.restarts),
            "generation": summary.map(|summary| summary.generation),
            "durationMs": summary.map(|s| s.completed_ms.saturating_sub(s.started_ms)),
            "detail": summary.map(|summary| summary.detail.clone()),
            "findings": summary.map(findings::all),
        })
    }
}

fn format_duration_and_restarts(summary: &api::JobSummary) -> String {
    let restarts = match summary.restarts {
        0 => String::new(),
        1 => ", 1 restart".into(),
        more => format!(", {more} restarts"),
    };
    if summary.started_ms == 0 {
        return restarts;
    }
    let span = Duration::from_millis(summary.completed_ms.saturating_sub(summary.started_ms));
    if span < Duration::from_secs(60) {
        format!(" in {:.1}s{restarts}", span.as_secs_f64())
    } else {
        format!(" in {}{restarts}", elapsed(span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_line_depends_on_the_phase() {
        let role = |name: &str, replicas, ready, running| api::RoleSummary {
            name: name.into(),
            replicas,
            ready,
            running,
            ..Default::default()
        };
        let mut summary = api::JobSummary {
            phase: "Starting".into(),
            gang_phase: "Preparing".into(),
            generation: 1,
            roles: vec![role("Master", 1, 1, 0), role("Worker", 3, 2, 0)],
            detail: "fetching torch".into(),
            ..Default::default()
        };
        assert_eq!(
            status_line(&summary),
            "Starting: Master 1/1 ready, Worker 2/3 ready - fetching torch"
        );
        summary.phase = "Restarting".into();
        summary.gang_phase = "Stopping".into();
        summary.generation = 2;
        summary.detail = String::new();
        assert_eq!(status_line(&summary), "Restarting: stopping ranks [generation 2]");
    }

    #[test]
    fn the_warning_about_a_success_names_some_of_the_failed_replicas() {
        let replica = |index: u32| api::ReplicaSummary {
            name: format!("worker-{index}"),
            phase: if index == 0 { "Succeeded" } else { "Failed" }.into(),
            detail: format!("exit code {index}"),
            ..api::ReplicaSummary::default()
        };
        let replicas: Vec<_> = (0..8).map(replica).collect();

        let one = "the job succeeded, but 1 replica failed, so its output may be incomplete.";
        assert_eq!(describe_failures(1, &[]), one);
        let named = format!("{one} Failed: worker-1 (exit code 1)");
        assert_eq!(describe_failures(1, &replicas[..2]), named);
        let many = describe_failures(7, &replicas);
        assert!(many.ends_with("worker-5 (exit code 5), and 2 more"), "{many}");
    }

    #[test]
    fn a_closing_message_is_only_in_the_last_line() {
        let summary = api::JobSummary {
            phase: "Succeeded".into(),
            outlook: "never connected".into(),
            ..Default::default()
        };
        assert!(!status_line(&summary).contains("never"));

        let job = api::Ref::default();
        let ended = Ended::Succeeded(summary);
        assert!(ended.describe(&job).ends_with("succeeded; never connected"));
        assert!(!ended.to_json(&job).to_string().contains("never"));
    }

    #[test]
    fn the_line_of_a_waiting_job_ends_with_its_outlook() {
        let summary = api::JobSummary {
            phase: "Queued".into(),
            gang_phase: "Waiting".into(),
            detail: "needs 8 GPUs".into(),
            outlook: "first in line".into(),
            ..Default::default()
        };
        assert!(status_line(&summary).ends_with(" - needs 8 GPUs; first in line"));
    }
}
