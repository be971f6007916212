//! L2: OCI images, pulled, kept and unpacked for overlayfs.
//!
//! [`Store::pull`] fetches an image from a registry or an archive and answers with its [`Image`]: the folders of its
//! layers, which overlayfs takes as they are, and its configuration. Who runs it is the caller's matter.

mod archive;
mod arriving;
mod authorization;
mod compression;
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

pub use error::Error;
pub use image::{Configuration, Image};
pub use muster_blobs::Digest;
pub use prune::{Pruned, Stored};
pub use reference::Reference;
pub use registry::{Login, Mirror, Patience, Registries};
pub use sharing::Sharing;
pub use source::Source;
pub use store::{Progress, Store};
