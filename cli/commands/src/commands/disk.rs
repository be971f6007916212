//! `muster disk`: the data on the nodes of a cluster, and the caches on this machine.

pub(crate) mod args;
mod caches;
mod change;
mod clean;
mod prune;
mod report;
mod saved_files;

use std::process::ExitCode;
use std::time::Duration;

use muster_client::api;

use self::args::{Disk, DiskCommand};
use super::Daemons;
use crate::args::{Format, Global};
use crate::connect::{active_login, connect, data_dir};
use crate::exit::Failure;
use crate::node_paths::AGENT_DIRECTORY;
use crate::output::print_message;

pub(super) async fn run(
    global: &Global,
    args: &Disk,
    daemons: Daemons,
) -> Result<ExitCode, Failure> {
    let args = match &args.command {
        Some(DiskCommand::Move(args)) => return change::relocate(global, args).await,
        Some(DiskCommand::Delete(args)) => return change::delete(global, args).await,
        Some(DiskCommand::Prune(args)) => return prune::run(global, args).await,
        Some(DiskCommand::Clean(args)) => return clean::run(global, args.output).await,
        Some(DiskCommand::List(args)) => args,
        None => &args.list,
    };

    let format = args.output.output;
    let asks_for_cluster = args.cluster || args.team.is_some() || !args.nodes.is_empty();
    if !asks_for_cluster && !is_workstation(global)? {
        caches::print(global, format, daemons)?;
        if matches!(format, Format::Table | Format::Wide) {
            mention_leftovers(global).await;
            print_message("`muster disk --cluster` shows claims, homes and logs by node and team");
        }
        return Ok(ExitCode::SUCCESS);
    }

    let request = api::ListDataRequest {
        namespace: args.team.clone().unwrap_or_default(),
        nodes: args.nodes.clone(),
        refresh: true,
    };
    let reply = match async { Ok(connect(global)?.data(request).await?) }.await {
        Ok(reply) => reply,
        // The command works without a cluster.
        Err::<_, Failure>(error) if !asks_for_cluster => {
            print_message(format!("only this machine is shown: {error}"));
            caches::print(global, format, daemons)?;
            return Ok(ExitCode::SUCCESS);
        }
        Err(error) => return Err(error),
    };
    report::print(&reply, format)?;
    if !asks_for_cluster
        && matches!(format, Format::Table | Format::Wide)
        && let Some(runs) = caches::saved_runs(global)?
    {
        let size = muster_disk::human_size(runs.size);
        print_message(format!(
            "saved runs take {size} on this machine, in {}",
            runs.path.display()
        ));
    }
    for node in args.nodes.iter().filter(|node| reply.items.iter().all(|item| item.node != **node))
    {
        print_message(format!("no node named {node} has data that is shown to you"));
    }
    Ok(ExitCode::SUCCESS)
}

/// The caches of a machine are shown also while its coordinator is down.
async fn mention_leftovers(global: &Global) {
    const LISTING_TIMEOUT: Duration = Duration::from_secs(2);
    let Ok(client) = connect(global) else { return };
    let request = api::ListDataRequest { refresh: true, ..api::ListDataRequest::default() };
    if let Ok(Ok(listing)) = tokio::time::timeout(LISTING_TIMEOUT, client.data(request)).await {
        report::mention_leftovers(&listing);
    }
}

/// Whether this machine uses a cluster, and has no agent or coordinator of its own.
fn is_workstation(global: &Global) -> Result<bool, Failure> {
    let data = data_dir(global)?;
    // A directory that cannot be read may be that of a daemon.
    let may_exist = |name: &str| data.join(name).try_exists().unwrap_or(true);
    if may_exist(AGENT_DIRECTORY) || may_exist("coordinator") {
        return Ok(false);
    }
    Ok(global.server.is_some() || active_login(global)?.is_some())
}
