//! Chooses where the test runs, and with how many ranks and GPUs.

use muster_launch::nodes::LabelledNode;
use serde::Serialize;

use crate::commands::doctor::args::{Backend, GpuTestOptions};
use crate::exit::Failure;

const RANKS: u32 = 2;
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Layout {
    pub(super) backend: Backend,
    pub(super) nodes: u32,
    pub(super) ranks_per_node: u32,
    /// With gloo, the ranks hold GPUs only to test their isolation.
    pub(super) gpus_per_node: u32,
    pub(super) node_selector: Vec<String>,
}

impl Layout {
    /// `cluster_nodes` has those with the most GPUs first. It is empty if they are not known.
    pub(super) fn choose(
        options: &GpuTestOptions,
        cluster_nodes: &[LabelledNode],
    ) -> Result<Self, Failure> {
        let mut node_selector = options.node_selector.clone();
        if node_selector.is_empty() && options.nodes == 1 {
            node_selector.extend(cluster_nodes.iter().find_map(selector_of_this_machine));
        }

        let GpuTestOptions { backend, nodes, .. } = *options;
        let ranks_per_node = RANKS / nodes;
        let gpus_per_node = if backend == Backend::Nccl { ranks_per_node } else { 0 };
        let mut layout = Self { backend, nodes, ranks_per_node, gpus_per_node, node_selector };

        let selected: Vec<_> = cluster_nodes.iter().filter(|node| layout.selects(node)).collect();
        if selected.is_empty() {
            // A selector that matches nothing is refused when the job is built.
            return Ok(layout);
        }
        let Some(smallest) = selected.get(nodes as usize - 1) else {
            return Err(Failure::usage("--nodes 2: only one suitable node is ready"));
        };

        if smallest.size.gpus >= u64::from(ranks_per_node) {
            layout.gpus_per_node = ranks_per_node;
        } else if backend == Backend::Nccl && smallest.size.gpus == 1 {
            // NCCL refuses two ranks on one card.
            layout.ranks_per_node = 1;
            layout.gpus_per_node = 1;
        } else if backend == Backend::Nccl {
            return Err(Failure::usage(describe_shortage(&selected, nodes)));
        }
        Ok(layout)
    }

    pub(super) fn ranks(&self) -> usize {
        (self.nodes * self.ranks_per_node) as usize
    }

    fn selects(&self, node: &LabelledNode) -> bool {
        self.node_selector.iter().all(|text| {
            let Some((key, value)) = text.split_once('=') else { return false };
            muster_model::has_node_label(&node.labels, key, value)
        })
    }
}

/// Returns a selector for the node if it is this machine, and has GPUs or should have some.
fn selector_of_this_machine(node: &LabelledNode) -> Option<String> {
    if !node.is_this_machine() || node.size.gpus == 0 && node.gpu_fault.is_none() {
        return None;
    }
    Some(format!("{HOSTNAME_LABEL}={}", node.labels.get(HOSTNAME_LABEL)?))
}

fn describe_shortage(selected: &[&LabelledNode], nodes: u32) -> String {
    let mut without_gpus = selected.iter().filter(|node| node.size.gpus == 0);
    let problem = match without_gpus.find_map(|node| node.gpu_fault.as_deref()) {
        Some(fault) => format!("the GPUs cannot be used on {}", fault.trim_end_matches('.')),
        None if nodes == 1 => "no suitable node has a GPU".to_owned(),
        None => format!("there are not {nodes} suitable nodes with a GPU"),
    };
    format!("{problem}. To test all but CUDA and NCCL, use --backend gloo")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::Parser;
    use muster_launch::nodes::Node;
    use muster_model::GpuVendor;

    use super::*;
    use crate::commands::doctor::args::Doctor;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        doctor: Doctor,
    }

    /// Returns the ranks and the GPUs of each node.
    fn choose(flags: &str, gpus: &[u64]) -> Result<[u32; 2], String> {
        let node = |gpus: &u64| LabelledNode {
            size: Node { gpus: *gpus, cores: 8 },
            labels: BTreeMap::from([("cards".to_owned(), gpus.to_string())]),
            gpu_vendor: GpuVendor::Nvidia,
            gpu_fault: None,
        };
        let nodes: Vec<_> = gpus.iter().map(node).collect();
        let line = Line::parse_from(format!("doctor --gpu-test {flags}").split_whitespace());
        let layout =
            Layout::choose(&line.doctor.test, &nodes).map_err(|error| error.to_string())?;
        Ok([layout.ranks_per_node, layout.gpus_per_node])
    }

    #[test]
    fn the_test_takes_two_cards_or_the_only_one() {
        assert_eq!(choose("", &[8, 1]), Ok([2, 2]));
        assert_eq!(choose("", &[]), Ok([2, 2]));
        assert_eq!(choose("--node-selector cards=1", &[8, 1]), Ok([1, 1]));
        assert_eq!(choose("--nodes 2", &[8, 1]), Ok([1, 1]));
        assert_eq!(choose("--backend gloo", &[8]), Ok([2, 2]));
        assert_eq!(choose("--backend gloo", &[1]), Ok([2, 0]));
    }

    #[test]
    fn too_few_cards_or_nodes_are_refused() {
        assert!(choose("", &[0]).unwrap_err().contains("use --backend gloo"));
        assert!(choose("--nodes 2", &[8, 0]).unwrap_err().contains("not 2 suitable nodes"));
        assert!(choose("--nodes 2", &[8]).unwrap_err().contains("only one suitable node"));
    }

    #[test]
    fn options_of_the_test_are_refused_without_it() {
        assert!(Line::try_parse_from(["doctor"]).is_ok());
        assert!(Line::try_parse_from(["doctor", "--backend", "gloo"]).is_err());
    }
}
