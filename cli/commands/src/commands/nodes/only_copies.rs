//! The data that exists only on nodes which are drained or removed.

use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use serde_json::{Value, json};

use super::args::Remove;
use crate::args::Format;
use crate::cluster::data;
use crate::commands::data::only_copies::only_on;
use crate::exit::Failure;
use crate::jobs::written;
use crate::output::{StatusBar, line, print_message, print_value};

/// What has become of the only copies on some nodes.
#[derive(Debug, Default)]
pub(super) struct OnlyCopies {
    remaining: Vec<api::DataItem>,
    moved: Vec<api::DataItem>,
    /// The logs that are listed only as sums, as all are until their node is cordoned.
    summed_logs: Vec<api::DataItem>,
    /// Whether all nodes have listed their data.
    is_complete: bool,
    /// The nodes to which data is moved, the preferred one first.
    targets: Vec<String>,
}

impl OnlyCopies {
    /// Finds the only copies. It does not fail, because commands must go on without them.
    pub(super) async fn find(client: &Client, nodes: &[String]) -> Self {
        match data::list(client, nodes, true).await {
            Ok(listing) => {
                for node in listing.nodes.iter().filter(|node| !node.problem.is_empty()) {
                    print_message(format!(
                        "node {} may have more data than is known: {}",
                        node.name, node.problem
                    ));
                }
                let is_summed_log = |item: &&api::DataItem| {
                    data::is_log(item)
                        && !data::namespace(item).is_empty()
                        && item.data.as_ref().is_some_and(|data| data.name == item.label)
                };
                let summed_logs = listing.items.iter().filter(is_summed_log).cloned().collect();
                let is_complete = listing.nodes.iter().all(|node| node.problem.is_empty());
                Self {
                    remaining: select(listing, nodes),
                    summed_logs,
                    is_complete,
                    ..Self::default()
                }
            }
            Err(error) => {
                print_message(format!("warning: the data on the nodes is unknown: {error}"));
                Self::default()
            }
        }
    }

    /// Moves the only copies from cordoned nodes to `target`, or to those with the most free space.
    /// It leaves the logs for [`Self::move_logs`].
    pub(super) async fn relocate(
        client: &Client,
        nodes: &[String],
        target: Option<&String>,
        status_bar: &StatusBar,
    ) -> Result<Self, Failure> {
        let listing = data::list(client, &[], true).await?;
        let is_unknown =
            |node: &&api::NodeDisk| nodes.contains(&node.name) && !node.problem.is_empty();
        if let Some(api::NodeDisk { name, problem, .. }) = listing.nodes.iter().find(is_unknown) {
            let message = format!("the data of node {name} cannot be moved: {problem}");
            return Err(Failure::refused(ErrorCode::DATA_REFUSED, message));
        }

        let targets = target.map_or_else(|| data::by_free_space(&listing), |to| vec![to.clone()]);
        let (logs, others) = select(listing, nodes).into_iter().partition(data::is_log);
        let moved = data::move_all(client, others, &targets, status_bar).await?;
        Ok(Self { remaining: logs, moved, summed_logs: Vec::new(), is_complete: true, targets })
    }

    /// Moves the logs that can be moved within `limit`. The others cause only a warning, because
    /// nearly every node has logs, also in a cluster that cannot move anything.
    pub(super) async fn move_logs(
        &mut self,
        client: &Client,
        limit: Duration,
        status_bar: &StatusBar,
    ) {
        let logs = self.remaining.clone();
        let (moved, problem) =
            data::try_to_move(client, logs, &self.targets, limit, status_bar).await;
        self.remaining
            .retain(|log| moved.iter().all(|it| it.data != log.data || it.node != log.node));
        self.moved.extend(moved);
        if let Some(problem) = problem {
            status_bar.print_message(&format!("warning: not all logs were moved: {problem}"));
        }
    }

    /// Lists the remaining copies below a heading, if there are any.
    pub(super) fn warn(&self, heading: &str) {
        if !self.remaining.is_empty() {
            print_message(format!("warning: {heading}:\n{}", data::lines(&self.remaining)));
        }
    }

    /// Names the overwritten outputs whose copies remain, which are stored with the logs of their
    /// runs. Returns whether there are any.
    pub(super) async fn warn_of_outputs(&self, client: &Client, heading: &str) -> bool {
        let logs = self.remaining.iter().filter(|item| data::is_log(item));
        let job = |item: &api::DataItem| api::Ref {
            namespace: data::namespace(item).to_owned(),
            name: item.label.clone(),
            ..api::Ref::default()
        };
        written::warn_of_only_copies(client, logs.map(job).collect(), heading).await
    }

    /// Adds `onlyCopies` and `movedData` of one node to a JSON object.
    pub(super) fn add_to(&self, node: &str, object: &mut Value) {
        for (field, items) in [("onlyCopies", &self.remaining), ("movedData", &self.moved)] {
            object[field] =
                items.iter().filter(|item| item.node == node).map(data::to_json).collect();
        }
    }
}

