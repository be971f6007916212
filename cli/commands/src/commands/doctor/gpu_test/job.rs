//! Runs one job of the test: submits it, follows it, has a rank killed, reads it and deletes it.

use std::time::{Duration, Instant};

use muster_client::api::exec_end::How;
use muster_client::api::{exec_input, exec_output};
use muster_client::{Client, GangStage, JobPhase, JobPhases, api};
use muster_launch::manifest::TrainingSpec;
use muster_model::ObjectMeta;
use muster_model::annotations::WARM;
use muster_model::finding::Finding;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::records::{Output, Record};
use super::training::COMPARISON;
use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::objects;
use crate::cluster::submit::{ApplyOptions, refused, show_warnings, submit};
use crate::commands::doctor::args::GpuTestOptions;
use crate::exit::{EXIT_INTERRUPTED, Failure};
use crate::files::Manifest;
use crate::interrupts::Interrupts;
use crate::jobs::findings;
use crate::jobs::follow::status_line;
use crate::jobs::next_restart::NextRestart;
use crate::output::{StatusBar, elapsed, print_message};
use crate::target::{Target, get_request};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Without a terminal, the details of a stage are printed at most this often.
const DETAIL_INTERVAL: Duration = Duration::from_secs(5);
/// How long reading a job's results may take, and how long deleting it.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a job is kept if the command is killed before it has deleted it.
const TTL_SECONDS: u64 = 3600;
/// The script kills its last rank when this file appears.
const KILL_FILE: &str = "kill-request";
/// How long a deadlock may go without a finding. A deadlock takes 20 seconds, and a stall 60.
const FINDING_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Starts cold and is not restarted.
    Reference,
    /// Saves a checkpoint, and has a rank killed.
    Disturbed,
    /// Compares the GPUs with their simulation, and ends in a deadlock.
    Comparing,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) enum Ending {
    Succeeded,
    Failed(String),
    /// The job has hung, as its script intends.
    Stuck,
    /// The user pressed Ctrl-C.
    Interrupted,
}

/// What a job of the test has done.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Run {
    pub(super) ending: Ending,
    /// Why the job had no standbys when its rank was killed.
    pub(super) cold_reason: Option<String>,
    pub(super) events: Vec<String>,
    pub(super) findings: Vec<Finding>,
    #[serde(flatten)]
    pub(super) output: Output,
}

impl Run {
    pub(super) fn new(ending: Ending) -> Self {
        Self {
            ending,
            cold_reason: None,
            events: Vec::new(),
            findings: Vec::new(),
            output: Output::default(),
        }
    }

    pub(super) fn failed(reason: String) -> Self {
        Self::new(Ending::Failed(reason))
    }
}

pub(super) struct Runner<'a> {
    pub(super) client: &'a Client,
    pub(super) namespace: &'a str,
    pub(super) options: &'a GpuTestOptions,
    pub(super) training: TrainingSpec,
    pub(super) interrupts: Interrupts,
}

