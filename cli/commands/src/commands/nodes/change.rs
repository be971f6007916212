//! Cordon, uncordon, label and taint.

use std::fmt::Display;
use std::process::ExitCode;
use std::str::FromStr;

use muster_client::{Client, api};
use muster_model::{LabelChange, TaintChange};

use super::args::{NodeChanges, NodeNames};
use crate::args::{Format, Global};
use crate::cluster::nodes::faults_of;
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{TableOptions, line, print_list, print_message, print_one};

pub(super) async fn cordon(
    client: &Client,
    nodes: &NodeNames,
    cordon: bool,
) -> Result<ExitCode, Failure> {
    let mut changed_nodes = Vec::new();
    let refused = cordon_all(client, &nodes.names, cordon, &mut changed_nodes).await?;
    print_changes(&changed_nodes, nodes.output.output)?;
    refused.map_or(Ok(ExitCode::SUCCESS), Err)
}

/// Clears the past faults of nodes, uncordons them, and names the faults that remain.
pub(super) async fn clear_faults(client: &Client, nodes: &NodeNames) -> Result<ExitCode, Failure> {
    let mut changed_nodes = Vec::new();
    for name in &nodes.names {
        let node = client.clear_node_faults(name).await?.node.unwrap_or_default();
        for fault in faults_of(&decode(&node.json)?) {
            print_message(format!("node {name} still has a fault: {}", fault.message));
        }
        changed_nodes.push((node, "uncordoned, past faults cleared".to_owned()));
    }
    print_changes(&changed_nodes, nodes.output.output)?;
    Ok(ExitCode::SUCCESS)
}

/// Cordons or uncordons nodes. Of the errors for nodes that do not exist, the last is returned and
/// the others are printed.
pub(super) async fn cordon_all(
    client: &Client,
    names: &[String],
    cordon: bool,
    changed_nodes: &mut Vec<(api::Object, String)>,
) -> Result<Option<Failure>, Failure> {
    let word = if cordon { "cordoned" } else { "uncordoned" };
    let mut missing: Option<Failure> = None;
    for name in names {
        match client.cordon_node(name, cordon).await {
            Ok(reply) => {
                let already = if reply.changed { "" } else { "already " };
                changed_nodes.push((reply.node.unwrap_or_default(), format!("{already}{word}")));
            }
            Err(error) if error.is_not_found() => {
                if let Some(earlier) = missing.replace(error.into()) {
                    print_message(earlier.to_string());
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(missing)
}

pub(super) async fn label(global: &Global, args: &NodeChanges) -> Result<ExitCode, Failure> {
    let changes: Vec<LabelChange> = parse(&args.changes)?;
    let removes = changes.iter().all(|change| change.value.is_none());
    let changes = changes.into_iter();
    let client = connect(global)?;
    let request = api::LabelNodeRequest {
        name: super::renamed::node_name(&client, &args.name).await?,
        changes: changes.map(|c| api::LabelChange { key: c.key, value: c.value }).collect(),
        overwrite: args.overwrite,
        brief: is_brief(args),
        ..api::LabelNodeRequest::default()
    };
    let reply = client.label_node(request).await?;
    let action = match (reply.changed, removes) {
        (false, _) => "not labeled",
        (true, true) => "unlabeled",
        (true, false) => "labeled",
    };
    finish(reply, action, args)
}

pub(super) async fn taint(global: &Global, args: &NodeChanges) -> Result<ExitCode, Failure> {
    let changes: Vec<TaintChange> = parse(&args.changes)?;
    let removes = changes.iter().all(|change| matches!(change, TaintChange::Remove { .. }));
    let client = connect(global)?;
    let request = api::TaintNodeRequest {
        name: super::renamed::node_name(&client, &args.name).await?,
        changes: changes.into_iter().map(to_wire).collect(),
        overwrite: args.overwrite,
        brief: is_brief(args),
        ..api::TaintNodeRequest::default()
    };
    let reply = client.taint_node(request).await?;
    let action = match (reply.changed, removes) {
        (false, _) => "not tainted",
        (true, true) => "untainted",
        (true, false) => "tainted",
    };
    finish(reply, action, args)
}

fn to_wire(change: TaintChange) -> api::TaintChange {
    match change {
        TaintChange::Set(taint) => api::TaintChange {
            key: taint.key,
            value: taint.value,
            effect: taint.effect.as_str().into(),
            remove: false,
        },
        TaintChange::Remove { key, effect } => api::TaintChange {
            key,
            value: String::new(),
            effect: effect.map(|effect| effect.as_str().to_owned()).unwrap_or_default(),
            remove: true,
        },
    }
}

/// Whether only the name of the node is printed.
fn is_brief(args: &NodeChanges) -> bool {
    matches!(args.output.output, Format::Table | Format::Wide)
}

fn finish(reply: api::NodeReply, action: &str, args: &NodeChanges) -> Result<ExitCode, Failure> {
    let changed_nodes = [(reply.node.unwrap_or_default(), action.to_owned())];
    print_changes(&changed_nodes, args.output.output)?;
    Ok(ExitCode::SUCCESS)
}

/// Parses all changes, or returns all errors.
fn parse<T: FromStr>(texts: &[String]) -> Result<Vec<T>, Failure>
where
    T::Err: Display,
{
    let mut problems = Vec::new();
    let mut changes = Vec::new();
    for text in texts {
        match text.parse::<T>() {
            Ok(change) => changes.push(change),
            Err(error) => problems.push(error.to_string()),
        }
    }
    if problems.is_empty() { Ok(changes) } else { Err(Failure::usage(problems.join("\n  "))) }
}

/// Prints what was done to each node, or the changed nodes themselves in JSON and YAML.
pub(super) fn print_changes(
    changes: &[(api::Object, String)],
    format: Format,
) -> Result<(), Failure> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_errors_are_reported_at_once() {
        let texts = ["zone=a", "b c=d", "plain", "x=-"].map(ToOwned::to_owned);
        let error = parse::<LabelChange>(&texts).unwrap_err().to_string();
        assert_eq!(error.lines().count(), 3, "{error}");
        let texts = ["a:NoExecute", "a=b", "a:Never"].map(ToOwned::to_owned);
        let error = parse::<TaintChange>(&texts).unwrap_err().to_string();
        assert_eq!(error.lines().count(), 2, "{error}");
    }
}
