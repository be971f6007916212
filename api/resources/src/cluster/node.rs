//! Node (`v1`): a machine that has an agent.

use muster_apimachinery::{Column, ResourceInfo, Verb};
use muster_model::StatusConditions;
use serde_json::Value;

use crate::resource::{Definition, Properties};
use crate::source::Source;

pub(crate) struct Node;

impl Definition for Node {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Node",
                plural: "nodes",
                singular: "node",
                short_names: &["no"],
                verbs: &[Verb::Get, Verb::List, Verb::Patch, Verb::Watch],
                ..ResourceInfo::CLUSTER
            },
            source: Source::Nodes,
            columns: const {
                &[
                    Column::NAME,
                    Column::text("Status", |node, _| status(node).into()),
                    Column::text("Roles", |_, _| "<none>".into()),
                    Column::AGE,
                    Column::at("Version", "/status/nodeInfo/kubeletVersion"),
                    Column::text("Internal-IP", |node, _| {
                        let address = node["status"]["addresses"][0]["address"].as_str();
                        address.filter(|text| !text.is_empty()).unwrap_or("<none>").into()
                    })
                    .wide(),
                ]
            },
            ..Properties::DEFAULT
        }
    }
}

fn status(node: &Value) -> String {
    let is_ready = StatusConditions::of(node).holds("Ready");
    let mut status = String::from(if is_ready { "Ready" } else { "NotReady" });
    if node["spec"]["unschedulable"] == true {
        status.push_str(",SchedulingDisabled");
    }
    status
}
