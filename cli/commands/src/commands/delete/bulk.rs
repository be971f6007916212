//! `muster delete` with `--all` or a filter.

use std::collections::BTreeSet;
use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::pipelines::{RESULTS, RUNS};
use muster_kinds::{Resource, Source};
use muster_model::Millis;
use tokio::task::JoinSet;

use super::args::Delete;
use crate::args::Global;
use crate::cluster::deletion::{DeleteOptions, Selected, wait_until_gone};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{Spinner, counted, line, print_message};
use crate::runs::history::RunHistory;
use crate::runs::is_earlier_run;
use crate::target::{Selection, is_job};

/// How many deletions are requested at once. The coordinator commits them together.
const MAX_IN_FLIGHT: usize = 64;

pub(super) async fn run(
    global: &Global,
    args: &Delete,
    options: DeleteOptions,
) -> Result<ExitCode, Failure> {
    let requests = list_requests(global, args)?;
    let client = connect(global)?;
    let mut selected = Spinner::show_during("selecting", select(&client, &requests)).await?;
    let mut kept_runs = 0;
    if !args.earlier_runs {
        kept_runs = selected.extract_if(.., |it| is_earlier_run(&it.object)).count();
    }
    let marked = selected.extract_if(.., |it| it.is_marked);
    let marked: Vec<String> = marked.map(|it| it.object.name).collect();
    let selected: Vec<api::Ref> = selected.into_iter().map(|it| it.object).collect();

    if kept_runs > 0 {
        print_message(format!(
            "kept {} that the selection also matches; --earlier-runs deletes those",
            counted(kept_runs, "earlier run")
        ));
    }
    if let Some(first) = marked.first() {
        let count = counted(marked.len(), "marked run");
        print_message(format!("kept {count}, such as {first}; delete those by name"));
    }
    if !selected.is_empty() {
        Box::pin(delete_all(&client, global, args, options, requests, &selected)).await?;
    } else if kept_runs == 0 && marked.is_empty() {
        print_message("nothing found");
    }
    Ok(ExitCode::SUCCESS)
}

async fn delete_all(
    client: &Client,
    global: &Global,
    args: &Delete,
    options: DeleteOptions,
    requests: Vec<api::ListRequest>,
    selected: &[api::Ref],
) -> Result<(), Failure> {
    let report = |object: &api::Ref, outcome: &str| {
        let has_namespace = args.all_namespaces && !object.namespace.is_empty();
        let place = if has_namespace { format!(" in {}", object.namespace) } else { String::new() };
        line(format!("{}/{}{place} {outcome}", object.kind.to_lowercase(), object.name));
    };

    if args.dry_run {
        for object in selected {
            super::warn_of_outputs(client, object).await;
            report(object, "would be deleted");
        }
        return Ok(());
    }

    let mut pending = selected.iter().cloned();
    let mut deletions = JoinSet::new();
    loop {
        for object in pending.by_ref().take(MAX_IN_FLIGHT - deletions.len()) {
            deletions.spawn(delete(client.clone(), object, options));
        }
        let Some(finished) = deletions.join_next().await else { break };
        match finished.map_err(std::io::Error::other)? {
            Ok(object) => {
                RunHistory::forget(global, &object)?;
                report(&object, "deleted");
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
    }

    if !args.no_wait {
        // Most objects are gone at once, so one list finds the few to wait for. Their phase may
        // have changed.
        let in_any_phase = |request| api::ListRequest { phase: String::new(), ..request };
        let requests: Vec<_> = requests.into_iter().map(in_any_phase).collect();
        let deleted: BTreeSet<&str> = selected.iter().map(|object| object.uid.as_str()).collect();
        for Selected { object, .. } in select(client, &requests).await? {
            if deleted.contains(object.uid.as_str()) {
                wait_until_gone(client, &object).await?;
            }
        }
    }

    Ok(())
}

/// Returns a request for each type on the command line.
fn list_requests(global: &Global, args: &Delete) -> Result<Vec<api::ListRequest>, Failure> {
    if [&args.selector, &args.phase].into_iter().flatten().any(|text| text.trim().is_empty()) {
        return Err(Failure::usage("a filter is empty; use --all to delete everything"));
    }

    let request = |selection: Selection| {
        let Selection { kind, names } = selection;
        let resource =
            if names.is_empty() { Resource::named(&kind).first().copied() } else { None };
        let Some(resource) = resource else {
            return Err(Failure::usage(format!(
                "--all and the filters take types, such as `jobs` or `experiments,pipelineruns`, \
                 not {:?}",
                args.jobs.join(" ")
            )));
        };

        let stored_as = resource.info().qualified();
        // The owners of runs and of cached results do not depend on them.
        let is_independent = stored_as == RUNS || stored_as == RESULTS;
        let ends = is_job(&kind) || resource.starts_jobs() || is_independent;
        if args.older_than.is_some() && !ends {
            return Err(Failure::usage(format!(
                "--older-than does not apply to {kind}, which never end"
            )));
        }

        if !is_job(&kind) && resource.source() != Source::Stored {
            return Err(Failure::usage(format!("{kind} cannot be deleted in bulk")));
        }

        Ok(api::ListRequest {
            as_runs: is_job(&kind),
            kind,
            namespace: if args.all_namespaces { String::new() } else { global.namespace.clone() },
            selector: args.selector.clone().unwrap_or_default(),
            ended_ms_ago: args.older_than.map(|age| Millis::from(age).0),
            phase: args.phase.clone().unwrap_or_default(),
            refs_only: true,
            skip_owned: !is_independent,
            ..api::ListRequest::default()
        })
    };

    let selections = Selection::parse_all(&args.jobs)?;
    if args.earlier_runs && !selections.iter().any(|selection| is_job(&selection.kind)) {
        return Err(Failure::usage("--earlier-runs applies only to jobs"));
    }
    selections.into_iter().map(request).collect()
}

async fn select(client: &Client, requests: &[api::ListRequest]) -> Result<Vec<Selected>, Failure> {
    let mut selected = Vec::new();
    for request in requests {
        let reply = client.list(request.clone()).await?;
        // Built-in objects cannot be deleted.
        selected.extend(Selected::all(reply).filter(|it| !it.object.uid.starts_with("shipped-")));
    }
    Ok(selected)
}

async fn delete(
    client: Client,
    object: api::Ref,
    options: DeleteOptions,
) -> Result<api::Ref, muster_client::Error> {
    super::warn_of_outputs(&client, &object).await;
    let request = api::DeleteRequest {
        // `Job` alone would mean a job of any kind.
        kind: if object.kind == "Job" { "jobs.batch".into() } else { object.kind.clone() },
        namespace: object.namespace.clone(),
        name: object.name.clone(),
        uid: object.uid.clone(),
        orphan: options.orphan,
        grace_seconds: options.grace_seconds,
        ..api::DeleteRequest::default()
    };
    client.delete(request).await.map(|_| object)
}
