//! L2: the models of services.
//!
//! ```text
//!  provide (in the agent)                      muster fetch-model (one process for each task)
//!    fetched for this revision before? --no--> List: is it there, and which version?
//!    in the store?                     --no--> Receive from another node, or Download
//!    is it what the revision pins?     ------> Digest; if not, Receive from another node, or fail
//!    for a built-in server             ------> Inspect: which format, saved by which library?
//! ```
//!
//! Everything that follows a user's address or parses a model happens in the child process, under
//! a temporary account or that of the job.

mod child;
mod content;
pub mod data_sets;
mod fetcher;
mod format;
mod inspect;
mod language;
mod peers;
mod predictor;
mod provide;
mod server;
mod settings;
mod store;
mod task;
mod versions;

pub use child::TaskError;
pub use fetcher::{download_to, run};
pub use inspect::companions;
pub use inspect::onnx::ONNX_IMAGE;
pub use language::VLLM_IMAGE;
pub use provide::{Error, InPlaceModel, Node, Provided, RunLists, RunSource, is_needed, provide};
pub use settings::{is_fetch_setting, node_variables};
pub use store::{CacheLock, Store};

/// The subcommand of `muster` that calls [`run`].
pub const COMMAND: &str = "fetch-model";
