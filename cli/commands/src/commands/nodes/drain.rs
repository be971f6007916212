//! `muster nodes drain`: evicts all gangs, one after the other or all at once, until nothing runs
//! on the nodes any more.
//!
//! All nodes are cordoned first, so that an evicted gang is not scheduled on another one of them.
//! Every step can be repeated, so an interrupted drain can be started again.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, GangStage, api};
use muster_model::ErrorCode;

use super::args::Drain;
use super::change::{cordon_all, print_changes};
use super::only_copies::OnlyCopies;
use crate::cluster::objects::optional;
use crate::exit::{EXIT_TIMED_OUT, Failure};
use crate::output::{StatusBar, elapsed};
use crate::target::get_request;

/// How often to check the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A gang on the drained nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Gang {
    reference: api::Ref,
    phase: String,
    /// The first of these nodes with running ranks.
    node: String,
    /// How many ranks are running on these nodes.
    local_ranks: u32,
    replicas: u32,
    never_restarts: bool,
}

/// What is running on the nodes.
#[derive(Debug, Default)]
struct Remaining {
    /// By the job's uid.
    gangs: BTreeMap<String, Gang>,
    unreachable: Vec<String>,
}

pub(super) async fn run(client: &Client, args: &Drain) -> Result<ExitCode, Failure> {
    if args.data.move_data {
        let listing = crate::cluster::data::list(client, &[], false).await?;
        super::only_copies::require_same_release(listing, &args.names, args.data.to.as_ref())?;
    }

    let mut cordoned = Vec::new();
    if let Some(missing) = cordon_all(client, &args.names, true, &mut cordoned).await? {
        return Err(missing);
    }

    let mut status_bar = StatusBar::new();
    for name in &args.names {
        status_bar.print_message(&format!("node/{name} cordoned"));
    }

    let mut evicted = BTreeMap::new();
    let work = async {
        evict_all(client, args, &mut status_bar, &mut evicted).await?;
        if !args.data.move_data {
            return Ok(None);
        }
        let target = args.data.to.as_ref();
        OnlyCopies::relocate(client, &args.names, target, &status_bar).await.map(Some)
    };
    let started = std::time::Instant::now();
    let timeout = args.timeout.filter(|timeout| !timeout.is_zero());
    let ended = match timeout {
        None => work.await,
        Some(timeout) => match tokio::time::timeout(timeout, work).await {
            Ok(ended) => ended,
            Err(_) => Err(timed_out(client, args, timeout).await),
        },
    };
    let copies = match ended? {
        Some(mut copies) => {
            let left = timeout.unwrap_or(Duration::MAX).saturating_sub(started.elapsed());
            copies.move_logs(client, left, &status_bar).await;
            copies
        }
        None => OnlyCopies::find(client, &args.names).await,
    };

    for reference in evicted.values() {
        report_evicted(client, reference, &status_bar).await;
    }

    drop(status_bar);
    copies.warn(if args.data.move_data {
        "only the drained nodes have the following logs and curves"
    } else {
        "only the drained nodes have the following data, and jobs that mount these claims wait for \
         them. --move-data moves it to other nodes"
    });
    let has_outputs =
        copies.warn_of_outputs(client, "only the drained nodes have these outputs of runs").await;

    let mut drained = Vec::new();
    for name in &args.names {
        let mut node = client.get(get_request("node", "", name)).await?;
        if let Ok(mut object) = serde_json::from_slice::<serde_json::Value>(&node.json) {
            copies.add_to(name, &mut object["status"]);
            node.json = object.to_string().into();
        }
        drained.push((node, "drained".to_owned()));
    }

    print_changes(&drained, args.output.output)?;
    if has_outputs && args.data.move_data {
        let message = "some outputs were not moved; save them with `muster cp job://RUN DIRECTORY`";
        return Err(Failure::refused(ErrorCode::DATA_REFUSED, message));
    }
    Ok(ExitCode::SUCCESS)
}

