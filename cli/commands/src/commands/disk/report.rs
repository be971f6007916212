//! Shows the data on the nodes of a cluster.

use std::collections::BTreeMap;

use muster_client::api;
use muster_disk::human_size;
use muster_model::data::DataKind;
use serde_json::{Value, json};

use crate::args::Format;
use crate::cluster::data::{self, State};
use crate::exit::Failure;
use crate::output::{TextTable, counted, line, print_message, print_rows, print_value};

/// The columns of sizes, and the kinds of data that each of them sums.
const COLUMNS: [(&str, &[DataKind]); 9] = [
    ("HOMES", &[DataKind::Home]),
    ("CLAIMS", &[DataKind::Claim]),
    ("OUTPUTS", &[DataKind::Outputs]),
    ("ARTIFACTS", &[DataKind::Artifacts, DataKind::ArtifactCopies]),
    ("MODELS", &[DataKind::Model]),
    ("DATA-SETS", &[DataKind::DataSet]),
    ("LOGS", &[DataKind::Logs]),
    ("CACHES", &[DataKind::Folders, DataKind::Cache]),
    ("TOTAL", &DataKind::ALL),
];

pub(super) fn print(listing: &api::ListDataReply, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => print_value(&to_json(listing), format)?,
        Format::Name => {
            for item in &listing.items {
                line(data::name(item));
            }
        }
        Format::Table => print_rows(&summary(listing)),
        Format::Wide => print_rows(&details(listing)),
    }

    if matches!(format, Format::Table | Format::Wide) {
        mention_leftovers(listing);
    }
    // Scripts take any message of the plain listing for a problem.
    if matches!(format, Format::Wide)
        && let Some(sizes) = coordinator_sizes(listing)
    {
        print_message(sizes);
    }
    for node in listing.nodes.iter().filter(|node| !node.problem.is_empty()) {
        print_message(format!(
            "warning: the numbers of node {} may be outdated or incomplete: {}",
            node.name, node.problem
        ));
    }
    let missing = listing.items.iter().filter(|item| item.state() == State::Missing);
    let missing: Vec<api::DataItem> = missing.cloned().collect();
    if !missing.is_empty() {
        print_message(format!(
            "warning: this data is missing; `muster disk delete NAME --node NODE` accepts its \
             loss:\n{}",
            data::lines(&missing)
        ));
    }
    Ok(())
}

/// Says what accumulates besides the present jobs' data, and how to free it.
pub(super) fn mention_leftovers(listing: &api::ListDataReply) {
    for message in leftovers(listing) {
        print_message(message);
    }
}

fn leftovers(listing: &api::ListDataReply) -> Vec<String> {
    let mut messages = Vec::new();
    let items: Vec<_> = listing.items.iter().filter(|item| item.is_of_earlier_runs).collect();
    if !items.is_empty() {
        let size = sum(&items);
        messages.push(format!("earlier runs take {size}; see `muster disk prune --help`"));
    }
    messages.extend(listing.nodes.iter().filter_map(held_jobs));

    let sizes = listing.items.iter().filter_map(|item| Some((item.replaced_bytes?, item)));
    let bytes: u64 = sizes.clone().map(|(bytes, _)| bytes).sum();
    if let Some((1.., largest)) = sizes.max_by_key(|(bytes, _)| *bytes) {
        messages.push(format!(
            "files that restarts have replaced take {} in .muster-replaced/originals, most of all \
             in {}; they stay until you delete that folder",
            human_size(bytes),
            data::describe(largest)
        ));
    }
    messages
}

fn coordinator_sizes(listing: &api::ListDataReply) -> Option<String> {
    let coordinator = listing.coordinator.as_ref()?;
    Some(format!(
        "the coordinator's database takes {}, and its folders {}; `muster disk clean` frees unused \
         caches",
        human_size(coordinator.database_bytes),
        human_size(coordinator.folder_bytes)
    ))
}

