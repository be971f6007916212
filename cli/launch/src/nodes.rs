//! The resources of the nodes that a training could use.

use std::collections::BTreeMap;

use muster_machine::{self as machine, Overrides, default_node_name};
use muster_model::has_node_label;
use muster_model::{GpuVendor, ResourceName};

/// The capacity of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub gpus: u64,
    pub cores: u64,
}

/// A node that is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelledNode {
    pub size: Node,
    pub gpu_vendor: GpuVendor,
    /// Empty if they are not known.
    pub labels: BTreeMap<String, String>,
    /// The node's name, and what is wrong with its GPUs.
    pub gpu_fault: Option<String>,
}

impl LabelledNode {
    /// Whether this machine's host name selects the node.
    pub fn is_this_machine(&self) -> bool {
        default_node_name()
            .is_ok_and(|own| has_node_label(&self.labels, "kubernetes.io/hostname", own.as_str()))
    }
}

/// Returns the capacity of this machine, as an agent would report it.
pub fn this_machine() -> Vec<LabelledNode> {
    let Ok(machine) = machine::detect(&std::env::temp_dir(), &Overrides::default()) else {
        return Vec::new();
    };
    let gpu_vendor = GpuVendor::of(&machine.capacity);
    let size = Node {
        gpus: machine.capacity.get(&gpu_vendor.resource()),
        cores: machine.capacity.get(&ResourceName::cpu()) / 1000,
    };
    vec![LabelledNode { size, gpu_vendor, labels: BTreeMap::new(), gpu_fault: None }]
}
