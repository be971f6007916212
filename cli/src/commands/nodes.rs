//! `muster nodes`

mod change;
mod check;
mod drain;

use std::process::ExitCode;

use muster_client::api;

use crate::args::{Format, Global, Nodes, NodesCommand};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TableOptions, line, print_list, print_one};

pub(super) async fn run(global: &Global, args: &Nodes) -> Result<ExitCode, Failure> {
    // Check the command line before connecting.
    match &args.command {
        Some(NodesCommand::Label(args)) => return change::label(global, args).await,
        Some(NodesCommand::Taint(args)) => return change::taint(global, args).await,
        _ => {}
    }
    let client = connect(global)?;
    match &args.command {
        Some(NodesCommand::Cordon(nodes)) => change::cordon(&client, nodes, true).await,
        Some(NodesCommand::Uncordon(nodes)) => change::cordon(&client, nodes, false).await,
        Some(NodesCommand::Check(args)) => check::run(&client, args).await,
        Some(NodesCommand::Drain(args)) => drain::run(&client, args).await,
        Some(NodesCommand::Remove { name }) => {
            client.remove_node(name).await?;
            line(format!("node/{name} removed"));
            Ok(ExitCode::SUCCESS)
        }
        _ => {
            let request = api::ListRequest { kind: "nodes".into(), ..api::ListRequest::default() };
            let reply = client.list(request).await?;
            print_list(&reply.items, TableOptions::of(args.output.output))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Prints what was done to each node, or the changed nodes themselves in JSON and YAML.
fn print_changes(changes: &[(api::Object, String)], format: Format) -> Result<(), Failure> {
    match (format, changes) {
        (Format::Table | Format::Wide, _) => {
            for (node, action) in changes {
                let name = node.r#ref.as_ref().map_or("", |reference| &reference.name);
                line(format!("node/{name} {action}"));
            }
            Ok(())
        }
        (_, [(only, _)]) => print_one(only, format),
        _ => {
            let nodes: Vec<api::Object> = changes.iter().map(|(node, _)| node.clone()).collect();
            print_list(&nodes, TableOptions::of(format))
        }
    }
}
