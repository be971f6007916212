//! Lists, names and moves the data on nodes.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(crate) use muster_client::api::data_item::State;
use muster_client::{Client, Error, api};
use muster_disk::human_size;
use muster_model::ErrorCode;
use muster_model::data::DataKind;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::{StatusBar, counted};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_CONCURRENT_MOVES: usize = 4;
/// A node may have the logs of thousands of jobs, whose moves mostly wait for round trips.
const MAX_CONCURRENT_MOVES_OF_LOGS: usize = 32;
/// How often the progress is printed without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The number of items that a message lists.
const MAX_LISTED: usize = 20;

/// Lists the data on these nodes, or on all. With `refresh`, the nodes are asked first.
pub(crate) async fn list(
    client: &Client,
    nodes: &[String],
    refresh: bool,
) -> Result<api::ListDataReply, Error> {
    let nodes = nodes.to_vec();
    client.data(api::ListDataRequest { namespace: String::new(), nodes, refresh }).await
}

/// Returns the present state of an item.
pub(crate) fn find<'l>(
    listing: &'l api::ListDataReply,
    item: &api::DataItem,
) -> Option<&'l api::DataItem> {
    listing.items.iter().rfind(|found| found.data == item.data && found.node == item.node)
}

/// Returns the nodes whose free space is known, the one with the most first.
pub(crate) fn by_free_space(listing: &api::ListDataReply) -> Vec<String> {
    let mut nodes: Vec<_> = listing.nodes.iter().filter(|node| node.available.is_some()).collect();
    nodes.sort_by_key(|node| Reverse(node.available));
    nodes.into_iter().map(|node| node.name.clone()).collect()
}

/// Moves items, each to the first of `targets` that can take it, and returns them with their
/// targets. One that fails does not keep the others from being moved.
pub(crate) async fn move_all(
    client: &Client,
    items: Vec<api::DataItem>,
    targets: &[String],
    status_bar: &StatusBar,
) -> Result<Vec<api::DataItem>, Failure> {
    let mut moves = Moves { waiting: items.into(), ..Moves::default() };
    moves.run(client, targets, status_bar).await?;
    if moves.failures.is_empty() {
        return Ok(moves.moved);
    }
    let failures = moves.failures.join("\n  ");
    let message = format!("this data stays where it is:\n  {failures}");
    Err(Failure::refused(ErrorCode::DATA_REFUSED, message))
}

/// Moves as many items as it can within `limit`. Returns those, and why others have stayed.
pub(crate) async fn try_to_move(
    client: &Client,
    items: Vec<api::DataItem>,
    targets: &[String],
    limit: Duration,
    status_bar: &StatusBar,
) -> (Vec<api::DataItem>, Option<String>) {
    let mut moves = Moves { waiting: items.into(), ..Moves::default() };
    let problem = match tokio::time::timeout(limit, moves.run(client, targets, status_bar)).await {
        Ok(Ok(())) => moves.failures.pop(),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("the timeout has passed".to_owned()),
    };
    (moves.moved, problem)
}

#[derive(Debug, Default)]
struct Moves {
    waiting: VecDeque<api::DataItem>,
    running: Vec<api::DataItem>,
    moved: Vec<api::DataItem>,
    failures: Vec<String>,
}

impl Moves {
    async fn run(
        &mut self,
        client: &Client,
        targets: &[String],
        status_bar: &StatusBar,
    ) -> Result<(), Error> {
        let mut next_log = Instant::now() + LOG_INTERVAL;
        loop {
            self.start(client, targets, status_bar).await?;
            if self.running.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.poll(client).await?;

            let is_due = next_log <= Instant::now();
            if is_due {
                next_log = Instant::now() + LOG_INTERVAL;
            }
            status_bar.show(&self.progress(), is_due);
        }
    }

