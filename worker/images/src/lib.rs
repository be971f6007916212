//! L2: pulls OCI images, stores them and unpacks them for overlayfs.
//!
//! [`Store::pull`] fetches an image from a registry or an archive and returns an [`Image`]: its
//! configuration and its layer directories, which overlayfs can mount directly. Running the image
//! is up to the caller.

mod archive;
mod authorization;
mod client;
mod compression;
mod download;
mod error;
mod image;
mod json;
mod layer;
mod lock;
mod manifest;
mod origin;
mod parents;
mod prune;
mod reference;
mod registry;
mod remote;
mod sharing;
mod source;
mod store;
mod unpack;
pub mod worker;

pub use error::{Error, ErrorClass};
pub use image::{Configuration, Image};
pub use muster_blobs::Digest;
pub use prune::{Pruned, StoredImage};
pub use reference::Reference;
pub use registry::{Login, Mirror, Registries, RetryPolicy};
pub use sharing::Sharing;
pub use source::Source;
pub use store::{Progress, Store};
