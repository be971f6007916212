//! Shows the indexes of an array in a few lines, however many there are.

use muster_client::api;
use serde_json::{Value, json};

use crate::output::{TextTable, line, print_rows};

const MAX_LIST_BYTES: usize = 100;
const MAX_DETAILED_INDEXES: usize = 20;

/// Cuts off a long list at a comma.
pub(crate) fn abridged(list: &api::IndexList) -> String {
    match list.text.get(..MAX_LIST_BYTES).and_then(|start| start.rsplit_once(',')) {
        Some((start, _)) => format!("{start},... (-o json lists all)"),
        None => list.text.clone(),
    }
}

pub(crate) fn to_json(list: &api::IndexList) -> Value {
    json!({"count": list.count, "indexes": list.text})
}

fn lists(array: &api::ArraySummary) -> impl Iterator<Item = (&'static str, &api::IndexList)> {
    let all = [
        ("waiting", &array.waiting),
        ("running", &array.running),
        ("succeeded", &array.succeeded),
        ("failed", &array.failed),
        ("cancelled", &array.cancelled),
    ];
    all.into_iter().filter_map(|(state, list)| Some((state, list.as_ref()?)))
}

pub(crate) fn summary_json(array: &api::ArraySummary) -> Value {
    let mut value = json!({"parallelism": array.parallelism});
    for (state, list) in lists(array) {
        value[state] = to_json(list);
    }
    value
}

/// Prints the indexes in each state, and details of the first that have failed or are running.
pub(crate) fn print(array: &api::ArraySummary, replicas: &[api::ReplicaSummary], has_ended: bool) {
    line(format!("\nIndexes (at most {} at a time):", array.parallelism));
    let rows = lists(array).filter(|(_, list)| list.count > 0).map(|(state, list)| {
        let state = if has_ended && state == "waiting" { "unfinished" } else { state };
        vec![format!("  {state}"), list.count.to_string(), abridged(list)]
    });
    print_rows(&TextTable { header: vec!["  STATE", "COUNT", "INDEXES"], rows: rows.collect() });

    let mut rows = Vec::new();
    for list in [&array.failed, &array.running].into_iter().flatten() {
        let Ok(indexes) = list.text.parse::<muster_model::ArrayIndexes>() else { continue };
        for index in indexes.iter().take(MAX_DETAILED_INDEXES / 2) {
            let Some(replica) = replicas.iter().find(|replica| replica.index == Some(index)) else {
                continue;
            };
            let api::ReplicaSummary { name, phase, node, detail, .. } = replica.clone();
            rows.push(vec![format!("  {index}"), name, phase, node, detail]);
        }
    }
    if !rows.is_empty() {
        line("\nThe first failed and running indexes:");
        print_rows(&TextTable {
            header: vec!["  INDEX", "REPLICA", "PHASE", "NODE", "DETAIL"],
            rows,
        });
    }
}
