//! `muster disk move` and `muster disk delete`.

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use muster_model::data::DataKind;
use serde_json::Value;

use super::args::{Delete, Move};
use crate::args::{Format, Global};
use crate::cluster::data::{self, POLL_INTERVAL, State};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{StatusBar, line, print_message, print_value};

pub(super) async fn relocate(global: &Global, args: &Move) -> Result<ExitCode, Failure> {
    let wanted = Wanted::parse(&args.data, global, args.node.as_deref())?;
    let client = connect(global)?;
    let listing = data::list(&client, &[], true).await?;
    let item = wanted.only_one(wanted.find(&listing)?, "")?;

    let targets = match &args.to {
        Some(to) if *to == item.node => {
            print_message(format!("{} is already there", data::describe(&item)));
            return print(&[item], "unchanged", args.output.output);
        }
        Some(to) => vec![to.clone()],
        None => data::by_free_space(&listing),
    };
    let moved = data::move_all(&client, vec![item], &targets, &StatusBar::new()).await?;
    print(&moved, "moved", args.output.output)
}

pub(super) async fn delete(global: &Global, args: &Delete) -> Result<ExitCode, Failure> {
    let wanted = Wanted::parse(&args.data, global, args.node.as_deref())?;
    let client = connect(global)?;
    let mut items = wanted.find(&data::list(&client, &[], true).await?)?;
    if !args.all_nodes {
        items = vec![wanted.only_one(items, ", or all with --all-nodes")?];
    }

    // Homes, and the outputs of jobs, may have the same name but different ids.
    for copies in items.chunk_by(|first, second| first.data == second.data) {
        let nodes = copies.iter().map(|item| item.node.clone()).collect();
        client.delete_data(copies[0].data.clone().unwrap_or_default(), nodes).await?;
    }
    for item in &items {
        wait_until_deleted(&client, item).await?;
    }
    print(&items, "deleted", args.output.output)
}

async fn wait_until_deleted(client: &Client, item: &api::DataItem) -> Result<(), Failure> {
    loop {
        let listing = data::list(client, std::slice::from_ref(&item.node), false).await?;
        let Some(current) = data::find(&listing, item) else { return Ok(()) };
        if current.state() != State::Deleting {
            if current.last_error.is_empty() {
                // A job has created it again.
                return Ok(());
            }
            let message = format!("{}: {}", data::describe(item), current.last_error);
            return Err(Failure::refused(ErrorCode::DATA_REFUSED, message));
        }
        if listing.nodes.iter().any(|node| !node.problem.is_empty()) {
            print_message(format!("node {} deletes the files if it comes back", item.node));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print(items: &[api::DataItem], action: &str, format: Format) -> Result<ExitCode, Failure> {
    match format {
        Format::Json | Format::Yaml => {
            print_value(&items.iter().map(data::to_json).collect::<Value>(), format)?;
        }
        Format::Name => {
            for item in items {
                line(data::name(item));
            }
        }
        Format::Table | Format::Wide => {
            for item in items {
                let target = if item.target.is_empty() {
                    String::new()
                } else {
                    format!(" to {}", item.target)
                };
                line(format!("{} {action}{target}", data::describe(item)));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The data that a command line names.
struct Wanted<'a> {
    name: &'a str,
    namespace: &'a str,
    node: Option<&'a str>,
}

impl<'a> Wanted<'a> {
    fn parse(name: &'a str, global: &'a Global, node: Option<&'a str>) -> Result<Self, Failure> {
        let kind = name.split_once('/').map_or(name, |(kind, _)| kind);
        if DataKind::named(kind).is_none() || name == DataKind::Claim.as_str() {
            return Err(Failure::usage(format!(
                "{name:?} names no data; write claim/NAME or home, as `muster disk -o wide` does"
            )));
        }
        Ok(Self { name, namespace: &global.namespace, node })
    }

    /// Returns the copies of the data, of which there is at least one.
    fn find(&self, listing: &api::ListDataReply) -> Result<Vec<api::DataItem>, Failure> {
        let is_wanted = |item: &&api::DataItem| {
            let namespace = data::namespace(item);
            data::name(item) == self.name
                && (namespace == self.namespace || namespace.is_empty())
                && self.node.is_none_or(|node| node == item.node)
        };
        let items: Vec<_> = listing.items.iter().filter(is_wanted).cloned().collect();
        if !items.is_empty() {
            return Ok(items);
        }
        let place = self.node.map_or("any node".to_owned(), |node| format!("node {node}"));
        let message = format!(
            "namespace {} has no {} on {place}; `muster disk --cluster -o wide` lists the data",
            self.namespace, self.name
        );
        Err(Failure::not_found(message))
    }

    fn only_one(
        &self,
        mut items: Vec<api::DataItem>,
        alternative: &str,
    ) -> Result<api::DataItem, Failure> {
        // The files that a move has left behind are about to disappear.
        if items.iter().any(|item| item.state() != State::Deleting) {
            items.retain(|item| item.state() != State::Deleting);
        }
        if items.len() == 1 || self.node.is_some() {
            return Ok(items.swap_remove(0));
        }
        let nodes: Vec<&str> = items.iter().map(data::place).collect();
        Err(Failure::usage(format!(
            "{} has copies on {}; choose one with --node{alternative}",
            self.name,
            nodes.join(", ")
        )))
    }
}
