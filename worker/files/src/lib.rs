//! The files of the jobs on one node: their workspaces, what they mount, and what they write.
//!
//! The runtime uses [`Files`]. `docs/development/files.md` describes the design.

mod bases;
pub mod directory;
mod downloads;
mod files;
mod folder;
mod inputs;
pub mod kept_tmp;
mod locks;
mod merge;
mod models;
mod names;
mod observed_run;
pub mod orphans;
mod queries;
mod restart;
pub mod rights;
mod saved;
mod search;
mod sent_matches;
mod shared;
mod sources;
mod trial_folder;

pub use bases::release as release_copy;
pub use directory::{ACCOUNTS_DIR, CLAIMS, GATHERED_CLAIMS_DIR, highest_account};
pub use files::Files;
pub use folder::NAME_FILE;
pub use kept_tmp::var_tmp_folder;
pub use locks::{CancelOnDrop, WorkLock, WorkLocks};
pub use merge::moved::{LIST_FILE, moved_list};
pub use merge::written_claims::gather::before_move as gather_before_move;
pub use merge::{MERGE_REQUEST_PREFIX, ORIGINALS_DIR, REPLACED_DIR};
pub use models::{MODELS_DIR, find_change as find_model_change};
pub use observed_run::{Found, Watch};
pub use orphans::ORPHANS_DIR;
pub use queries::{MovedOutputs, StoppedRun, WorkingFolder};
pub use saved::KEPT_DIR;
pub use shared::{Config, Key, Replicas};
pub use sources::{InputCopy, Inputs, Sources};
