//! `muster nodes`

mod add;
pub(crate) mod args;
mod change;
mod check;
mod drain;
mod maintenance;
mod only_copies;
mod renamed;

use std::process::ExitCode;

use muster_client::api;
use muster_model::ErrorCode;

use self::args::{Nodes, NodesCommand};
use super::Daemons;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TableOptions, print_list};

pub(super) async fn run(
    global: &Global,
    mut args: Nodes,
    daemons: Daemons,
) -> Result<ExitCode, Failure> {
    // Check the command line before connecting.
    match &args.command {
        Some(NodesCommand::Label(args)) => return change::label(global, args).await,
        Some(NodesCommand::Taint(args)) => return change::taint(global, args).await,
        _ => {}
    }
    let client = connect(global)?;
    let names = match &mut args.command {
        Some(NodesCommand::Cordon(nodes)) => &mut nodes.names[..],
        Some(NodesCommand::Uncordon(args)) => &mut args.nodes.names,
        Some(NodesCommand::Check(args)) => &mut args.names,
        Some(NodesCommand::Drain(args)) => &mut args.names,
        Some(NodesCommand::Maintenance(args)) => &mut args.nodes,
        Some(NodesCommand::Remove(args)) => std::slice::from_mut(&mut args.name),
        _ => &mut [],
    };
    for name in names {
        *name = renamed::node_name(&client, name).await?;
    }

    match &args.command {
        Some(NodesCommand::Add(args)) => Box::pin(add::run(&client, args, daemons)).await,
        Some(NodesCommand::Cordon(nodes)) => change::cordon(&client, nodes, true).await,
        Some(NodesCommand::Uncordon(args)) if args.clear_faults => {
            change::clear_faults(&client, &args.nodes).await
        }
        Some(NodesCommand::Uncordon(args)) => change::cordon(&client, &args.nodes, false).await,
        Some(NodesCommand::Check(args)) => check::run(&client, args).await,
        Some(NodesCommand::Drain(args)) => drain::run(&client, args).await,
        Some(NodesCommand::Maintenance(args)) => maintenance::run(&client, args).await,
        Some(NodesCommand::Remove(args)) => only_copies::remove(&client, args).await,
        _ => {
            let request = api::ListRequest { kind: "nodes".into(), ..api::ListRequest::default() };
            let reply = match client.list(request).await {
                Err(error) if error.code() == Some(ErrorCode::PERMISSION_DENIED) => {
                    let message = format!("{error}. `muster queue` shows the free GPUs by model");
                    return Err(Failure::refused(ErrorCode::PERMISSION_DENIED, message));
                }
                reply => reply?,
            };
            let output = match args.command {
                Some(NodesCommand::List(output)) => output,
                _ => args.output,
            };
            print_list(&reply.items, TableOptions::of(output.output))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
