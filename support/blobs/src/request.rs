//! Requests for blobs, and the trait that answers them.

use std::fmt;

use futures_util::stream::BoxStream;
use muster_proto::v1::get_blobs_request::Collection as WireCollection;
use muster_proto::v1::{BlobChunk, DataSetRead, GetBlobsRequest};
use tonic::Status;

use crate::digest::Digest;

/// The contents of the requested blobs, in order.
pub type Chunks = BoxStream<'static, Result<BlobChunk, Status>>;

/// A local store or a remote machine that provides blobs.
#[tonic::async_trait]
pub trait Source: fmt::Debug + Send + Sync {
    /// Streams blobs, waiting for those that the source is still fetching itself. The stream ends
    /// early at the first blob that the source cannot provide, and the caller then turns to another
    /// source.
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status>;
}

/// A request for blobs of one collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobRequest {
    pub collection: Collection,
    pub selection: Selection,
    /// The number of bytes to skip at the start of the first blob.
    pub offset: u64,
}

/// The group that blobs belong to. It selects the store, and identifies the running download that a
/// request may wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Collection {
    /// A folder, named by the digest of its list.
    Folder(Digest),
    /// One pull of an image by a gang.
    ImagePull(String),
    /// A model, named by its key in the cache of models.
    Model(Digest),
    /// A directory of a node, which is one blob with a name.
    Tree,
    /// The index or some parts of a data set, as one blob that needs no selection.
    DataSet(DataSetRead),
}

/// The blobs that are requested from a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    Digests(Vec<Digest>),
    /// One blob by name, for when the digest is not known yet: the manifest of a tag, for example.
    Name(String),
}

impl Selection {
    /// Selects a part of an image by its path in the registry API: `blobs/DIGEST` or
    /// `manifests/REFERENCE`.
    pub fn from_registry_path(path: &str) -> Self {
        match path.strip_prefix("blobs/").and_then(|digest| digest.parse().ok()) {
            Some(digest) => Self::Digests(vec![digest]),
            None => Self::Name(path.to_owned()),
        }
    }

    /// The inverse of [`Selection::from_registry_path`].
    ///
    /// # Errors
    /// Unless exactly one blob is selected.
    pub fn registry_path(self) -> Result<String, Status> {
        match self {
            Self::Name(path) => Ok(path),
            Self::Digests(digests) if digests.len() == 1 => Ok(format!("blobs/{}", digests[0])),
            Self::Digests(_) => {
                Err(Status::invalid_argument("request the blobs of an image one at a time"))
            }
        }
    }
}

impl From<BlobRequest> for GetBlobsRequest {
    fn from(request: BlobRequest) -> Self {
        let collection = match request.collection {
            Collection::Folder(folder) => WireCollection::Folder(folder.to_bytes()),
            Collection::ImagePull(pull) => WireCollection::ImagePull(pull),
            Collection::Model(key) => WireCollection::Model(key.to_bytes()),
            Collection::Tree => WireCollection::Tree(true),
            Collection::DataSet(read) => WireCollection::DataSet(read),
        };
        let (digests, name) = match request.selection {
            Selection::Digests(digests) => (digests, String::new()),
            Selection::Name(name) => (Vec::new(), name),
        };
        let digests = digests.into_iter().map(Digest::to_bytes).collect();
        Self { collection: Some(collection), digests, name, offset: request.offset }
    }
}

impl TryFrom<GetBlobsRequest> for BlobRequest {
    type Error = Status;

    fn try_from(request: GetBlobsRequest) -> Result<Self, Status> {
        let digest = |bytes: &Vec<u8>| {
            Digest::from_bytes(bytes).ok_or_else(|| {
                Status::invalid_argument("a digest must be a SHA-256 or SHA-512 hash")
            })
        };
        let collection = match request.collection {
            Some(WireCollection::Folder(folder)) => Collection::Folder(digest(&folder)?),
            Some(WireCollection::ImagePull(pull)) => Collection::ImagePull(pull),
            Some(WireCollection::Model(key)) => Collection::Model(digest(&key)?),
            Some(WireCollection::Tree(_)) => Collection::Tree,
            Some(WireCollection::DataSet(read)) => Collection::DataSet(read),
            None => {
                return Err(Status::invalid_argument(
                    "the request names no collection that this version knows",
                ));
            }
        };
        let selection = match (request.name.is_empty(), request.digests.is_empty()) {
            (true, _) => {
                Selection::Digests(request.digests.iter().map(digest).collect::<Result<_, _>>()?)
            }
            (false, true) => Selection::Name(request.name),
            (false, false) => {
                return Err(Status::invalid_argument("request either digests or a name, not both"));
            }
        };
        Ok(Self { collection, selection, offset: request.offset })
    }
}
