//! Checks a maintenance window against the time and the nodes, which its admission does not know.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::maintenance::MaintenanceWindow;
use muster_model::{FieldError, FieldPath, Problem, Reason};
use serde::Deserialize;

use crate::command::PutObject;
use crate::draft::Draft;

#[derive(Deserialize)]
struct Manifest {
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    end: Option<String>,
    nodes: Option<BTreeSet<Option<String>>>,
    node_selector: Option<BTreeMap<String, Option<String>>>,
}

/// Refuses a window that would have no effect.
pub(super) fn check(draft: &Draft<'_>, put: &PutObject) -> Result<(), Reason> {
    let invalid =
        |errors| Reason::Invalid { object: format!("MaintenanceWindow {}", put.key.name), errors };
    let Manifest { spec } = serde_json::from_str(&put.json).map_err(|error| {
        let path = FieldPath::root().field("spec");
        invalid(vec![FieldError::new(path, Problem::Forbidden, error.to_string())])
    })?;
    // The replacement of an unreadable window is checked like a new one.
    let old = draft.object(&put.key).and_then(|old| old.spec::<Spec>(&put.key).ok());
    let old = old.unwrap_or_default();

    let mut errors = Vec::new();
    let mut refuse = |field: &str, advice: String| {
        let path = FieldPath::root().field("spec").field(field);
        errors.push(FieldError::new(path, Problem::Forbidden, advice));
    };

    let end = spec.end.as_ref().and_then(|text| text.parse::<jiff::Timestamp>().ok());
    let now = i64::try_from(draft.now.0).unwrap_or(i64::MAX);
    if spec.end != old.end && end.is_some_and(|end| end.as_millisecond() <= now) {
        let advice = "the window is in the past; to end a window early, delete it";
        refuse("end", advice.to_owned());
    }

    let window = nodes_of(spec);
    let old_window = nodes_of(old);
    let added = window.nodes.difference(&old_window.nodes);
    let unknown: Vec<&str> =
        added.map(String::as_str).filter(|name| draft.base.node_id(name).is_none()).collect();
    let mut nodes = draft.base.tables().nodes.iter();
    if !unknown.is_empty() {
        let names = unknown.join(", ");
        refuse("nodes", format!("no node is named {names}; `muster nodes` lists the nodes"));
    } else if window != old_window
        && !window.selector.is_empty()
        && !nodes.any(|(_, node)| window.covers(node.name.as_str(), &node.all_labels()))
    {
        let advice = "none of the nodes has these labels; `muster describe node NAME` shows them";
        refuse("nodeSelector", advice.to_owned());
    }

    if errors.is_empty() {
        return Ok(());
    }
    Err(invalid(errors))
}

/// Returns a window without times that covers the nodes of a `spec`.
fn nodes_of(spec: Spec) -> MaintenanceWindow {
    let nodes = spec.nodes.into_iter().flatten().flatten().collect();
    let labels = spec.node_selector.into_iter().flatten();
    let selector = labels.filter_map(|(key, value)| Some((key, value?))).collect();
    MaintenanceWindow { nodes, selector, ..MaintenanceWindow::default() }
}
