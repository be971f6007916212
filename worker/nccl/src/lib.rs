//! L2: an all-reduce that proves nodes, over TCP and, where all have GPUs, over NCCL.
//!
//! It runs as a process of its own, which the agent can kill: calls of CUDA and NCCL hang on the faults that it looks for.

mod cuda;
mod error;
mod library;
mod node;
mod ring;

pub use library::search_path;
pub use node::run;
