//! What each symptom means for the node, and what its owner should do.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use muster_machine::GpuFault;
use muster_model::{NodeFault, NodeFaultKind};
use nvml_wrapper::error::NvmlError;
use serde::{Deserialize, Serialize};

use super::CALL_TIMEOUT;

/// "GPU has fallen off the bus."
const XID_CARD_LOST: u64 = 79;
const REBOOT: &str = "Drain and reboot the node.";
const CLEAR: &str = "`muster nodes uncordon NODE --clear-faults`";

/// The check and the device that a finding comes from. Each has at most one finding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::agent) enum Source {
    /// The first fatal XID of a card.
    Xid(u32),
    /// The state of a card, as the driver reports it.
    Card(u32),
    /// A MIG slice, by its index.
    Slice(u32),
    Driver,
    Cuda,
    Port(String),
    Script,
    /// The all-reduce of a node check among the node's own GPUs.
    AllReduce,
    /// A write to the data directory.
    Disk,
}

/// What a finding means for the node's GPUs, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::agent) enum Effect {
    None,
    /// The finding's GPUs are withdrawn, and their replicas get the time to save.
    Drain,
    /// The finding's GPUs are withdrawn, and their replicas are killed.
    Withdraw,
    /// As `Withdraw`, and the other GPUs take no new replicas either: NCCL opens every card of a
    /// node, so it cannot start beside a lost one.
    CloseNode,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::agent) struct Finding {
    pub(in crate::agent) fault: NodeFault,
    pub(in crate::agent) effect: Effect,
    /// The indices of the broken GPUs.
    pub(in crate::agent) gpus: BTreeSet<u32>,
    /// Whether the driver reports this until the card is reset, so that its end proves a reset.
    pub(in crate::agent) lasts_until_reset: bool,
}

impl Finding {
    fn new(kind: NodeFaultKind, effect: Effect, message: String, remedy: &str) -> Self {
        let fault = NodeFault { kind, message, remedy: remedy.to_owned() };
        Self { fault, effect, gpus: BTreeSet::new(), lasts_until_reset: false }
    }

    pub(in crate::agent) fn of_xid(card: u32, xid: u64, gpus: BTreeSet<u32>) -> Self {
        let (effect, remedy) = if xid == XID_CARD_LOST {
            (Effect::CloseNode, REBOOT.to_owned())
        } else {
            (Effect::Withdraw, format!("Reboot the node, or reset the card and then run {CLEAR}."))
        };
        let message = format!("GPU {card} has reported XID {xid}");
        Self { gpus, ..Self::new(NodeFaultKind::Gpu, effect, message, &remedy) }
    }

    pub(in crate::agent) fn of_card(card: u32, fault: &GpuFault, gpus: BTreeSet<u32>) -> Self {
        let reset = format!("Stop the agent, run `nvidia-smi -r -i {card}`, and start the agent.");
        let (effect, remedy) = match fault {
            GpuFault::Driver(NvmlError::GpuLost) | GpuFault::NeedsReboot => {
                (Effect::CloseNode, REBOOT)
            }
            GpuFault::NeedsDrain => (Effect::Drain, reset.as_str()),
            GpuFault::NeedsImexRecovery => {
                (Effect::Withdraw, "Recover the IMEX domain, and restart the agent.")
            }
            GpuFault::FabricPending | GpuFault::FabricFailed(_) => {
                (Effect::Withdraw, "Check the log of nvidia-fabricmanager.")
            }
            GpuFault::Driver(_) | GpuFault::NeedsReset => (Effect::Withdraw, reset.as_str()),
        };
        let lasts_until_reset = matches!(
            fault,
            GpuFault::NeedsReset
                | GpuFault::NeedsDrain
                | GpuFault::Driver(NvmlError::ResetRequired)
        );
        let message = format!("GPU {card}: {fault}");
        Self { gpus, lasts_until_reset, ..Self::new(NodeFaultKind::Gpu, effect, message, remedy) }
    }

    pub(in crate::agent) fn of_slice(card: u32, index: u32) -> Self {
        let message = format!("A MIG slice of GPU {card} no longer exists");
        let remedy = "Restart the agent, so that it offers the present slices.";
        Self {
            gpus: [index].into(),
            ..Self::new(NodeFaultKind::Gpu, Effect::Withdraw, message, remedy)
        }
    }

    pub(in crate::agent) fn of_broken_driver(error: &NvmlError) -> Self {
        let message = format!("The NVIDIA driver does not work: {error}");
        let remedy = "Reboot the node if the driver was just upgraded; otherwise run `muster \
                      doctor` there.";
        Self::new(NodeFaultKind::Driver, Effect::CloseNode, message, remedy)
    }

    pub(in crate::agent) fn of_blocked_driver() -> Self {
        let seconds = CALL_TIMEOUT.as_secs();
        let message = format!("The NVIDIA driver has not answered a call within {seconds} s");
        Self::new(NodeFaultKind::Driver, Effect::CloseNode, message, REBOOT)
    }

    pub(in crate::agent) fn of_cuda(error: &str) -> Self {
        let message = error.trim_end_matches('.').to_owned();
        Self::new(
            NodeFaultKind::Cuda,
            Effect::CloseNode,
            message,
            "The agent tries again every 30 s.",
        )
    }

    pub(in crate::agent) fn of_all_reduce(reason: &str) -> Self {
        let message = format!("A check of the node has failed ({reason})");
        let remedy = "Jobs still get its GPUs unless you run `muster nodes cordon NODE`. After \
                      the repair, run `muster nodes check NODE`.";
        Self::new(NodeFaultKind::Gpu, Effect::None, message, remedy)
    }

    pub(in crate::agent) fn of_port(name: &str) -> Self {
        let message = format!("Port {name} has lost its link");
        let remedy = format!("Check its cable and switch. If it is no longer used, run {CLEAR}.");
        Self::new(NodeFaultKind::Port, Effect::None, message, &remedy)
    }

    pub(in crate::agent) fn of_disk(data: &Path, error: &io::Error) -> Self {
        let message = format!("Files cannot be written in {}: {error}", data.display());
        let remedy = "Check the disk, its quota and the kernel's log.";
        Self::new(NodeFaultKind::HealthCheck, Effect::None, message, remedy)
    }

    pub(in crate::agent) fn of_script(message: String) -> Self {
        let remedy = "The node takes new jobs again once the check passes.";
        Self::new(NodeFaultKind::HealthCheck, Effect::None, message, remedy)
    }
}
