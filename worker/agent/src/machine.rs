//! The agent's machine: its resources, and how much of them jobs may use.

mod capacity;
pub mod doctor;
mod gpu;
mod gpu_health;
mod gpu_offer;
mod interface;
mod overrides;
mod topology;
mod usage;
mod xid;

pub use capacity::{Error, Machine, detect, is_disk_full};
pub use gpu::Gpu;
pub(crate) use gpu::has_usable_gpus;
pub(crate) use gpu_health::{GpuActivity, GpuMonitor};
pub use gpu_offer::GpuOffer;
pub(crate) use interface::network_variables;
pub use muster_shim::machine::cgroup::Options as CgroupOptions;
pub use muster_shim::machine::socket;
pub use overrides::{Overrides, OverridesError};
pub(crate) use topology::topology;
pub(crate) use usage::{MachineMemory, memory, used};
pub use xid::InvalidXids;
pub(crate) use xid::{FatalXids, XidMonitor};
