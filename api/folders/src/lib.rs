//! L2: scans, transfers, stores and unpacks the folders that are sent to nodes with jobs.
//!
//! A folder consists of a list of its entries and the contents of its files. Both are stored as
//! parts, each named by its SHA-256, so that only the parts that the receiver lacks
//! are transferred.
//!
//! All other files travel as a [`tree`], which needs no digests in advance.

mod arrivals;
pub mod base;
mod boot_stamp;
mod cache;
mod content;
mod copies;
mod digest_cache;
mod error;
mod fetch;
mod list;
mod model_files;
pub mod outputs;
mod parallel;
mod parts;
mod scan;
mod serve;
pub mod sets;
mod settings;
mod store;
mod stored_tree;
pub mod tree;
mod unpacked;
mod writer;

pub use arrivals::Arrivals;
pub use cache::{FolderCache, WhenBusy};
pub use content::Content;
pub use error::Error;
pub use fetch::{FetchError, fetch, receive};
pub use list::{Entry, EntryKind, List};
pub use model_files::ModelFiles;
pub use muster_blobs::Digest;
pub use parts::PartReceiver;
pub use scan::observed::{SourcesAtStart, StoredCode};
pub use scan::root::{
    contains_home, is_home, is_project, is_withheld_home, repository_of, source_root,
};
pub use scan::secrets::{file_without_secrets, has_secret_name, may_be_redacted};
pub use scan::tracked::tracked_files;
pub use scan::{Additions, Limits, Scan};
pub use serve::FolderSource;
pub use settings::SettingsFormat;
pub use store::{CacheLock, Store};
pub use writer::FolderWriter;

#[cfg(test)]
mod tests;
