//! L2: digests, and the transfer of content-addressed data between machines.
//!
//! A [`Source`] provides the blobs of a [`Collection`], such as the layers of an image or the parts
//! of a folder. Local stores implement it, [`BlobService`] serves them over gRPC, and a [`Peer`] is
//! the source on another machine. Receivers verify what they get against its [`Digest`].
//!
//! To transfer a new kind of data, add a variant to [`Collection`] and to `GetBlobsRequest`,
//! implement [`Source`] for its store, and add that to [`BlobService`].

mod digest;
mod peer;
mod request;
mod service;
#[cfg(test)]
mod tests;

pub use digest::{Digest, Hasher, ParseDigestError};
pub use muster_proto::v1::BlobChunk;
pub use peer::Peer;
pub use request::{BlobRequest, Chunks, Collection, Selection, Source};
pub use service::BlobService;
