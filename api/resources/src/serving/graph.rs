//! InferenceGraph (`serving.kserve.io/v1alpha1`): services that are chained, combined or chosen
//! from.

use std::collections::{BTreeMap, BTreeSet};

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::is_dns1035_label;
use muster_model::routes::{
    DEFAULT_TIMEOUT, Graph, GraphNode, GraphStep, NodeKind, ROOT_NODE, StepTarget, check_condition,
};
use serde_json::Value;

use super::service::check_route_name;
use super::values::{http_url, keyword, number, timeout};
use super::{INFO, READY, URL, schema};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::suggest::nearest;
use crate::resource::{Definition, InvalidName, Properties};

/// The most steps that a graph may have, and that one request may pass through.
const MAX_STEPS: usize = 256;
/// How deeply nodes may be nested.
const MAX_DEPTH: usize = 16;

pub(crate) struct InferenceGraph;

impl Definition for InferenceGraph {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "InferenceGraph",
                plural: "inferencegraphs",
                singular: "inferencegraph",
                short_names: &["ig"],
                categories: &["all"],
                ..INFO
            },
            columns: const { &[Column::NAME, URL, READY, Column::AGE] },
            spec: Some(&schema::GRAPH),
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        check_route_name(name)
    }

    fn check(&self, manifest: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = manifest.field("spec");
        let nodes = spec.field("nodes");
        let size: usize =
            nodes.entries().map(|(_, node)| node.field("steps").items().count().max(1)).sum();
        if size > MAX_STEPS {
            return findings
                .forbidden(nodes.path(), format!("a graph has at most {MAX_STEPS} steps"));
        }
        if !nodes.field(ROOT_NODE).is_set() {
            findings.required(nodes.field(ROOT_NODE).path(), "every request starts at this node");
        }
        let graph = read(&spec, findings);
        let mut walk = Walk { graph: &graph, path: Vec::new(), visited: BTreeSet::new(), steps: 0 };
        if let Err(problem) = walk.enter(ROOT_NODE) {
            return findings.forbidden(nodes.path(), problem.to_string());
        }
        for (_, node) in nodes.entries().filter(|(name, _)| !walk.visited.contains(name)) {
            findings.note(node.path(), "no request reaches this node");
        }
    }
}

/// Returns the graph of an accepted manifest.
pub fn graph_of(manifest: &Value) -> Graph {
    read(&JsonCursor::root(manifest).field("spec"), &mut Findings::default())
}

fn read(spec: &JsonCursor<'_>, findings: &mut Findings) -> Graph {
    let given = spec.field("nodes");
    let mut nodes = BTreeMap::new();
    for (name, node) in given.entries() {
        nodes.insert(name.to_owned(), read_node(&node, &given, findings));
    }
    Graph {
        nodes,
        timeout: timeout(&spec.field("timeout"), findings).unwrap_or(DEFAULT_TIMEOUT),
        step_timeout: timeout(&spec.field("routerTimeouts").field("serviceClient"), findings),
    }
}

fn read_node(node: &JsonCursor<'_>, nodes: &JsonCursor<'_>, findings: &mut Findings) -> GraphNode {
    let router = node.field("routerType");
    if router.nonempty().is_none() {
        findings.required(router.path(), "set it to Sequence, Splitter, Ensemble or Switch");
    }

    let kind = match keyword(&router, &["Sequence", "Splitter", "Ensemble", "Switch"], findings) {
        Some("Splitter") => NodeKind::Splitter,
        Some("Ensemble") => NodeKind::Ensemble,
        Some("Switch") => NodeKind::Switch,
        _ => NodeKind::Sequence,
    };

    let list = node.field("steps");
    if list.items().count() == 0 {
        findings.required(list.path(), "list at least one step");
    }

    let mut names = BTreeSet::new();
    let mut steps = Vec::new();
    for step in list.items() {
        let name = step.field("name");
        if let Some(text) = name.nonempty().filter(|text| !names.insert(*text)) {
            findings.duplicate(name.path(), text, "the steps of a node need different names");
        }
        steps.extend(read_step(&step, kind, nodes, findings));
    }

    let weights: Option<Vec<i64>> = list.items().map(|step| step.field("weight").int()).collect();
    let total = weights.map(|weights| weights.into_iter().fold(0, i64::saturating_add));
    if let Some(total) = total.filter(|total| kind == NodeKind::Splitter && *total != 100) {
        findings.invalid(list.path(), total, "the weights of a Splitter must add up to 100");
    }

    GraphNode { kind, steps }
}

