//! The agent's machine: its resources, and how much of them jobs may use.

mod amd;
mod capacity;
mod cuda;
pub mod doctor;
mod extended;
mod gpu;
mod gpu_health;
mod gpu_offer;
mod interface;
mod overrides;
mod topology;
mod usage;
mod xid;

pub use amd::AmdGpu;
pub(crate) use capacity::detect_without_gpus;
pub use capacity::{Error, Machine, detect, is_disk_full};
pub use cuda::{CUDA_PROBE_COMMAND, cuda_error};
pub use gpu::Gpu;
pub(crate) use gpu::busy_cards;
pub(crate) use gpu_health::{
    CardFaults, Fault as GpuFault, GpuActivity, GpuMonitor, unusable_cards,
};
pub(crate) use gpu_offer::gpu_isolation_setting;
pub use gpu_offer::{GpuOffer, PREFERRED_GPUS_VARIABLE};
pub(crate) use interface::network_variables;
pub use muster_shim::machine::cgroup::Options as CgroupOptions;
pub use muster_shim::machine::socket;
pub use overrides::{Overrides, OverridesError};
pub(crate) use topology::topology;
pub(crate) use usage::{MachineMemory, memory, used};
pub use xid::InvalidXids;
pub(crate) use xid::{FatalXid, FatalXids, XidMonitor};
