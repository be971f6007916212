//! `muster suspend` and `muster resume`

use std::process::ExitCode;

use muster_client::Client;
use serde_json::Value;

use super::edit::edit;
use crate::args::{Global, Named};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::line;
use crate::target::Target;

pub(super) async fn run(global: &Global, args: &Named, suspend: bool) -> Result<ExitCode, Failure> {
    let target = args.target()?;
    let client = connect(global)?;
    let changed = set(&client, &global.namespace, &target, suspend).await?;
    let said = match (suspend, changed) {
        (true, true) => "suspended",
        (false, true) => "resumed",
        (true, false) => "is already suspended",
        (false, false) => "is not suspended",
    };
    line(format!("{} {said}", target.name));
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
        let of_spec = matches!(job["kind"].as_str(), Some("Job" | "TrainJob"));
        let spec = &mut job["spec"];
        let old = if of_spec { &mut spec["suspend"] } else { &mut spec["runPolicy"]["suspend"] };
        Ok(std::mem::replace(old, suspend.into()).as_bool().unwrap_or(false) != suspend)
    };
    edit(client, namespace, target, change).await
}