impl Runner<'_> {
    /// Fails only if the job is not created, or at the second interrupt.
    pub(super) async fn run(&self, role: Role) -> Result<Run, Failure> {
        // The first interrupt does not cancel the request, which could leave the job behind.
        let reference = tokio::select! {
            reference = self.submit(role) => reference?,
            () = self.interrupts.reached(2) => {
                let message = "interrupted while submitting; `muster get` shows what was accepted";
                return Err(Failure::usage(message).with_exit(EXIT_INTERRUPTED));
            }
        };
        let mut job = Job::new(self.client, reference);

        let following = timeout(self.options.timeout, job.follow(role, self.options));
        let followed = tokio::select! {
            biased;
            () = self.interrupts.reached(1) => Ok(Ok(Ending::Interrupted)),
            followed = following => followed,
        };
        let ending = match followed {
            Ok(Ok(ending)) => ending,
            Ok(Err(failure)) => Ending::Failed(failure.to_string()),
            Err(_) => {
                let limit = elapsed(self.options.timeout);
                Ending::Failed(format!("no result within --timeout {limit} ({})", job.status))
            }
        };

        let mut run = Run { cold_reason: job.cold_reason.take(), ..Run::new(ending) };
        job.show("cleaning up", "");
        if let Err(reason) = self.finish(job.read(&mut run)).await {
            job.bar.print_message(&format!("warning: the job's output is incomplete: {reason}"));
        }
        let deleted = self.finish(job.delete()).await;

        let api::Ref { namespace, name, .. } = job.reference.clone();
        drop(job);
        if let Err(reason) = deleted {
            print_message(format!(
                "warning: {name} may still exist ({reason}); run `muster delete -n {namespace} \
                 {name}`"
            ));
        }
        Ok(run)
    }

    /// Waits for work that the first interrupt must not cancel.
    async fn finish(&self, work: impl Future<Output = Result<(), Failure>>) -> Result<(), String> {
        tokio::select! {
            result = timeout(CLEANUP_TIMEOUT, work) => match result {
                Ok(result) => result.map_err(|failure| failure.to_string()),
                Err(_) => Err("the cluster has not answered in time".to_owned()),
            },
            () = self.interrupts.reached(2) => Err("interrupted".to_owned()),
        }
    }

    async fn submit(&self, role: Role) -> Result<api::Ref, Failure> {
        let mut training = self.training.clone();
        match role {
            Role::Reference => training.name.push_str("-reference"),
            Role::Disturbed => training.command.push(KILL_FILE.to_owned()),
            Role::Comparing => {
                training.name.push_str("-comparison");
                training.command = COMPARISON.command(&[]);
            }
        }

        let mut job = training.manifest();
        job["spec"]["runPolicy"]["ttlSecondsAfterFinished"] = TTL_SECONDS.into();
        if role != Role::Disturbed {
            let worker = &mut job["spec"]["pytorchReplicaSpecs"]["Worker"];
            worker["restartPolicy"] = "Never".into();
            worker["template"].set_annotation(WARM, "false");
        }

        let manifest =
            Manifest::of(format!("the job {}", training.name), &job, training.directory.into());
        let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
        let reply = submit(self.client, &manifest, self.namespace, options).await?;
        reply.applied.iter().for_each(show_warnings);
        let created = reply.applied.into_iter().find_map(|applied| applied.r#ref);
        created.ok_or_else(|| refused(&manifest, &reply.refused))
    }
}

fn has_hang_finding(summary: &api::JobSummary) -> bool {
    findings::all(summary).iter().any(|shown| shown.finding.kind.is_hang())
}

/// A job that has been submitted.
struct Job<'a> {
    client: &'a Client,
    reference: api::Ref,
    cold_reason: Option<String>,
    bar: StatusBar,
    stage: &'static str,
    status: String,
    printed_status: String,
    printed_at: Instant,
}

impl<'a> Job<'a> {
    fn new(client: &'a Client, reference: api::Ref) -> Self {
        Self {
            client,
            reference,
            cold_reason: None,
            bar: StatusBar::new(),
            stage: "",
            status: String::new(),
            printed_status: String::new(),
            printed_at: Instant::now(),
        }
    }

