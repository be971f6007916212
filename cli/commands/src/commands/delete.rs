//! `muster delete`

pub(crate) mod args;
mod bulk;
mod paths;

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::experiments::EXPERIMENTS;
use muster_model::ErrorCode;

use self::args::{Cascade, Delete};
use super::run::experiment;
use super::team;
use crate::args::Global;
use crate::cluster::contents;
use crate::cluster::deletion::{DeleteOptions, delete, wait_until_gone};
use crate::cluster::submit::{ApplyOptions, refused, submit};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files;
use crate::jobs::outputs;
use crate::output::{line, print_message};
use crate::resolve::{Family, Intent, resolve};
use crate::runs::history::RunHistory;
use crate::target::{Target, is_job, is_type};

pub(super) async fn run(global: &Global, args: &Delete) -> Result<ExitCode, Failure> {
    if !args.path.is_empty() {
        return Box::pin(paths::run(global, args)).await;
    }
    let grace_seconds = args.grace_period.map(|grace| grace.as_secs()).or(args.force.then_some(0));
    let options = DeleteOptions { orphan: args.cascade == Cascade::Orphan, grace_seconds };
    if args.is_bulk() {
        return bulk::run(global, args, options).await;
    }

    let client = connect(global)?;
    let mut missing = Vec::new();
    let mut targets = Vec::new();
    // All names are resolved first, so that nothing is deleted if one is ambiguous.
    for target in Target::parse_all(&args.jobs) {
        match resolve(&client, global, target, Intent::Delete, Family::ALL).await {
            Ok(target) => targets.push((global.namespace.clone(), target)),
            Err(failure) if failure.code() == Some(ErrorCode::NOT_FOUND) => missing.push(failure),
            Err(failure) => return Err(failure),
        }
    }

    for manifest in files::read_all(&args.files)? {
        let options = ApplyOptions { dry_run: true, ..ApplyOptions::default() };
        let reply = submit(&client, &manifest, &global.namespace, options).await?;
        if reply
            .refused
            .iter()
            .any(|refusal| ErrorCode::parse(&refusal.code) == Some(ErrorCode::UNREADABLE_MANIFEST))
        {
            return Err(refused(&manifest, &reply.refused));
        }

        let named = reply.applied.into_iter().filter_map(|applied| applied.r#ref);
        // An object can be deleted even if its manifest would be refused.
        let others = reply.refused.into_iter().filter_map(|refused| refused.r#ref);
        let others = others.filter(|reference| !reference.name.is_empty());

        // A manifest may specify its own namespace.
        targets.extend(
            named.chain(others).map(|r| (r.namespace, Target { kind: r.kind, name: r.name })),
        );
    }

    if targets.is_empty() && missing.is_empty() {
        return Err(Failure::refused(
            ErrorCode::UNREADABLE_MANIFEST,
            "these manifests contain no objects to delete",
        ));
    }

    for (namespace, target) in &targets {
        let Target { kind, name } = target.clone();
        let object = api::Ref { kind, namespace: namespace.clone(), name, ..api::Ref::default() };
        warn_of_outputs(&client, &object).await;

        let deleted = match delete(&client, namespace, target, options).await {
            Ok(reference) => reference,
            Err(error) if error.is_not_found() => {
                missing.push(error.into());
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        RunHistory::forget(global, &deleted)?;
        if !args.no_wait {
            wait_until_gone(&client, &deleted).await?;
        }

        line(format!("{}/{} deleted", deleted.kind.to_lowercase(), deleted.name));
    }

    if missing.is_empty() || args.ignore_not_found {
        return Ok(ExitCode::SUCCESS);
    }
    let first = missing.remove(0);
    for failure in missing {
        print_message(failure.to_string());
    }
    Err(first)
}

/// Names the files that go with an object.
async fn warn_of_outputs(client: &Client, object: &api::Ref) {
    if object.kind.is_empty() || is_job(&object.kind) {
        outputs::warn_of_deletion(client, object).await;
    } else if is_type(&object.kind, EXPERIMENTS) {
        Box::pin(experiment::warn_of_deletion(client, object, None)).await;
    } else if is_type(&object.kind, "namespaces") {
        contents::warn_of_deletion(client, &object.name).await;
    } else if is_type(&object.kind, "profiles.kubeflow.org") {
        Box::pin(team::deletion::warn_of_deletion(client, &object.name)).await;
    }
}
