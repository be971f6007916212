//! L2: folders that travel to nodes: read, compared, kept and unpacked.
//!
//! A folder is a list of its entries and the bytes of its files. All of these are parts, called by the SHA-256 of their
//! bytes, so that only parts travel that the other side does not have.

mod arrivals;
mod cache;
mod content;
mod copies;
mod error;
mod fetch;
mod known;
mod list;
mod parts;
mod scan;
mod serve;
mod store;

pub use arrivals::Arrivals;
pub use cache::FolderCache;
pub use content::Content;
pub use error::Error;
pub use fetch::{FetchError, fetch, receive};
pub use list::{Entry, List, What};
pub use muster_blobs::Digest;
pub use parts::Receiver;
pub use scan::{Limits, Scan};
pub use serve::Parts;
pub use store::{Lease, Store};

#[cfg(test)]
mod tests;