    async fn follow(&mut self, role: Role, options: &GpuTestOptions) -> Result<Ending, Failure> {
        let mut stage = match role {
            Role::Reference => "training without a fault",
            Role::Disturbed => "training up to a checkpoint",
            Role::Comparing => "comparing the GPUs with their simulation",
        };

        let mut needs_kill = role == Role::Disturbed;
        let mut deadlocked_at: Option<Instant> = None;
        loop {
            let summary = self.get().await?.summary.unwrap_or_default();
            match (summary.phase(), summary.gang_stage()) {
                (Some(JobPhase::Succeeded), Some(GangStage::Released)) => {
                    return Ok(Ending::Succeeded);
                }
                (Some(JobPhase::Failed), Some(GangStage::Released)) => {
                    return Ok(Ending::Failed(summary.detail));
                }
                _ if role == Role::Comparing && has_hang_finding(&summary) => {
                    return Ok(Ending::Stuck);
                }
                _ if deadlocked_at.is_some_and(|at| at.elapsed() >= FINDING_TIMEOUT) => {
                    return Ok(Ending::Stuck);
                }
                (_, Some(GangStage::Running))
                    if role == Role::Comparing
                        && deadlocked_at.is_none()
                        && self.is_waiting().await =>
                {
                    deadlocked_at = Some(Instant::now());
                    stage = "waiting for the finding about a deadlock";
                }
                (_, Some(GangStage::Running)) if needs_kill && self.is_waiting().await => {
                    self.wait_for_standbys(options.standby_timeout).await?;
                    self.request_kill().await?;
                    needs_kill = false;
                    stage = "killing a rank and resuming";
                }
                _ => self.show(stage, &status_line(&summary)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the script waits for the kill or a finding. Unreadable logs are tried again.
    async fn is_waiting(&self) -> bool {
        let mut output = Output::default();
        let _ = self.read_logs(0, &mut output).await;
        output.records.iter().any(|record| matches!(record, Record::Waiting { .. }))
    }

    async fn wait_for_standbys(&mut self, limit: Duration) -> Result<(), Failure> {
        let started = Instant::now();
        loop {
            let next = NextRestart::of(self.client, &self.get().await?).await?;
            self.cold_reason = next.and_then(|next| next.cold_reason());
            let Some(reason) = self.cold_reason.clone() else { return Ok(()) };
            if started.elapsed() >= limit {
                return Ok(());
            }
            self.show("waiting for standbys", &reason);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn request_kill(&self) -> Result<(), Failure> {
        let api::Ref { kind, namespace, name, .. } = self.reference.clone();
        let code = format!("open('{KILL_FILE}', 'w')");
        let open = api::ExecOpen {
            id: uuid::Uuid::new_v4().to_string(),
            target: Some(api::ExecTarget { kind, namespace, name, ..api::ExecTarget::default() }),
            command: ["python3", "-I", "-c", &code].map(String::from).to_vec(),
            ..api::ExecOpen::default()
        };
        let (inputs, stream) = mpsc::channel(1);
        // This cannot fail, because the channel is empty.
        let _ = inputs.try_send(api::ExecInput { body: Some(exec_input::Body::Open(open)) });

        let mut outputs = self.client.exec(stream).await?;
        // The restart may end the program, or its connection, before it reports success.
        while let Ok(Some(output)) = outputs.next().await {
            let Some(exec_output::Body::End(end)) = output.body else { continue };
            let reason = match end.how {
                Some(How::NotStarted(reason)) => reason,
                Some(How::Code(code @ 1..)) => format!("exit code {code}"),
                _ => break,
            };
            return Err(std::io::Error::other(format!("the kill was not sent: {reason}")).into());
        }
        Ok(())
    }

    /// Adds the job's output, findings and events to `run`.
    async fn read(&self, run: &mut Run) -> Result<(), Failure> {
        let summary = self.get().await?.summary.unwrap_or_default();
        run.findings = findings::all(&summary).into_iter().map(|shown| shown.finding).collect();
        if summary.started_ms > 0 {
            for generation in 1..=summary.generation {
                self.read_logs(generation, &mut run.output).await?;
            }
        }

        let events = objects::list(self.client, "events", &self.reference.namespace).await?;
        for event in objects::parse_all(&events)? {
            if event["involvedObject"]["uid"] == *self.reference.uid {
                let text = |field: &str| event[field].as_str().unwrap_or_default();
                run.events.push(format!("{}: {}", text("reason"), text("message")));
            }
        }
        Ok(())
    }

    /// Generation 0 is the current one.
    async fn read_logs(&self, generation: u32, output: &mut Output) -> Result<(), Failure> {
        let api::Ref { kind, namespace, name, .. } = self.reference.clone();
        let request = api::LogsRequest { kind, namespace, name, generation, ..Default::default() };
        let mut chunks = self.client.logs(request).await?;
        while let Some(chunk) = chunks.next().await? {
            for line in &chunk.lines {
                let replica = format!("{} {}", chunk.replica, line.source);
                let source = format!("generation {}, {}", chunk.generation, replica.trim_end());
                output.add_line(&source, &String::from_utf8_lossy(&line.text));
            }
        }
        Ok(())
    }

    async fn delete(&self) -> Result<(), Failure> {
        let api::Ref { kind, namespace, name, .. } = self.reference.clone();
        let target = Target { kind, name };
        match deletion::delete(self.client, &namespace, &target, DeleteOptions::IMMEDIATE).await {
            Err(error) if error.is_not_found() => Ok(()),
            deleted => deletion::wait_until_gone(self.client, &deleted?).await,
        }
    }

    async fn get(&self) -> Result<api::Object, Failure> {
        let api::Ref { kind, namespace, name, .. } = &self.reference;
        Ok(self.client.get(get_request(kind, namespace, name)).await?)
    }

    fn show(&mut self, stage: &'static str, detail: &str) {
        let status =
            if detail.is_empty() { stage.to_owned() } else { format!("{stage}: {detail}") };
        let is_due = status != self.printed_status && self.printed_at.elapsed() >= DETAIL_INTERVAL;
        let is_printed = stage != self.stage || is_due;
        self.bar.show(&format!("{}: {status}", self.reference.name), is_printed);
        if is_printed {
            self.stage = stage;
            self.printed_status.clone_from(&status);
            self.printed_at = Instant::now();
        }
        self.status = status;
    }
}
