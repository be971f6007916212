//! Suggests a job for a mistyped name.

use std::time::Duration;

use muster_client::api;
use muster_model::{ErrorCode, RunNumber};

use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::target::Target;

/// How long an error may wait for its suggestion.
const SUGGESTION_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_ENDED: u32 = 500;

/// Runs a command. If it does not find `name`, its error names the job with the closest name.
pub(crate) async fn suggesting_job<T>(
    global: &Global,
    name: Option<&str>,
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    match (Box::pin(command).await, name) {
        (Err(failure), Some(name)) if failure.code() == Some(ErrorCode::NOT_FOUND) => {
            let Ok(Some(job)) =
                tokio::time::timeout(SUGGESTION_TIMEOUT, closest(global, name)).await
            else {
                return Err(failure);
            };
            Err(failure.map(|message| format!("{message}. Did you mean the job \"{job}\"?")))
        }
        (result, _) => result,
    }
}

/// Lists the jobs with the user's own rights, so that a suggestion reveals no name.
async fn closest(global: &Global, text: &str) -> Option<String> {
    let request = api::ListRequest {
        namespace: global.namespace.clone(),
        refs_only: true,
        skip_owned: true,
        max_ended: Some(MAX_ENDED),
        ..api::ListRequest::default()
    };
    let jobs = connect(global).ok()?.list(request).await.ok()?.items;
    let names = jobs.iter().filter_map(|job| Some(job.r#ref.as_ref()?.name.as_str()));

    let target = Target::parse(text);
    let (name, _) = RunNumber::split(&target.name);
    muster_kinds::nearest(name, names).filter(|found| *found != name).map(str::to_owned)
}