fn held_jobs(node: &api::NodeDisk) -> Option<String> {
    let held = node.held_jobs.as_ref()?;
    let first = held.names.first()?;
    let name = &node.name;
    Some(format!(
        "retention keeps {}, such as {first}, until it can ask node {name}, which is unreachable; \
         bring it back, remove it with `muster nodes remove {name}`, or use `muster delete`",
        counted(held.count as usize, "expired job")
    ))
}

/// One row for each node and team.
fn summary(listing: &api::ListDataReply) -> TextTable {
    let items = Vec::from_iter(listing.items.iter().flat_map(split_off_outputs));
    let mut groups: BTreeMap<(&str, &str), Vec<&api::DataItem>> = BTreeMap::new();
    for item in &items {
        groups.entry((data::place(item), data::namespace(item))).or_default().push(item);
    }
    let free: BTreeMap<&str, u64> =
        listing.nodes.iter().filter_map(|node| Some((&*node.name, node.available?))).collect();

    let mut header = vec!["NODE", "TEAM"];
    header.extend(COLUMNS.map(|(title, _)| title));
    header.extend((!free.is_empty()).then_some("FREE"));

    let mut rows = Vec::new();
    for ((node, team), items) in groups {
        let mut row = vec![node.to_owned(), or_dash(team)];
        for (_, kinds) in COLUMNS {
            let is_counted =
                |item: &&api::DataItem| data::kind(item).is_some_and(|kind| kinds.contains(&kind));
            row.push(sum(&items.iter().copied().filter(is_counted).collect::<Vec<_>>()));
        }
        if !free.is_empty() {
            row.push(free.get(node).map_or_else(|| "-".to_owned(), |bytes| human_size(*bytes)));
        }
        rows.push(row);
    }
    TextTable { header, rows }
}

/// Returns an item, and apart from it the copies of outputs that a node keeps among its logs.
fn split_off_outputs(item: &api::DataItem) -> Vec<api::DataItem> {
    if item.output_bytes == 0 {
        return vec![item.clone()];
    }
    let rest = item.bytes.map(|bytes| bytes.saturating_sub(item.output_bytes));
    let kind = DataKind::Outputs.to_string();
    let data = item.data.clone().map(|data| api::DataName { kind, ..data });
    vec![
        api::DataItem { bytes: rest, ..item.clone() },
        api::DataItem { data, bytes: Some(item.output_bytes), ..item.clone() },
    ]
}

/// Formats the size of some items. What is missing or not measured does not count as empty.
fn sum(items: &[&api::DataItem]) -> String {
    let present = items.iter().filter(|item| item.state() != State::Missing);
    let sizes: Vec<Option<u64>> = present.map(|item| item.bytes).collect();
    let known = human_size(sizes.iter().flatten().sum());
    if items.is_empty() {
        "-".to_owned()
    } else if sizes.is_empty() {
        "missing".to_owned()
    } else if sizes.iter().all(Option::is_none) {
        "unknown".to_owned()
    } else if sizes.contains(&None) {
        format!("> {known}")
    } else {
        known
    }
}

/// One row for each item.
fn details(listing: &api::ListDataReply) -> TextTable {
    let row = |item: &api::DataItem| {
        vec![
            data::place(item).to_owned(),
            or_dash(data::namespace(item)),
            data::name(item),
            or_dash(&item.owner),
            data::size(item),
            status(item),
        ]
    };
    let mut rows: Vec<Vec<String>> = listing.items.iter().map(row).collect();
    rows.sort();
    TextTable { header: vec!["NODE", "TEAM", "DATA", "OWNER", "SIZE", "STATUS"], rows }
}

