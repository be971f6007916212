//! L2: an all-reduce that checks the health of nodes, over TCP and over NCCL.
//!
//! It runs as a separate process that the agent can kill, because CUDA and NCCL calls hang on the
//! very faults that it looks for.

mod cuda;
mod error;
mod gpus;
mod libraries;
mod node;
mod probe;
mod ring;
mod toolkit;

pub use libraries::{Libraries, Library, LoadError, Version, load_verbs};
pub use node::{Setup, run};
pub use probe::{CudaStart, probe};
