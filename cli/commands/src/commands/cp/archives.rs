//! Downloads files that arrive as a tar archive.

use std::io;
use std::path::Path;

use futures_util::Stream;
use muster_client::{Client, api};
use muster_folders::outputs::StagingDirectory;
use muster_folders::tree::chunks::{Bytes, read_stream};

use super::progress::Counter;
use super::{Copied, staging};
use crate::exit::Failure;
use crate::jobs::outputs::data_of;

/// The name of the entry at the top of an archive.
const TOP: &str = "data";

/// Copies one path of one replica.
pub(super) async fn download(
    client: &Client,
    job: &api::Ref,
    replica: &str,
    path: &str,
    to: &Path,
    counter: &Counter,
) -> Result<Copied, Failure> {
    let staging = StagingDirectory::new(to)?;
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let files =
        Some(api::FilesWanted { path: path.into(), name: TOP.into(), ..Default::default() });
    let request = api::GetFilesRequest { kind, namespace, name, replica: replica.into(), files };
    let pieces = data_of(client.files(request).await?, |piece| piece.data);
    let copied = unpack_pieces(pieces, staging.path(), counter).await??;
    staging.commit(to)?;
    Ok(copied)
}

/// Unpacks an archive into an empty directory.
pub(super) async fn unpack_pieces(
    pieces: impl Stream<Item = Result<Bytes, muster_client::Error>>,
    to: &Path,
    counter: &Counter,
) -> Result<io::Result<Copied>, muster_client::Error> {
    let to = to.to_owned();
    let counter = counter.clone();
    read_stream(pieces, move |input| staging::unpack(counter.wrap(input), &to)).await
}
