//! The job that already has the name that a new job needs.

use muster_client::{Client, JobPhase, JobPhases, api};
use muster_model::ErrorCode;
use muster_runs::replacement::Start;

use super::node_files;
use crate::cluster::deletion;
use crate::cluster::objects::optional;
use crate::exit::Failure;
use crate::jobs::outputs::{has_private_workspace, last_copies};
use crate::jobs::training;
use crate::output::print_message;
use crate::target::{get_request, is_job};

/// Returns the jobs among the applied objects.
pub(super) fn jobs_of(applied: Vec<api::Applied>) -> Vec<api::Ref> {
    let references = applied.into_iter().filter_map(|applied| applied.r#ref);
    references.filter(|reference| is_job(&reference.kind)).collect()
}

/// Returns the job that has the name, if that is the reason for a refusal.
pub(super) fn job_with_name(refusal: &api::Refused) -> Option<api::Ref> {
    match ErrorCode::parse(&refusal.code) {
        Some(ErrorCode::ALREADY_EXISTS | ErrorCode::BEING_DELETED) => refusal.r#ref.clone(),
        _ => None,
    }
}

/// The state of an existing job whose name a new job needs.
pub(super) enum Existing {
    Gone,
    Suspended(Box<api::Object>),
    Active,
}

/// Fetches the job that holds a name, or returns `None` if it is gone. If the job is being deleted,
/// waits until it is gone.
pub(super) async fn fetch_existing(
    client: &Client,
    job: &api::Ref,
) -> Result<Option<api::Object>, Failure> {
    let request = get_request(&job.kind, &job.namespace, &job.name);
    let Some(object) = optional(client.get(request).await)? else { return Ok(None) };
    if object.summary.as_ref().is_some_and(|summary| summary.deleting) {
        deletion::wait_until_gone(client, job).await?;
        return Ok(None);
    }
    Ok(Some(object))
}

/// Frees the name of a job if it has ended.
pub(super) async fn delete_ended(client: &Client, job: &api::Ref) -> Result<Existing, Failure> {
    let Some(object) = fetch_existing(client, job).await? else { return Ok(Existing::Gone) };
    let summary = object.summary.clone().unwrap_or_default();
    match summary.phase() {
        Some(JobPhase::Succeeded | JobPhase::Failed) => {
            replace(client, job, &summary.phase.to_lowercase()).await
        }
        Some(JobPhase::Suspended) => Ok(Existing::Suspended(Box::new(object))),
        _ => Ok(Existing::Active),
    }
}

/// Frees the name of a job, unless another one than `job` has taken it.
pub(super) async fn replace(
    client: &Client,
    job: &api::Ref,
    phase: &str,
) -> Result<Existing, Failure> {
    let Some(object) = fetch_existing(client, job).await? else { return Ok(Existing::Gone) };
    if job.uid.is_empty() || object.r#ref.as_ref().is_some_and(|now| now.uid == job.uid) {
        node_files::wait_for_ranks(client, job).await?;
        announce_replacement(client, &object, phase, Start::Beginning).await;
        free_name(client, &object).await?;
    }
    Ok(Existing::Gone)
}

fn run_number(job: &api::Object) -> Option<u32> {
    job.summary.as_ref()?.run_number
}

/// Tells the user what becomes of a job that gives its name to a run with this start.
pub(super) async fn announce_replacement(
    client: &Client,
    object: &api::Object,
    phase: &str,
    start: Start<'_>,
) {
    let Some(job) = &object.r#ref else { return };
    let number = run_number(object);
    let name = &job.name;
    let kept = number.map(|number| format!(", which is kept as {name}@{number}"));
    let kept = kept.unwrap_or_default();
    print_message(format!("replacing {name} from an earlier run ({phase}){kept}"));

    if let Ok(Some(status)) = training::status(client, job).await
        && let Some(checkpoint) = status.checkpoints.last()
    {
        // The path of a private workspace is the agent's own.
        let is_visible = status.folder.is_dir() && !has_private_workspace(client, job).await;
        let place =
            if is_visible { format!(" in {}", status.folder.display()) } else { String::new() };
        let hint = match start {
            Start::Beginning => "; without --resume, this run starts from the beginning",
            Start::Checkpoint { .. } => "",
        };
        print_message(format!(
            "the earlier run had a checkpoint of step {}, whose files are kept{place}{hint}",
            checkpoint.step
        ));
    }
}

/// The job stays as an earlier run if the cluster can keep it. Otherwise it is deleted, unless that
/// would lose a file.
pub(super) async fn free_name(client: &Client, object: &api::Object) -> Result<(), Failure> {
    let Some(job) = &object.r#ref else { return Ok(()) };
    let keep_run = run_number(object).is_some();
    if !keep_run && last_copies(client, job).await != api::LastCopies::Absent {
        let message = format!(
            "{0} has an owner or a finalizer, so it cannot stay as an earlier run, and its nodes \
             may have the only copy of its files; choose another name, or save them with `muster \
             cp job://{0} DIRECTORY` and run `muster delete {0}`",
            job.name
        );
        return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
    }
    let api::Ref { kind, namespace, name, uid } = job.clone();
    let request = api::DeleteRequest { kind, namespace, name, uid, keep_run, ..Default::default() };
    match client.delete(request).await {
        // Someone else has deleted or replaced it.
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error.into()),
        Ok(_) if keep_run => {}
        Ok(_) => deletion::wait_until_gone(client, job).await?,
    }
    Ok(())
}
