//! `muster delete`

mod bulk;

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_model::ErrorCode;

use super::submit::{ApplyOptions, refused, submit};
use crate::args::{Cascade, Delete, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files;
use crate::output::{Spinner, line, print_message};
use crate::target::Target;

pub(super) async fn run(global: &Global, args: &Delete) -> Result<ExitCode, Failure> {
    let grace_seconds = args.grace_period.or(args.force.then_some(0));
    let options = DeleteOptions { orphan: args.cascade == Cascade::Orphan, grace_seconds };
    if args.all || args.selector.is_some() || args.older_than.is_some() || args.phase.is_some() {
        return bulk::run(global, args, options).await;
    }

    let client = connect(global)?;
    let named = Target::parse_all(&args.jobs).into_iter();
    let mut targets: Vec<_> = named.map(|target| (global.namespace.clone(), target)).collect();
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

    if targets.is_empty() {
        return Err(Failure::refused(
            ErrorCode::UNREADABLE_MANIFEST,
            "these manifests contain no objects to delete",
        ));
    }

    let mut missing = None;
    for (namespace, target) in &targets {
        let deleted = match delete(&client, namespace, target, options).await {
            Ok(reference) => reference,
            Err(error) if error.is_not_found() && args.ignore_not_found => continue,
            // Continue with the other objects, and return the first not-found error at the end.
            Err(error) if error.is_not_found() => {
                match &missing {
                    None => missing = Some(error),
                    Some(_) => print_message(error.to_string()),
                }
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if !args.no_wait {
            wait_until_gone(&client, &deleted).await?;
        }

        line(format!("{}/{} deleted", deleted.kind.to_lowercase(), deleted.name));
    }

    missing.map_or(Ok(ExitCode::SUCCESS), |error| Err(error.into()))
}

/// Options for a deletion. By default, owned objects are deleted too, and ranks get their
/// configured grace period.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeleteOptions {
    orphan: bool,
    grace_seconds: Option<u64>,
}

impl DeleteOptions {
    /// Kills the ranks without a grace period.
    pub(super) const IMMEDIATE: Self = Self { orphan: false, grace_seconds: Some(0) };
}

/// Deletes an object. The ranks of a job may still be stopping when this returns.
pub(super) async fn delete(
    client: &Client,
    namespace: &str,
    target: &Target,
    options: DeleteOptions,
) -> Result<api::Ref, muster_client::Error> {
    let request = api::DeleteRequest {
        kind: target.kind.clone(),
        namespace: namespace.to_owned(),
        name: target.name.clone(),
        orphan: options.orphan,
        grace_seconds: options.grace_seconds,
        ..api::DeleteRequest::default()
    };
    Ok(client.delete(request).await?.r#ref.unwrap_or_default())
}

/// Waits until an object that is being deleted is gone.
pub(super) async fn wait_until_gone(client: &Client, object: &api::Ref) -> Result<(), Failure> {
    let request = api::WatchRequest {
        kind: object.kind.clone(),
        namespace: object.namespace.clone(),
        name: object.name.clone(),
        ..api::WatchRequest::default()
    };
    let mut events = client.watch(request).await?;
    let mut spinner = None;
    let mut seen = false;
    while let Some(event) = events.next().await? {
        let is_target =
            event.object.and_then(|changed| changed.r#ref).is_some_and(|r| r.uid == object.uid);
        match (event.r#type, is_target) {
            (kind, true) if kind == i32::from(api::watch_event::Type::Deleted) => return Ok(()),
            (_, true) => seen = true,
            (kind, false) if kind == i32::from(api::watch_event::Type::Synced) => {
                if !seen {
                    return Ok(());
                }
                let message = format!("waiting for {} to be deleted", object.name);
                spinner.get_or_insert_with(|| Spinner::start(&message));
            }
            _ => {}
        }
    }
    Ok(())
}
