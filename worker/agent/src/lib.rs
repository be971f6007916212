//! L2: the agent daemon: processes, shims, environments, GPUs, logs.

pub mod agent;
mod engine;
mod grpc_probe;
mod lighthouse;
pub mod machine;
mod monitor;
mod progress;
mod pushed_metrics;
pub mod runtime;
pub mod shim;

pub use muster_nccl::run as all_reduce;
pub use muster_shim::frame;
