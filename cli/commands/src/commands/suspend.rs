//! `muster suspend`, `muster resume` and `muster stop`

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_client::{Client, GangStage, JobPhase, JobPhases, api};
use muster_kinds::{notebooks, serving};
use muster_model::{ErrorCode, ObjectMeta};
use serde_json::Value;

use super::pipeline::args::PipelineRun;
use super::{experiment, pipeline};
use crate::args::{Format, Global, NamedObject};
use crate::cluster::edit::edit_in_any_phase;
use crate::cluster::objects::{annotate, parse, report};
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::suspension::set;
use crate::jobs::{reopen, training};
use crate::output::print_message;
use crate::resolve::{Family, Intent, resolve};
use crate::target::{Target, get_request, reference_to};

/// What can be suspended or stopped.
const FAMILIES: &[Family] = &[
    Family::Job,
    Family::Service,
    Family::Notebook,
    Family::Experiment,
    Family::Run,
    Family::Schedule,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Suspend,
    Resume,
    /// Ends an experiment or a pipeline run, and suspends anything else.
    Stop,
}

impl Verb {
    /// Returns the name of the command, and of the action of a resource.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Suspend => "suspend",
            Self::Resume => "resume",
            Self::Stop => "stop",
        }
    }

    /// Returns what to print after the object's name.
    pub(super) fn outcome(self, has_changed: bool) -> &'static str {
        match (self, has_changed) {
            (Self::Suspend, true) => "suspended",
            (Self::Resume, true) => "resumed",
            (Self::Stop, true) => "stopped",
            (Self::Suspend, false) => "is already suspended",
            (Self::Resume, false) => "is not suspended",
            (Self::Stop, false) => "is already stopped",
        }
    }
}

pub(super) async fn run(
    global: &Global,
    args: &NamedObject,
    verb: Verb,
) -> Result<ExitCode, Failure> {
    let target = args.target()?;
    let client = connect(global)?;
    let target = resolve(&client, global, target, Intent::Use, FAMILIES).await?;
    let format = args.output.output;
    if Family::Experiment.includes(&target) {
        return experiment::control::change(&client, global, &target.name, verb, format).await;
    }

    if Family::Run.includes(&target) {
        let run = target.name;
        if verb == Verb::Stop {
            return pipeline::stop(global, &PipelineRun { run, output: args.output }).await;
        }
        let message = format!(
            "a pipeline run cannot be suspended or resumed; `muster pipeline stop {run}` ends it, \
             and `muster pipeline retry {run}` continues after the steps that have succeeded"
        );
        return Err(Failure::refused(ErrorCode::IMMUTABLE_FIELD, message));
    }

    if Family::Notebook.includes(&target) || Family::Service.includes(&target) {
        return change_server(&client, global, &target, verb, format).await;
    }
    let verb = if verb == Verb::Stop { Verb::Suspend } else { verb };
    change_job(&client, global, &target, verb, format).await
}

/// Stops or starts a notebook or a service, which Kubeflow and KServe control by an annotation.
async fn change_server(
    client: &Client,
    global: &Global,
    target: &Target,
    verb: Verb,
    format: Format,
) -> Result<ExitCode, Failure> {
    let request = get_request(&target.kind, &global.namespace, &target.name);
    let object = parse(&client.get(request.clone()).await?)?;
    let is_notebook = Family::Notebook.includes(target);
    let key = if is_notebook { notebooks::STOPPED_ANNOTATION } else { serving::STOP_ANNOTATION };
    let is_stopped = if is_notebook {
        notebooks::is_stopped(&object)
    } else {
        object.annotation(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };

    let stops = verb != Verb::Resume;
    if stops != is_stopped {
        let now = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
        let value = if is_notebook { now.as_str() } else { "true" };
        annotate(client, &request, key, stops.then_some(value)).await?;
    }

    let summary = format!("{} {}", target.name, verb.outcome(stops != is_stopped));
    report(client, request, &summary, format).await?;
    Ok(ExitCode::SUCCESS)
}

/// Suspends or resumes a job or a schedule.
async fn change_job(
    client: &Client,
    global: &Global,
    target: &Target,
    verb: Verb,
    format: Format,
) -> Result<ExitCode, Failure> {
    let suspend = verb == Verb::Suspend;
    let job = reference_to(&target.kind, &global.namespace, &target.name);

    let resumes_failed =
        !suspend && reopen::summary(client, &job).await?.phase() == Some(JobPhase::Failed);
    let changed = if resumes_failed {
        resume_failed(client, &job, target).await?
    } else {
        set(client, &global.namespace, target, suspend).await?
    };

    let request = get_request(&target.kind, &global.namespace, &target.name);
    report(client, request, &format!("{} {}", target.name, verb.outcome(changed)), format).await?;

    if suspend
        && reopen::summary(client, &job)
            .await
            .is_ok_and(|summary| summary.gang_stage() == Some(GangStage::Stopping))
    {
        print_message("its ranks are still stopping, and may save a checkpoint first");
    }

    Ok(ExitCode::SUCCESS)
}

/// Lets a failed job run again, unchanged. Returns `false` if someone else has already done so.
async fn resume_failed(client: &Client, job: &api::Ref, target: &Target) -> Result<bool, Failure> {
    reopen::wait_until_stopped(client, job).await?;
    let before = reopen::summary(client, job).await?;
    let latest = training::latest_checkpoint(client, job).await?;
    let keeps_results = AtomicBool::new(false);
    let change = |manifest: &mut Value, phase: Option<JobPhase>| {
        let spec = &manifest["spec"];
        let is_array = spec["completions"].as_u64() > spec["parallelism"].as_u64()
            || spec["scheduling"]["schedulingPolicy"]["basic"].is_object();
        keeps_results.store(is_array, Ordering::Relaxed);
        reopen::request(manifest);
        Ok(phase == Some(JobPhase::Failed))
    };
    if !edit_in_any_phase(client, &job.namespace, target, change).await? {
        return Ok(false);
    }
    reopen::confirm(client, job, &before).await?;
    print_message(match latest {
        Some(checkpoint) => format!("{} continues from step {}", job.name, checkpoint.step),
        None if keeps_results.load(Ordering::Relaxed) => {
            format!("{} runs those indexes again that have not succeeded", job.name)
        }
        None => format!(
            "{} has no checkpoint that Muster knows, so its program starts again, with the files \
             that it has written; `muster run --resume` also takes changes to its code",
            job.name
        ),
    });
    Ok(true)
}
