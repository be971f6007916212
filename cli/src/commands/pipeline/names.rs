//! Finds runs by what `kfp.Client` calls them: their id, or their display name.

use muster_client::{Client, api};
use serde::Deserialize;

use super::args::PipelineCommand;
use super::fetch::KIND;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::print_message;
use crate::target::get_request;

/// The names of a run, without its pipeline, which may be large.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Names {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    uid: String,
    creation_timestamp: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    display_name: Option<String>,
}

/// Replaces the ids and display names in a command with the names of their runs.
pub(super) async fn resolve(global: &Global, command: &mut PipelineCommand) -> Result<(), Failure> {
    use PipelineCommand::{
        Artifacts, Compare, Follow, Lineage, Logs, Mlflow, Retry, Run, Runs, Schedule, Schedules,
        Stop,
    };

    let runs = match command {
        Compare(args) => &mut args.runs[..],
        Follow(args) | Retry(args) | Stop(args) => std::slice::from_mut(&mut args.run),
        Logs(args) => std::slice::from_mut(&mut args.run),
        Artifacts(args) | Lineage(args) => std::slice::from_mut(&mut args.run),
        Run(_) | Runs(_) | Schedule(_) | Schedules(_) | Mlflow(_) => return Ok(()),
    };
    let client = connect(global)?;
    for run in runs {
        if let Some(name) = find(&client, &global.namespace, run).await? {
            print_message(format!("{run} is the run {name}"));
            *run = name;
        }
    }
    Ok(())
}

/// Returns the name of the newest run with this id or display name, unless a run has it as its
/// name. Refusals are left for the command to report.
async fn find(client: &Client, namespace: &str, wanted: &str) -> Result<Option<String>, Failure> {
    let kind = KIND.to_owned();
    let namespace = namespace.to_owned();
    let named = get_request(&kind, &namespace, wanted);
    if client.get(named).await.is_ok() {
        return Ok(None);
    }

    let all = api::ListRequest { kind, namespace, ..api::ListRequest::default() };
    let Ok(listed) = client.list(all).await else { return Ok(None) };
    let mut found = Vec::new();
    for run in &listed.items {
        let Names { metadata, spec } = decode(&run.json)?;
        if metadata.uid == wanted || spec.display_name.as_deref() == Some(wanted) {
            found.push(metadata);
        }
    }
    let newest = found.into_iter().max_by(|a, b| a.creation_timestamp.cmp(&b.creation_timestamp));
    Ok(newest.map(|newest| newest.name))
}
