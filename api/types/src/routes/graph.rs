//! Graphs that combine the responses of several routes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::time::Millis;

/// The node at which every request starts.
pub const ROOT_NODE: &str = "root";
const MAX_CONDITION_BYTES: usize = 256;

/// Checks that a GJSON path is cheap to evaluate. A path can otherwise multiply its input at each
/// of its parts, in the coordinator's memory.
///
/// # Errors
/// The rule that the path breaks.
pub fn check_condition(path: &str) -> Result<(), &'static str> {
    // The contents of strings are compared, not evaluated.
    let syntax: String = path.split('"').step_by(2).collect();
    let is_plain = |text: &str| !text.contains(['@', '[', '{']);
    if path.len() > MAX_CONDITION_BYTES {
        Err("must have at most 256 characters")
    } else if is_plain(syntax.strip_prefix("[@this]").unwrap_or(&syntax))
        && path.matches(['@', '[', '{']).count() <= 4
    {
        Ok(())
    } else {
        Err("may use neither modifiers nor multipaths, except [@this] at its start")
    }
}

/// A graph without cycles, which includes [`ROOT_NODE`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Graph {
    pub nodes: BTreeMap<String, GraphNode>,
    /// How long a request may take in all.
    pub timeout: Millis,
    /// How long one call of a route or a URL may take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step_timeout: Option<Millis>,
}

/// A node of a [`Graph`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GraphNode {
    pub kind: NodeKind,
    pub steps: Vec<GraphStep>,
}

/// Which of its steps a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeKind {
    /// One after the other, until a condition does not match the previous response.
    Sequence,
    /// One, drawn by weight.
    Splitter,
    /// All at once. The response is an object with an entry for each.
    Ensemble,
    /// The first whose condition matches the request.
    Switch,
}

/// A step of a [`GraphNode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GraphStep {
    /// The step's key in the response of an ensemble, which otherwise is its index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub target: StepTarget,
    /// The step's weight in a splitter.
    pub weight: u32,
    /// A GJSON path that must exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Whether a step of a sequence gets the previous response, and not the node's request.
    pub takes_response: bool,
    /// Whether `predictions` of the previous response is renamed to `instances`.
    pub maps_predictions: bool,
    /// Whether a failure of the step is the response of its node.
    pub is_hard: bool,
}

/// What a step calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepTarget {
    /// A route of the graph's namespace, at its `predict_path`.
    Route(String),
    /// A URL, which may name a route of the graph's namespace.
    Url(String),
    /// Another node of the graph.
    Node(String),
}
