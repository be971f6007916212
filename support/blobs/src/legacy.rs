//! `FolderParts` and `ImageParts`, the services of version 0.2, expressed in terms of blobs.

use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use muster_proto::v1::folder_parts_server::FolderParts;
use muster_proto::v1::get_blobs_request::Collection as WireCollection;
use muster_proto::v1::image_parts_server::ImageParts;
use muster_proto::v1::{
    BlobChunk, FolderPart, GetBlobsRequest, GetPartRequest, GetPartsRequest, ImagePart,
};
use tonic::{Request, Response, Status};

use crate::digest::Digest;
use crate::request::{BlobRequest, Collection, Selection};
use crate::service::BlobService;

/// A request to one of the older services.
pub(crate) enum LegacyRequest {
    Folder(GetPartsRequest),
    Image(GetPartRequest),
}

impl TryFrom<BlobRequest> for LegacyRequest {
    type Error = Status;

    fn try_from(request: BlobRequest) -> Result<Self, Status> {
        match (request.collection, request.selection, request.offset) {
            (Collection::Folder(folder), Selection::Digests(digests), 0) => {
                let digests = digests.into_iter().map(Digest::to_bytes).collect();
                Ok(Self::Folder(GetPartsRequest { folder: folder.to_bytes(), digests }))
            }
            (Collection::ImagePull(pull), selection, from) => {
                Ok(Self::Image(GetPartRequest { pull, path: selection.registry_path()?, from }))
            }
            _ => Err(Status::unimplemented("the peer's version cannot answer this request")),
        }
    }
}

/// Converts a message of `FolderParts` or `SendFolder`.
pub fn from_folder_part(FolderPart { digest, size, data, .. }: FolderPart) -> BlobChunk {
    BlobChunk { digest, size, data }
}

/// Converts a chunk for `FolderParts` or `SendFolder`.
pub fn to_folder_part(BlobChunk { digest, size, data }: BlobChunk) -> FolderPart {
    FolderPart { digest, size, data, folder: None }
}

#[tonic::async_trait]
impl FolderParts for BlobService {
    type GetPartsStream = BoxStream<'static, Result<FolderPart, Status>>;

    async fn get_parts(
        &self,
        request: Request<GetPartsRequest>,
    ) -> Result<Response<Self::GetPartsStream>, Status> {
        let GetPartsRequest { folder, digests } = request.into_inner();
        let collection = Some(WireCollection::Folder(folder));
        let request = GetBlobsRequest { collection, digests, ..GetBlobsRequest::default() };
        let chunks = self.route(request.try_into()?).await?;
        Ok(Response::new(chunks.map_ok(to_folder_part).boxed()))
    }
}

#[tonic::async_trait]
impl ImageParts for BlobService {
    type GetStream = BoxStream<'static, Result<ImagePart, Status>>;

    async fn get(
        &self,
        request: Request<GetPartRequest>,
    ) -> Result<Response<Self::GetStream>, Status> {
        let GetPartRequest { pull, path, from } = request.into_inner();
        let collection = Collection::ImagePull(pull);
        let selection = Selection::from_registry_path(&path);
        let chunks = self.route(BlobRequest { collection, selection, offset: from }).await?;
        Ok(Response::new(chunks.map_ok(|chunk| ImagePart { data: chunk.data }).boxed()))
    }
}
