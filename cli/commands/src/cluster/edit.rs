//! Changes one field of a job.

use muster_client::{Client, JobPhase, JobPhases};
use muster_model::ErrorCode;
use serde_json::Value;

use super::submit::{ApplyOptions, refused, submit};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::json::decode;
use crate::runs::is_earlier_run;
use crate::target::{Target, get_request};

/// How many times to try an edit that fails with a conflict.
const MAX_ATTEMPTS: usize = 5;

/// Applies `change` to a job that has not ended. Returns whether `change` modified the job.
pub(crate) async fn edit(
    client: &Client,
    namespace: &str,
    target: &Target,
    change: impl Fn(&mut Value) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    let unless_ended = |job: &mut Value, phase: Option<JobPhase>| {
        let (end, advice) = match phase {
            Some(JobPhase::Succeeded) => {
                ("succeeded", "delete it and create it again to run it once more")
            }
            Some(JobPhase::Failed) => ("failed", "`muster resume` continues it"),
            _ => return change(job),
        };
        let message = format!("{} has ended ({end}); {advice}", target.name);
        Err(Failure::refused(ErrorCode::JOB_ENDED, message))
    };
    edit_in_any_phase(client, namespace, target, unless_ended).await
}

/// Applies `change`, which also gets the job's phase, and retries on conflicts.
pub(crate) async fn edit_in_any_phase(
    client: &Client,
    namespace: &str,
    target: &Target,
    change: impl Fn(&mut Value, Option<JobPhase>) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    for _ in 1..MAX_ATTEMPTS {
        match try_edit(client, namespace, target, &change).await {
            Err(failure) if failure.code() == Some(ErrorCode::CONFLICT) => {}
            other => return other,
        }
    }
    try_edit(client, namespace, target, &change).await
}

async fn try_edit(
    client: &Client,
    namespace: &str,
    target: &Target,
    change: impl Fn(&mut Value, Option<JobPhase>) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    let request = get_request(&target.kind, namespace, &target.name);

    let object = client.get(request).await?;
    let name = &target.name;
    if object.r#ref.as_ref().is_some_and(is_earlier_run) {
        let message = format!(
            "{name} is an earlier run, and cannot be changed; `muster run --from {name}` repeats \
             it, and `muster run --resume {name} -- PROGRAM` continues from its checkpoints"
        );
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    let mut job: Value = decode(&object.json)?;

    let phase = object.summary.unwrap_or_default().phase();
    if !change(&mut job, phase)? {
        return Ok(false);
    }

    let manifest = Manifest::of(target.name.clone(), &job, std::env::current_dir()?);

    let mut reply = submit(
        client,
        &manifest,
        namespace,
        ApplyOptions { update_only: true, ..ApplyOptions::default() },
    )
    .await?;

    // The user did not write this manifest, so a position in it would only confuse.
    reply.refused.iter_mut().for_each(|refusal| refusal.document.clear());
    if reply.refused.is_empty() { Ok(true) } else { Err(refused(&manifest, &reply.refused)) }
}
