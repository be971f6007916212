//! L2: the agent daemon: processes, shims, environments, GPUs, logs.

pub mod agent;
mod bucket_identity;
pub mod runtime;

pub use muster_nccl::probe as cuda_probe;
pub use muster_shim::frame;

/// Runs this node's part of a check at the address `host`, with the limits that a replica has.
pub fn all_reduce(host: &str) -> std::process::ExitCode {
    muster_shim::machine::limits::raise();
    muster_nccl::run(host)
}
