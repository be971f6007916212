//! `muster suspend` and `muster resume`

use std::process::ExitCode;

use muster_client::Client;
use muster_kinds::Resource;
use muster_model::ErrorCode;
use serde_json::Value;

use super::edit::edit;
use crate::args::{Global, NamedObject};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::line;
use crate::target::Target;

pub(super) async fn run(
    global: &Global,
    args: &NamedObject,
    suspend: bool,
) -> Result<ExitCode, Failure> {
    let target = args.target()?;
    let client = connect(global)?;
    let changed = set(&client, &global.namespace, &target, suspend).await?;
    let outcome = match (suspend, changed) {
        (true, true) => "suspended",
        (false, true) => "resumed",
        (true, false) => "is already suspended",
        (false, false) => "is not suspended",
    };
    line(format!("{} {outcome}", target.name));
    Ok(ExitCode::SUCCESS)
}

/// Sets `suspend` of an existing job, and nothing else. Returns whether it has changed.
pub(super) async fn set(
    client: &Client,
    namespace: &str,
    target: &Target,
    suspend: bool,
) -> Result<bool, Failure> {
    let change = |job: &mut Value| {
        let resource = Resource::of_manifest(job).ok();
        let name = if suspend { "suspend" } else { "resume" };
        match resource.and_then(|resource| resource.action(name)) {
            Some(action) => Ok(action.apply(job, None)),
            None if suspend => {
                let kind = job["kind"].as_str().unwrap_or_default();
                let message = format!("{kind} {} cannot be suspended; only jobs can", target.name);
                Err(Failure::refused(ErrorCode::IMMUTABLE_FIELD, message))
            }
            None => Ok(false),
        }
    };
    edit(client, namespace, target, change).await
}
