//! Fetches and reopens a job that a new run may continue.

use muster_client::{Client, JobPhases, api};
use muster_model::ErrorCode;
use muster_runs::configuration::Configuration;
use muster_runs::earlier::EarlierRun;
use serde_json::Value;

use super::configuration::warn_of_differences;
use super::existing::fetch_existing;
use super::node_files;
use crate::args::Global;
use crate::exit::Failure;
use crate::jobs::outputs::{self, Known};
use crate::jobs::training::{self, Checkpoint};
use crate::jobs::{reopen, suspension};
use crate::json::decode;
use crate::output::print_message;
use crate::target::Target;

/// The kind of the job of `muster run -- PROGRAM`.
pub(super) const PROGRAM_KIND: &str = "PyTorchJob";

pub(super) async fn fetch(client: &Client, job: api::Ref) -> Result<Option<EarlierRun>, Failure> {
    let Some(object) = fetch_existing(client, &job).await? else { return Ok(None) };
    let manifest = decode(&object.json)?;
    // `train@3` may stand for the job `train`.
    let job = api::Ref { name: object.r#ref.unwrap_or_default().name, ..job };
    complete(client, job, manifest, object.summary).await.map(Some)
}

/// Adds its latest checkpoint to a job that was already fetched.
pub(super) async fn complete(
    client: &Client,
    job: api::Ref,
    manifest: Value,
    summary: Option<api::JobSummary>,
) -> Result<EarlierRun, Failure> {
    let latest = training::latest_checkpoint(client, &job).await?;
    Ok(EarlierRun::new(job, manifest, summary.unwrap_or_default(), latest))
}

/// Names the files from which a program with its own checkpoints could continue, and which a
/// new run would not see.
pub(super) async fn unfinished_files(client: &Client, run: &EarlierRun) -> Option<String> {
    if !run.may_have_unfinished_files() {
        return None;
    }
    let Known::Listed(listing) = outputs::known(client, &run.job).await else { return None };
    let has_files = listing.files().next().is_some();
    has_files.then(|| listing.summary())
}

/// Waits until the ranks have stopped, and checks that there is something to continue from.
pub(super) async fn prepare(client: &Client, job: api::Ref) -> Result<EarlierRun, Failure> {
    let name = job.name.clone();
    let missing = || {
        let message = format!(
            "there is no run {name} to resume; `muster get` lists the jobs, `--resume PATH -- \
                 PROGRAM` takes a checkpoint folder, and a run without --resume starts from the \
                 beginning"
        );
        Failure::not_found(message)
    };
    fetch_existing(client, &job).await?.ok_or_else(missing)?;

    reopen::wait_until_stopped(client, &job).await?;
    let run = fetch(client, job).await?.ok_or_else(missing)?;
    if run.is_active() {
        return Err(still_running(&run.job));
    }

    if !run.has_checkpoint()
        && !run.may_have_own_checkpoints()
        && training::status(client, &run.job).await?.is_some_and(|it| it.uses_module())
    {
        let message = format!(
            "{name} has no checkpoint to resume from; a program saves them with \
                 muster.checkpoint(), and a run without --resume starts from the beginning"
        );
        return Err(Failure::not_found(message));
    }

    Ok(run)
}

/// Warns if the run continues with other arguments or variables, and pins its result.
pub(super) async fn announce_change(client: &Client, run: &EarlierRun, new: &Configuration) {
    let name = &run.job.name;
    warn_of_differences(name, &run.configuration, new);
    let Some(Checkpoint { name: checkpoint, step, .. }) = run.checkpoint_to_pin(new) else {
        return;
    };
    let pin = format!("resumed-{step}");
    let api::Ref { kind, namespace, .. } = run.job.clone();
    let job = api::TrainingRequest { kind, namespace, name: name.clone() };
    match client.pin_checkpoint(job, pin.clone(), Some(checkpoint.clone())).await {
        Ok(_) => {
            print_message(format!("the checkpoint of step {step} is kept, with the pin {pin}"))
        }
        Err(error) => print_message(format!(
            "warning: the checkpoint of step {step} may be replaced too, because it cannot be \
                 pinned: {error}"
        )),
    }
}

/// Completes the resumption after the job was updated.
pub(super) async fn confirm(client: &Client, run: &EarlierRun) -> Result<(), Failure> {
    let job = &run.job;
    // Another client, such as kubectl, may own the field that suspends the job.
    if reopen::confirm(client, job, &run.summary).await?.is_suspended() {
        let target = Target { kind: job.kind.clone(), name: job.name.clone() };
        suspension::set(client, &job.namespace, &target, false).await?;
    }
    if let Some(Checkpoint { step, .. }) = &run.latest {
        print_message(format!("resuming {} from step {step}", job.name));
    } else if !run.has_checkpoint() {
        print_message(format!(
            "resuming {} with the files that it has written; Muster knows no checkpoint, so \
                 the program has to find its own",
            job.name
        ));
    }
    Ok(())
}

/// Returns the refusal to use the checkpoints of an active job.
pub(super) fn still_running(job: &api::Ref) -> Failure {
    let name = &job.name;
    let option = node_files::namespace_option(job);
    let message = format!(
        "{name} is still running, and only one run can write to its checkpoints; follow it with \
         `muster logs {option}-f {name}`, or stop it with `muster suspend {option}{name}`"
    );
    Failure::refused(ErrorCode::ALREADY_EXISTS, message)
}

pub(super) fn program_job(global: &Global, name: String) -> api::Ref {
    let namespace = global.namespace.clone();
    api::Ref { kind: PROGRAM_KIND.into(), namespace, name, ..api::Ref::default() }
}