/// Evicts gangs until nothing is running on the nodes.
async fn evict_all(
    client: &Client,
    args: &Drain,
    status_bar: &mut StatusBar,
    evicted: &mut BTreeMap<String, api::Ref>,
) -> Result<(), Failure> {
    let mut warned = Vec::new();
    loop {
        let remaining = fetch_remaining(client, &args.names).await?;
        if remaining.gangs.is_empty() {
            return Ok(());
        }

        for name in remaining.unreachable.iter().filter(|name| !warned.contains(*name)) {
            status_bar.print_message(&format!(
                "node {name} is unreachable, and its ranks may still be running: start its agent, \
                 or, if the machine is permanently gone, use `muster nodes remove {name}`"
            ));
        }

        warned = remaining.unreachable.clone();
        check_restart_policies(&remaining, args)?;
        for (uid, gang) in gangs_to_evict(&remaining, args, evicted) {
            let Gang { reference, local_ranks, replicas, .. } = gang;
            let kind = reference.kind.to_lowercase();
            if evicted.insert(uid.clone(), reference.clone()).is_none() {
                status_bar.print_message(&format!(
                    "evicting {kind}/{} in {} ({local_ranks} of {replicas} ranks on these nodes)",
                    reference.name, reference.namespace
                ));
            }
            evict(client, args, uid, &gang.node).await?;
        }

        status_bar.show(&progress_line(&remaining), false);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn fetch_remaining(client: &Client, names: &[String]) -> Result<Remaining, Failure> {
    let mut remaining = Remaining::default();
    for name in names {
        // If the node was removed in the meantime, nothing runs on it.
        let Some(reply) = optional(client.gangs_on(name).await)? else { continue };
        if !reply.reachable && !reply.gangs.is_empty() {
            remaining.unreachable.push(name.clone());
        }
        for gang in reply.gangs {
            let reference = gang.r#ref.unwrap_or_default();
            let entry = remaining.gangs.entry(reference.uid.clone()).or_insert_with(|| Gang {
                reference,
                phase: gang.gang_phase,
                node: name.clone(),
                local_ranks: 0,
                replicas: gang.replicas,
                never_restarts: gang.never_restarts,
            });
            entry.local_ranks += gang.here;
        }
    }
    Ok(remaining)
}

/// Returns the gangs to evict now: all of them, or one at a time. Gangs that were already stopping
/// before this drain are included if there is a new grace period.
fn gangs_to_evict<'s>(
    remaining: &'s Remaining,
    args: &Drain,
    evicted: &BTreeMap<String, api::Ref>,
) -> Vec<(&'s String, &'s Gang)> {
    let (stopping, running): (Vec<_>, Vec<_>) =
        remaining.gangs.iter().partition(|(_, gang)| is_stopping(gang));
    let batch_size = match (args.parallel, stopping.is_empty()) {
        (true, _) => running.len(),
        (false, true) => 1,
        (false, false) => 0,
    };
    let with_new_grace_period = stopping
        .into_iter()
        .filter(|(uid, _)| args.grace_period.is_some() && !evicted.contains_key(*uid));
    with_new_grace_period.chain(running.into_iter().take(batch_size)).collect()
}

fn is_stopping(gang: &Gang) -> bool {
    GangStage::named(&gang.phase) == Some(GangStage::Stopping)
}

/// Reports all jobs that must not restart, before any gang is evicted.
fn check_restart_policies(remaining: &Remaining, args: &Drain) -> Result<(), Failure> {
    // A gang in the phase Draining only waits for its last ranks, and does not restart.
    let would_restart = |gang: &&Gang| {
        !is_stopping(gang) && GangStage::named(&gang.phase) != Some(GangStage::Draining)
    };
    let refused = remaining.gangs.values().filter(|gang| gang.never_restarts).filter(would_restart);
    let names: Vec<String> = refused
        .map(|gang| format!("{}/{}", gang.reference.kind.to_lowercase(), gang.reference.name))
        .collect();
    if args.force || names.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(
        ErrorCode::CANNOT_EVICT,
        format!(
            "there are running jobs with restartPolicy Never: {}; an evicted gang starts again on \
             other nodes. Use --force to allow that, or wait until they have ended; the nodes stay \
             cordoned",
            names.join(", ")
        ),
    ))
}

async fn evict(
    client: &Client,
    args: &Drain,
    uid: &str,
    node: &str,
) -> Result<(), muster_client::Error> {
    let grace_ms =
        args.grace_period.map(|grace| u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
    let job_uid = uid.to_owned();
    let node = node.to_owned();
    client.evict_gang(api::EvictGangRequest { job_uid, node, grace_ms, force: args.force }).await
}

fn progress_line(remaining: &Remaining) -> String {
    let ranks: u32 = remaining.gangs.values().map(|gang| gang.local_ranks).sum();
    let mut names: Vec<&str> =
        remaining.gangs.values().take(4).map(|gang| &*gang.reference.name).collect();
    if remaining.gangs.len() > names.len() {
        names.push("...");
    }
    format!("{ranks} ranks of {} jobs left: {}", remaining.gangs.len(), names.join(", "))
}

async fn timed_out(client: &Client, args: &Drain, timeout: Duration) -> Failure {
    let mut message = format!("{} not drained within {}", args.names.join(", "), elapsed(timeout));
    if let Ok(remaining) = fetch_remaining(client, &args.names).await {
        if remaining.gangs.is_empty() && args.data.move_data {
            message += "; the moves that have started go on";
        } else {
            // Writing to a string cannot fail.
            let _ = write!(message, "; {}", progress_line(&remaining));
        }
    }
    Failure::refused(ErrorCode::TIMEOUT, message + "; the nodes stay cordoned")
        .with_exit(EXIT_TIMED_OUT)
}

/// Prints the state of an evicted job.
async fn report_evicted(client: &Client, reference: &api::Ref, status_bar: &StatusBar) {
    let kind = reference.kind.to_lowercase();
    let name = &reference.name;
    let request = api::ExplainRequest {
        kind: reference.kind.clone(),
        namespace: reference.namespace.clone(),
        name: name.clone(),
    };
    // The drain has succeeded, whatever happened to the job.
    let Ok(reply) = client.explain(request).await else { return };
    let summary = reply.summary.unwrap_or_default();
    let reason =
        if summary.detail.is_empty() { String::new() } else { format!(": {}", summary.detail) };
    status_bar.print_message(&format!("{kind}/{name} evicted, now {}{reason}", summary.phase));
}