/// Refuses to move the data of `nodes` if all possible targets run another release.
pub(super) fn require_same_release(
    listing: api::ListDataReply,
    nodes: &[String],
    target: Option<&String>,
) -> Result<(), Failure> {
    let (sources, mut targets): (Vec<_>, Vec<_>) =
        listing.nodes.into_iter().partition(|node| nodes.contains(&node.name));
    targets.retain(|node| target.is_none_or(|name| *name == node.name));
    for api::NodeDisk { name, release, .. } in sources {
        if let Some(other) = targets.first()
            && targets.iter().all(|node| node.release != release)
            && listing
                .items
                .iter()
                .any(|it| it.node == name && it.is_only_copy && !data::is_log(it))
        {
            let message = format!(
                "the data of node {name} cannot be moved, because it runs Muster {release} and \
                 node {} runs {}; upgrade the older agent in place, which keeps its files and its \
                 jobs",
                other.name, other.release
            );
            return Err(Failure::refused(ErrorCode::DATA_REFUSED, message));
        }
    }
    Ok(())
}

fn select(listing: api::ListDataReply, nodes: &[String]) -> Vec<api::DataItem> {
    let mut items = listing.items;
    items.retain(|item| item.is_only_copy && nodes.contains(&item.node));
    // The copy that jobs follow must get a node first, because it cannot go into a subdirectory.
    items.sort_by_key(|item| item.is_secondary);
    items
}

/// `muster nodes remove`
pub(super) async fn remove(client: &Client, args: &Remove) -> Result<ExitCode, Failure> {
    let name = &args.name;
    let nodes = std::slice::from_ref(name);
    let mut copies = OnlyCopies::find(client, nodes).await;
    // Logs must not prevent the removal of a node that is lost.
    let has_logs = copies.remaining.iter().any(data::is_log) || !copies.summed_logs.is_empty();
    let has_others = !copies.remaining.iter().all(data::is_log);
    if args.data.move_data && (has_others || has_logs && copies.is_complete) {
        client.cordon_node(name, true).await?;
        let status_bar = StatusBar::new();
        copies = OnlyCopies::relocate(client, nodes, args.data.to.as_ref(), &status_bar).await?;
        copies.move_logs(client, Duration::MAX, &status_bar).await;
        let moved = if copies.remaining.is_empty() { ", and its data has been moved" } else { "" };
        status_bar.print_message(&format!("node/{name} is cordoned{moved}"));
    }

    // A coordinator that cannot list data sets is too old to have any, or fails the removal too.
    for version in only_on(client, name).await.unwrap_or_default() {
        if args.data.move_data {
            let message = format!(
                "no other node keeps the data set {version}; `muster data show` says how far its \
                 second copy is. Wait for that, or accept the loss by leaving out --move-data"
            );
            return Err(Failure::refused(ErrorCode::DATA_REFUSED, message));
        }
        print_message(format!("warning: no other node keeps the data set {version}"));
    }
    copies.warn_of_outputs(client, "only this node has these outputs of runs").await;
    if let Err(error) = client.remove_node(name).await {
        copies.warn("only this node has the following data, which --move-data moves");
        return Err(error.into());
    }
    copies.warn(
        "only this node had the following data. It is missing until the machine joins again, or \
         until `muster disk delete` accepts its loss",
    );
    if !copies.summed_logs.is_empty() {
        let logs = data::lines(&copies.summed_logs);
        print_message(format!("warning: these logs and curves were not moved:\n{logs}"));
    }

    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let mut removed = json!({"name": name});
            copies.add_to(name, &mut removed);
            print_value(&removed, format)?;
        }
        Format::Name => line(format!("node/{name}")),
        Format::Table | Format::Wide => line(format!("node/{name} removed")),
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_is_refused_only_if_its_data_has_no_target_of_the_same_release() {
        let is_allowed = |releases: [&str; 3], target: Option<&str>, is_only_copy| {
            let node = |(name, release): (&str, &str)| api::NodeDisk {
                name: name.into(),
                release: release.into(),
                ..api::NodeDisk::default()
            };
            let listing = api::ListDataReply {
                nodes: ["a", "b", "c"].into_iter().zip(releases).map(node).collect(),
                items: vec![api::DataItem { node: "a".into(), is_only_copy, ..Default::default() }],
                ..api::ListDataReply::default()
            };
            require_same_release(listing, &["a".into()], target.map(String::from).as_ref()).is_ok()
        };
        assert!(!is_allowed(["0.7", "0.8", "0.8"], None, true));
        assert!(is_allowed(["0.7", "0.8", "0.8"], None, false));
        assert!(is_allowed(["0.7", "0.8", "0.7"], None, true));
        assert!(!is_allowed(["0.7", "0.8", "0.7"], Some("b"), true));
    }
}
