//! L2: the machine of a node: its resources, and how much of them jobs may use.

mod amd;
mod capacity;
mod cuda;
pub mod doctor;
mod extended;
mod gpu;
mod gpu_health;
mod gpu_offer;
mod idle_cores;
mod interface;
mod name;
mod overrides;
mod topology;
mod usage;
mod xid;

pub use amd::AmdGpu;
pub use capacity::detect_without_gpus;
pub use capacity::{Error, Machine, detect, is_disk_full};
pub use cuda::{CUDA_PROBE_COMMAND, cuda_error};
pub use gpu::Gpu;
pub use gpu::busy_cards;
pub use gpu_health::{CardFaults, Fault as GpuFault, GpuActivity, GpuMonitor, unusable_cards};
pub use gpu_offer::gpu_isolation_setting;
pub use gpu_offer::{GpuOffer, PREFERRED_GPUS_VARIABLE};
pub use idle_cores::IdleTime;
pub use interface::network_variables;
pub use muster_host::cgroup::Options as CgroupOptions;
pub use name::{default_node_name, node_name_of};
pub use overrides::{Overrides, OverridesError};
pub use topology::topology;
pub use usage::{MachineMemory, memory, used};
pub use xid::InvalidXids;
pub use xid::{FatalXid, FatalXids, XidMonitor};
