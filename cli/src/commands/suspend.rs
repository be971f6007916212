//! `muster suspend` and `muster resume`

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_client::{Client, GangStage, JobPhase, JobPhases, api};
use serde_json::Value;

use crate::args::{Global, NamedObject};
use crate::cluster::edit::edit_in_any_phase;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::suspension::set;
use crate::jobs::{reopen, training};
use crate::output::{line, print_message};
use crate::target::Target;

pub(super) async fn run(
    global: &Global,
    args: &NamedObject,
    suspend: bool,
) -> Result<ExitCode, Failure> {
    let target = args.target()?;
    let client = connect(global)?;
    let job = api::Ref {
        kind: target.kind.clone(),
        namespace: global.namespace.clone(),
        name: target.name.clone(),
        ..api::Ref::default()
    };

    let resumes_failed =
        !suspend && reopen::summary(&client, &job).await?.phase() == Some(JobPhase::Failed);
    let changed = if resumes_failed {
        resume_failed(&client, &job, &target).await?
    } else {
        set(&client, &global.namespace, &target, suspend).await?
    };

    let outcome = match (suspend, changed) {
        (true, true) => "suspended",
        (false, true) => "resumed",
        (true, false) => "is already suspended",
        (false, false) => "is not suspended",
    };
    line(format!("{} {outcome}", target.name));

    if suspend
        && reopen::summary(&client, &job)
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
        None => {
            format!("{} has no checkpoint that Muster knows, so its program starts anew", job.name)
        }
    });
    Ok(true)
}