fn read_step(
    step: &JsonCursor<'_>,
    kind: NodeKind,
    nodes: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Option<GraphStep> {
    let weight = step.field("weight");
    let condition = step.field("condition");
    match (kind, weight.is_set()) {
        (NodeKind::Splitter, false) => {
            findings.required(weight.path(), "give the step's percentage")
        }
        (NodeKind::Splitter, true) | (_, false) => {}
        (_, true) => findings.note(weight.path(), "only a Splitter uses weights"),
    }

    match (kind, condition.nonempty()) {
        (NodeKind::Splitter | NodeKind::Ensemble, Some(_)) => {
            findings.note(condition.path(), "only a Switch and a Sequence use conditions");
        }
        (NodeKind::Switch, None) => {
            findings.note(step.path(), "no request takes a step of a Switch that has no condition");
        }
        _ => {}
    }

    if let Some(text) = condition.nonempty()
        && let Err(rule) = check_condition(text)
    {
        findings.invalid(condition.path(), text, rule);
    }

    let data = step.field("data");
    if data.nonempty().is_some_and(|text| text != "$request" && text != "$response") {
        findings
            .note(data.path(), "only $request and $response are known; the step gets the request");
    }

    let is_hard = keyword(&step.field("dependency"), &["Soft", "Hard"], findings) == Some("Hard");
    let weight = number(&weight, 0..=100, findings).unwrap_or(0);
    Some(GraphStep {
        name: step.field("name").nonempty().map(str::to_owned),
        target: target(step, nodes, findings)?,
        weight,
        condition: condition.nonempty().map(str::to_owned),
        takes_response: data.text() == Some("$response"),
        maps_predictions: step.field("mapPredictionsToInstances").flag(),
        is_hard,
    })
}

fn target(
    step: &JsonCursor<'_>,
    nodes: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Option<StepTarget> {
    let [service, url, node] =
        ["serviceName", "serviceUrl", "nodeName"].map(|name| step.field(name));
    match (service.nonempty(), url.nonempty(), node.nonempty()) {
        (Some(name), None, None) if is_dns1035_label(name) => {
            return Some(StepTarget::Route(name.to_owned()));
        }
        (Some(name), None, None) => {
            findings.invalid(service.path(), name, "must be the name of an InferenceService");
        }
        (None, Some(_), None) => {
            return Some(StepTarget::Url(http_url(&url, findings)?.to_owned()));
        }
        (None, None, Some(name)) if nodes.field(name).is_set() => {
            return Some(StepTarget::Node(name.to_owned()));
        }
        (None, None, Some(name)) => {
            let known = nearest(name, nodes.entries().map(|(name, _)| name));
            let advice = known.map(|known| format!("; did you mean {known}?")).unwrap_or_default();
            findings.invalid(node.path(), name, format!("the graph has no such node{advice}"));
        }
        (None, None, None) => {
            findings.required(step.path(), "set serviceName, serviceUrl or nodeName")
        }
        _ => {
            findings.forbidden(step.path(), "set only one of serviceName, serviceUrl and nodeName")
        }
    }

    None
}

#[derive(Debug, thiserror::Error)]
enum ShapeError {
    #[error("the nodes form a cycle: {}", .0.join(" -> "))]
    Cycle(Vec<String>),
    #[error("nodes are nested at most {MAX_DEPTH} deep")]
    TooDeep,
    #[error("the paths of a graph have at most {MAX_STEPS} steps in all")]
    TooManySteps,
}

/// Follows every path of a graph, to find cycles and graphs that multiply a request without bounds.
struct Walk<'g> {
    graph: &'g Graph,
    /// The nodes that lead to the current one.
    path: Vec<&'g str>,
    visited: BTreeSet<&'g str>,
    steps: usize,
}

impl<'g> Walk<'g> {
    fn enter(&mut self, name: &'g str) -> Result<(), ShapeError> {
        if self.path.contains(&name) {
            let cycle = self.path.iter().copied().chain([name]);
            return Err(ShapeError::Cycle(cycle.map(str::to_owned).collect()));
        }
        if self.path.len() == MAX_DEPTH {
            return Err(ShapeError::TooDeep);
        }
        self.visited.insert(name);
        self.path.push(name);
        let graph = self.graph;
        for step in graph.nodes.get(name).into_iter().flat_map(|node| &node.steps) {
            self.steps += 1;
            if self.steps > MAX_STEPS {
                return Err(ShapeError::TooManySteps);
            }
            if let StepTarget::Node(next) = &step.target {
                self.enter(next)?;
            }
        }
        self.path.pop();
        Ok(())
    }
}
