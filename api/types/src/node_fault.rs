//! Faults of a node's hardware, as its agent finds them.

use serde::{Deserialize, Serialize};

/// The part of a node that has a fault. Each kind is a condition of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeFaultKind {
    /// A GPU card.
    Gpu,
    /// The GPU driver, which does not start or does not answer.
    Driver,
    /// CUDA, which does not start although the driver answers.
    Cuda,
    /// A network port that has lost its link.
    Port,
    /// Whatever the health check of the node's owner tests.
    HealthCheck,
}

impl NodeFaultKind {
    pub const ALL: [Self; 5] = [Self::Gpu, Self::Driver, Self::Cuda, Self::Port, Self::HealthCheck];

    /// The type of the node's condition, and the reason of its event.
    pub fn condition(self) -> &'static str {
        match self {
            Self::Gpu => "GpuFault",
            Self::Driver => "GpuDriverFault",
            Self::Cuda => "CudaFault",
            Self::Port => "NetworkPortFault",
            Self::HealthCheck => "HealthCheckFailed",
        }
    }

    /// Returns the kind with this [`Self::condition`].
    pub fn of_condition(condition: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.condition() == condition)
    }

    /// Whether such a fault makes GPUs unusable.
    pub fn affects_gpus(self) -> bool {
        matches!(self, Self::Gpu | Self::Driver | Self::Cuda)
    }
}

/// A fault of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeFault {
    pub kind: NodeFaultKind,
    /// A clause that names the device and its symptom, such as `GPU 0 has reported XID 48`.
    pub message: String,
    /// A sentence that tells the node's owner what to do.
    pub remedy: String,
}
