//! `muster disk prune`: deletes earlier runs.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use futures_util::{StreamExt as _, stream};
use muster_client::{Client, api};
use muster_model::{Millis, RunNumber};
use muster_outputs::in_place::Entry;
use serde::Serialize;
use serde_json::json;

use super::args::Prune;
use crate::args::{Format, Global};
use crate::cluster::deletion::Selected;
use crate::cluster::objects::optional;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::{outputs, training, written};
use crate::output::{Spinner, counted, line, print_message, print_value};
use crate::runs;
use crate::runs::history::RunHistory;

/// How many runs are examined and deleted at once.
const MAX_IN_FLIGHT: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Outcome {
    Deleted,
    WouldBeDeleted,
    HasOutputs,
    /// One of its nodes has not said what it has.
    MayHaveOutputs,
    HasPin,
    Marked,
    MayBeMounted,
}

/// What has happened to one run.
struct Pruned {
    outcome: Outcome,
    /// The files whose only copies are deleted with it.
    only_copies: Vec<String>,
}

impl Pruned {
    fn kept(outcome: Outcome) -> Self {
        Self { outcome, only_copies: Vec::new() }
    }
}

pub(super) async fn run(global: &Global, args: &Prune) -> Result<ExitCode, Failure> {
    let client = &connect(global)?;
    let selected = Spinner::show_during("selecting", select(client, global, args)).await?;
    if selected.is_empty() {
        print_message("no earlier run is selected; `muster get runs` lists the runs");
    }

    let format = args.output.output;
    let is_text = !matches!(format, Format::Json | Format::Yaml);
    let mounted = &mounted_jobs(client, global, args).await?;
    let pruning = selected.into_iter().map(|Selected { object: job, is_marked }| async move {
        if is_marked {
            return Ok((job, Pruned::kept(Outcome::Marked)));
        }
        // A job may have mounted the run while that still had the plain name.
        let names = [job.name.as_str(), RunNumber::split(&job.name).0];
        if names.iter().any(|name| mounted.contains(&(job.namespace.clone(), (*name).to_owned()))) {
            return Ok((job, Pruned::kept(Outcome::MayBeMounted)));
        }
        Box::pin(prune(client, args, &job)).await.map(|pruned| (job, pruned))
    });
    let mut pruning = stream::iter(pruning).buffered(MAX_IN_FLIGHT);

    let mut items = Vec::new();
    let mut names: BTreeMap<Outcome, Vec<String>> = BTreeMap::new();
    while let Some(pruned) = pruning.next().await {
        let (job, Pruned { outcome, only_copies }) = pruned?;
        if outcome == Outcome::Deleted {
            RunHistory::forget(global, &job)?;
        }

        let api::Ref { kind, namespace, name, .. } = job;
        let place = if args.all_namespaces { format!(" in {namespace}") } else { String::new() };
        let object = format!("{}/{name}{place}", kind.to_lowercase());
        match outcome {
            Outcome::Deleted if is_text => line(format!("{object} deleted")),
            Outcome::WouldBeDeleted if is_text => line(format!("{object} would be deleted")),
            _ => {}
        }
        let mut item =
            json!({"kind": kind, "namespace": namespace, "name": name, "outcome": outcome});
        if !only_copies.is_empty() {
            item["onlyCopies"] = only_copies.into();
        }
        items.push(item);
        names.entry(outcome).or_default().push(name);
    }

    for (outcome, names) in names {
        let (reason, remedy) = match outcome {
            Outcome::Deleted | Outcome::WouldBeDeleted => continue,
            Outcome::HasOutputs => ("with outputs", "--outputs"),
            Outcome::MayHaveOutputs => ("whose nodes have not listed their files", "--outputs"),
            Outcome::HasPin => ("with a pinned checkpoint", "`muster delete`"),
            Outcome::Marked => ("with a mark", "`muster delete`"),
            Outcome::MayBeMounted => ("that an unfinished job may mount", "`muster delete`"),
        };
        let count = counted(names.len(), "run");
        let first = &names[0];
        print_message(format!("kept {count} {reason}, such as {first}; {remedy} deletes those"));
    }
    items.extend(super::saved_files::prune(global, args, is_text)?);
    if !is_text {
        print_value(&items.into(), format)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn list_request(global: &Global, args: &Prune) -> api::ListRequest {
    let namespace = if args.all_namespaces { String::new() } else { global.namespace.clone() };
    api::ListRequest { namespace, ..runs::request(global) }
}

/// Returns the namespaces and names of the jobs whose files unfinished jobs refer to.
async fn mounted_jobs(
    client: &Client,
    global: &Global,
    args: &Prune,
) -> Result<BTreeSet<(String, String)>, Failure> {
    let request =
        api::ListRequest { max_ended: Some(0), skip_owned: false, ..list_request(global, args) };
    let mut mounted = BTreeSet::new();
    for job in client.list(request).await?.items {
        let namespace = job.r#ref.unwrap_or_default().namespace;
        // Each kind has its addresses in other fields.
        let manifest = String::from_utf8_lossy(&job.json);
        for address in ["job://", "checkpoint://"].iter().flat_map(|it| manifest.split(it).skip(1))
        {
            let name = address.split(['/', ':', '"']).next().unwrap_or_default();
            mounted.insert((namespace.clone(), name.to_owned()));
        }
    }
    Ok(mounted)
}

/// Returns the earlier runs that the options select, the oldest first.
async fn select(client: &Client, global: &Global, args: &Prune) -> Result<Vec<Selected>, Failure> {
    let mut request = api::ListRequest { refs_only: true, ..list_request(global, args) };
    let all = earlier_runs(client, request.clone()).await?;
    request.ended_ms_ago = args.older_than.map(|age| Millis::from(age).0);
    let old = earlier_runs(client, request).await?;
    let old: BTreeSet<&str> = old.iter().map(|run| run.object.uid.as_str()).collect();

    let mut seen: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    let mut selected = Vec::new();
    for run in all.iter().rev() {
        let job = &run.object;
        let (name, _) = RunNumber::split(&job.name);
        let position = seen.entry((&job.namespace, name)).or_default();
        *position += 1;

        let is_named = args.names.is_empty() || args.names.iter().any(|it| it.as_str() == name);
        if is_named && *position > args.keep && old.contains(job.uid.as_str()) {
            selected.push(run.clone());
        }
    }
    selected.reverse();
    Ok(selected)
}

async fn earlier_runs(
    client: &Client,
    request: api::ListRequest,
) -> Result<Vec<Selected>, Failure> {
    let jobs = Selected::all(client.list(request).await?);
    Ok(jobs.filter(|job| runs::is_earlier_run(&job.object)).collect())
}

/// Warns of the files whose only copies are deleted with a run, and returns their paths.
async fn warn_of_only_copies(client: &Client, job: &api::Ref, args: &Prune) -> Vec<String> {
    let Some(mut entries) = written::list(client, job).await else { return Vec::new() };
    if let Some(paths) = written::only_copies(&entries) {
        let verb = if args.dry_run { "would be" } else { "are" };
        print_message(format!(
            "warning: the only copies of {paths} {verb} deleted with {}",
            job.name
        ));
    }
    entries.retain(Entry::may_be_only_copy);
    entries.into_iter().map(|entry| entry.output.path).collect()
}

async fn prune(client: &Client, args: &Prune, job: &api::Ref) -> Result<Pruned, Failure> {
    let status = training::status(client, job).await?;
    let mut checkpoints = status.iter().flat_map(|status| &status.checkpoints);
    if checkpoints.any(|checkpoint| !checkpoint.pins.is_empty()) {
        return Ok(Pruned::kept(Outcome::HasPin));
    }

    let mut only_copies = Vec::new();
    if args.outputs {
        outputs::warn_of_deleted_workspace(client, job).await;
        only_copies = warn_of_only_copies(client, job, args).await;
    } else {
        match outputs::last_copies(client, job).await {
            api::LastCopies::Absent => {}
            api::LastCopies::Present => return Ok(Pruned::kept(Outcome::HasOutputs)),
            api::LastCopies::Unknown => return Ok(Pruned::kept(Outcome::MayHaveOutputs)),
        }
    }
    if args.dry_run {
        return Ok(Pruned { outcome: Outcome::WouldBeDeleted, only_copies });
    }

    let api::Ref { kind, namespace, name, uid } = job.clone();
    let request = api::DeleteRequest { kind, namespace, name, uid, ..Default::default() };
    optional(client.delete(request).await)?;
    Ok(Pruned { outcome: Outcome::Deleted, only_copies })
}
