//! L2: the agent daemon: processes, shims, environments, GPUs, logs.

pub mod agent;
pub mod machine;
pub mod runtime;

pub use muster_nccl::run as all_reduce;
pub use muster_shim::frame;
