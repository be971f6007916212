//! L2: the shim, a small process for each replica and generation that outlives the agent.
//!
//! It is the parent of everything that the replica runs, hosts its rendezvous store, collects its
//! output, and records its exit status. See
//! `docs/development/adr/0006-shim-per-replica-and-generation.md`.

mod children;
mod collector;
mod control;
mod curves;
mod deletions;
mod driver;
pub mod engine_gpus;
mod events;
mod exception;
mod exec;
mod failure;
mod files;
mod gpu_probe;
mod hosts;
mod image;
mod imports;
mod keeper;
pub mod kernels;
mod lease;
mod leases;
pub mod log_file;
pub mod log_line;
pub mod machine;
mod metrics;
pub mod monitor;
mod mounts;
pub mod mpi;
pub mod nccl_config;
mod network;
mod output;
mod ports;
pub mod private_ports;
mod probe;
mod program;
mod progress;
pub mod protocol;
mod python_stack;
mod ranks;
mod ray;
mod recipients;
pub mod record;
mod remote_shell;
mod shim;
mod signals;
mod spawn;
mod stacks;
pub mod standby;
mod start_directory;
mod store;
mod store_access;
mod supervisor;
mod termination_log;
mod terminations;
mod training;
pub mod warm;
pub mod watch;

pub use curves::points::PointReader;
pub use failure::{Failure, OrFailure};
pub use mounts::{
    can_get_files_back, gets_named_folders_back, has_own_tmp, named_below, named_entries, own_home,
    own_project, own_tmp, own_var_tmp,
};
pub use muster_host::{frame, installed};
pub use network::{Network, NetworkError, PushedMetric};
pub use probe::{PROBE_TIMEOUT_MESSAGE, PROBE_USER_AGENT, last_line};
pub use program::is_python;
pub use python_stack::{Frame, StackReader};
pub use remote_shell::{AGENT_SOCKET, BINARY_VARIABLE};
pub use shim::{log_error, run};
pub use signals::{Received, Signals};
pub use training::{ModuleCopy, Training};

/// The agent's socket for shims, in its data directory, which containers do not see.
pub const LIGHTHOUSE_SOCKET: &str = "lighthouse.sock";