    async fn start(
        &mut self,
        client: &Client,
        targets: &[String],
        status_bar: &StatusBar,
    ) -> Result<(), Error> {
        let are_logs = self.waiting.iter().all(is_log);
        let limit = if are_logs { MAX_CONCURRENT_MOVES_OF_LOGS } else { MAX_CONCURRENT_MOVES };
        while self.running.len() < limit {
            // The copies of the same data take turns.
            let is_free =
                |item: &api::DataItem| self.running.iter().all(|running| running.data != item.data);
            let next = self.waiting.iter().position(is_free);
            let Some(mut item) = next.and_then(|index| self.waiting.remove(index)) else { break };

            let request = api::MoveDataRequest {
                data: item.data.clone(),
                node: item.node.clone(),
                targets: targets.to_vec(),
            };
            match client.start_move(request).await {
                Ok(api::MoveDataReply { target, is_nested }) => {
                    let size = size(&item);
                    status_bar
                        .print_message(&format!("moving {} ({size}) to {target}", describe(&item)));
                    if is_nested {
                        status_bar.print_message(&format!(
                            "warning: {target} has its own {}, so these files go into a new folder \
                             moved-from-{} in it, where jobs do not look for them",
                            name(&item),
                            item.node
                        ));
                    }
                    item.target = target;
                    self.running.push(item);
                }
                Err(error) if error.code() == Some(ErrorCode::DATA_REFUSED) => {
                    self.failures.push(error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn poll(&mut self, client: &Client) -> Result<(), Error> {
        let mut nodes: Vec<String> = self.running.iter().map(|item| item.node.clone()).collect();
        nodes.dedup();
        let listing = list(client, &nodes, false).await?;
        for mut item in std::mem::take(&mut self.running) {
            let failure = match find(&listing, &item) {
                Some(current) if current.state() == State::Moving => {
                    item.copied = current.copied;
                    self.running.push(item);
                    continue;
                }
                Some(current) if !current.last_error.is_empty() => current.last_error.as_str(),
                Some(current) if current.state() == State::Missing => "its node has been removed",
                _ => {
                    self.moved.push(item);
                    continue;
                }
            };
            self.failures.push(format!("{}: {failure}", describe(&item)));
        }
        Ok(())
    }

    fn progress(&self) -> String {
        let bytes = |item: &api::DataItem| item.bytes.unwrap_or(item.copied);
        let running = self.running.iter().map(|item| item.copied.min(bytes(item)));
        let done: u64 = self.moved.iter().map(bytes).chain(running).sum();
        let total = self.moved.iter().chain(&self.running).chain(&self.waiting).map(bytes).sum();
        let left = counted(self.running.len() + self.waiting.len(), "item");
        format!("moved {} of {}; {left} left", human_size(done), human_size(total))
    }
}

pub(crate) fn kind(item: &api::DataItem) -> Option<DataKind> {
    DataKind::named(&item.data.as_ref()?.kind)
}

pub(crate) fn is_log(item: &api::DataItem) -> bool {
    kind(item) == Some(DataKind::Logs)
}

pub(crate) fn namespace(item: &api::DataItem) -> &str {
    item.data.as_ref().map_or("", |data| &data.namespace)
}

pub(crate) fn place(item: &api::DataItem) -> &str {
    if item.node.is_empty() { "(shared)" } else { &item.node }
}

/// The name in commands, such as `claim/results` or `home`.
pub(crate) fn name(item: &api::DataItem) -> String {
    let kind = item.data.as_ref().map_or("", |data| &data.kind);
    if item.label.is_empty() { kind.to_owned() } else { format!("{kind}/{}", item.label) }
}

pub(crate) fn size(item: &api::DataItem) -> String {
    item.bytes.map_or_else(|| "unknown".to_owned(), human_size)
}

pub(crate) fn state_name(item: &api::DataItem) -> &'static str {
    match item.state() {
        State::Present => "present",
        State::Unreachable => "unreachable",
        State::Missing => "missing",
        State::Moving => "moving",
        State::Deleting => "deleting",
        State::Unspecified => "unknown",
    }
}

/// Describes an item, such as `claim/results of vision on node-1`.
pub(crate) fn describe(item: &api::DataItem) -> String {
    match namespace(item) {
        "" => format!("{} on {}", name(item), place(item)),
        namespace => format!("{} of {namespace} on {}", name(item), place(item)),
    }
}

/// Lists the first items for a message, one on each line.
pub(crate) fn lines(items: &[api::DataItem]) -> String {
    let listed = items.iter().take(MAX_LISTED);
    let mut lines: Vec<String> =
        listed.map(|item| format!("  {} ({})", describe(item), size(item))).collect();
    if items.len() > MAX_LISTED {
        let more = items.len() - MAX_LISTED;
        lines.push(format!("  and {more} more; `muster disk --cluster -o wide` lists all"));
    }
    lines.join("\n")
}

pub(crate) fn to_json(item: &api::DataItem) -> Value {
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    json!({
        "kind": item.data.as_ref().map(|data| &data.kind),
        "namespace": text(namespace(item)),
        "name": text(&item.label),
        "node": text(&item.node),
        "owner": text(&item.owner),
        "size": item.bytes,
        "outputsSize": item.output_bytes,
        "replacedSize": item.replaced_bytes,
        "isOfEarlierRuns": item.is_of_earlier_runs,
        "state": state_name(item),
        "onlyCopy": item.is_only_copy,
        "secondary": item.is_secondary,
        "target": text(&item.target),
        "error": text(&item.last_error),
    })
}
