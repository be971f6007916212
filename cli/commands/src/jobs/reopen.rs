//! Lets a job that has ended run again, for `muster resume` and `muster run --resume`.

use std::time::{Duration, Instant};

use muster_client::{Client, GangStage, JobPhases, api};
use muster_model::annotations::RESUME;
use muster_model::steps::REFRESH_PREFIX;
use muster_model::{ErrorCode, REPETITION_SEPARATOR, resume_request};
use serde_json::Value;

use crate::cluster::workspace::manifests::annotate;
use crate::exit::Failure;
use crate::output::Spinner;
use crate::target::get_request;

/// How long ranks may take to save and stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Turns a job's manifest into a request to run again.
pub(crate) fn request(manifest: &mut Value) {
    annotate(manifest, RESUME, jiff::Timestamp::now().to_string());
}

/// Like [`request`], but for a job that continues without its user, who thus has not edited it.
pub(crate) fn repeat_request(manifest: &mut Value, earlier: &Value) {
    let request = resume_request(earlier);
    let now = jiff::Timestamp::now();
    annotate(manifest, RESUME, format!("{request}{REPETITION_SEPARATOR}{now}"));
}

/// Like [`request`], but the job also downloads its models and data sets again.
pub(crate) fn request_with_current_files(manifest: &mut Value) {
    annotate(manifest, RESUME, format!("{REFRESH_PREFIX}{}", jiff::Timestamp::now()));
}

pub(crate) async fn summary(client: &Client, job: &api::Ref) -> Result<api::JobSummary, Failure> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    Ok(client.get(get_request(&kind, &namespace, &name)).await?.summary.unwrap_or_default())
}

/// Whether a job has ended or is suspended, while some of its ranks still run.
pub(crate) fn is_stopping(summary: &api::JobSummary) -> bool {
    (summary.is_finished() || summary.is_suspended())
        && summary.gang_stage() != Some(GangStage::Released)
}

pub(crate) async fn wait_until_stopped(client: &Client, job: &api::Ref) -> Result<(), Failure> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    let waiting = async {
        while is_stopping(&summary(client, job).await?) {
            if Instant::now() > deadline {
                let message = format!(
                    "the ranks of {0} are still stopping; `muster describe {0}` says why",
                    job.name
                );
                return Err(Failure::refused(ErrorCode::CONFLICT, message));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    Spinner::show_during(&format!("waiting for the ranks of {} to stop", job.name), waiting).await
}

/// Checks that the coordinator has acted on a [`request`], and returns the job's new summary.
pub(crate) async fn confirm(
    client: &Client,
    job: &api::Ref,
    before: &api::JobSummary,
) -> Result<api::JobSummary, Failure> {
    let after = summary(client, job).await?;
    if before.completed_ms != 0 && after.completed_ms == before.completed_ms {
        let message = format!(
            "{} cannot run again: it belongs to an experiment or a pipeline, or its kind cannot \
             be suspended",
            job.name
        );
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    Ok(after)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_repetition_reopens_the_job_but_is_no_new_request() {
        let submitted = json!({"metadata": {}});
        let mut resumed = submitted.clone();
        request(&mut resumed);
        assert_ne!(resume_request(&resumed), resume_request(&submitted));

        for first in [submitted, resumed] {
            let mut earlier = first.clone();
            for _ in 0..2 {
                let mut repeated = json!({"metadata": {}});
                repeat_request(&mut repeated, &earlier);
                assert_ne!(repeated, earlier);
                assert_eq!(resume_request(&repeated), resume_request(&first));
                earlier = repeated;
            }
        }
    }
}