fn status(item: &api::DataItem) -> String {
    let mut words = vec![data::state_name(item).to_owned()];
    if item.state() == State::Moving {
        words = vec![format!("moving to {}", item.target)];
    } else if !item.target.is_empty() {
        words.push(format!("also on {}", item.target));
    }
    if item.is_secondary {
        words.push("jobs use another copy".into());
    } else if item.is_only_copy {
        words.push("only copy".into());
    }
    if item.output_bytes > 0 {
        words.push(format!("{} are copies of outputs", human_size(item.output_bytes)));
    }
    if let Some(bytes @ 1..) = item.replaced_bytes {
        words.push(format!("{} in .muster-replaced/originals", human_size(bytes)));
    }
    words.join(", ")
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// One element for each node, with the fields of a budget of this machine and some more.
fn to_json(listing: &api::ListDataReply) -> Value {
    let mut places: BTreeMap<&str, Vec<&api::DataItem>> =
        listing.nodes.iter().map(|node| (&*node.name, Vec::new())).collect();
    for item in &listing.items {
        places.entry(&item.node).or_default().push(item);
    }

    // Scripts expect only places of data in the list, so each of them has this field.
    let coordinator = listing
        .coordinator
        .map(|disk| json!({"databaseSize": disk.database_bytes, "foldersSize": disk.folder_bytes}));
    let place = |(name, items): (&str, Vec<&api::DataItem>)| {
        let node = listing.nodes.iter().find(|node| node.name == name);
        let present = items.iter().filter(|item| item.state() != State::Missing);
        let size: u64 = present.filter_map(|item| item.bytes).sum();
        let (caches, others): (Vec<&api::DataItem>, Vec<&api::DataItem>) =
            items.into_iter().partition(|item| data::kind(item) == Some(DataKind::Cache));
        let caches: BTreeMap<&str, Option<u64>> =
            caches.iter().map(|item| (&*item.label, item.bytes)).collect();
        let caches = caches.iter().map(|(name, size)| json!({"name": name, "size": size}));
        let held = node.and_then(|node| node.held_jobs.as_ref());
        json!({
            "node": (!name.is_empty()).then_some(name),
            "problem": node.map(|node| &node.problem).filter(|problem| !problem.is_empty()),
            "capacity": node.and_then(|node| node.capacity),
            "available": node.and_then(|node| node.available),
            "budget": null,
            "size": size,
            "caches": caches.collect::<Value>(),
            "data": others.into_iter().map(data::to_json).collect::<Value>(),
            "heldJobs": held.map(|held| json!({"count": held.count, "names": held.names})),
            "coordinator": coordinator,
        })
    };
    places.into_iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_unmeasured_data_is_not_shown_as_empty() {
        let item = |bytes, state: State| api::DataItem {
            bytes,
            state: state.into(),
            ..api::DataItem::default()
        };
        let present = item(Some(2_000), State::Present);
        let unmeasured = item(None, State::Present);
        let missing = item(Some(5_000), State::Missing);

        assert_eq!(sum(&[]), "-");
        assert_eq!(sum(&[&missing]), "missing");
        assert_eq!(sum(&[&unmeasured]), "unknown");
        assert_eq!(sum(&[&present, &unmeasured]), "> 2.0 kB");
        assert_eq!(sum(&[&present, &present, &missing]), "4.0 kB");
    }

    #[test]
    fn leftovers_are_named_and_those_that_an_older_cluster_does_not_report_are_unknown() {
        let mut listing = api::ListDataReply {
            nodes: vec![api::NodeDisk { name: "gpu-3".into(), ..Default::default() }],
            items: vec![api::DataItem { node: "gpu-3".into(), ..Default::default() }],
            coordinator: None,
        };
        assert!(leftovers(&listing).is_empty());
        let json = to_json(&listing).to_string();
        for field in ["heldJobs", "coordinator", "replacedSize"] {
            assert!(json.contains(&format!("\"{field}\":null")), "{json}");
        }

        let names = vec!["vision/fit".into()];
        listing.nodes[0].held_jobs = Some(api::HeldJobs { count: 2, names });
        listing.items[0].replaced_bytes = Some(3_000);
        listing.coordinator = Some(api::CoordinatorDisk { database_bytes: 4_000, folder_bytes: 0 });
        let text = leftovers(&listing).join("\n") + &coordinator_sizes(&listing).unwrap();
        for part in [
            "2 expired jobs, such as vision/fit",
            "`muster nodes remove gpu-3`",
            "3.0 kB in .muster-replaced/originals",
            "database takes 4.0 kB",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
