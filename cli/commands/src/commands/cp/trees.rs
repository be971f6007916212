//! Downloads files that the coordinator sends as one tree.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use futures_util::Stream;
use muster_client::{Client, api};
use muster_folders::tree::Staging;
use muster_folders::tree::chunks::{Bytes, read_stream};

use super::Copied;
use super::progress::Counter;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::outputs::data_of;

/// Copies one path of one replica.
pub(super) async fn download(
    client: &Client,
    job: &api::Ref,
    replica: &str,
    path: &Path,
    to: &Path,
) -> Result<Copied, Failure> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let path = Some(path.as_os_str().as_bytes().to_vec());
    let request = api::GetFilesRequest { kind, namespace, name, replica: replica.into(), path };
    let opening = async { Ok(data_of(client.files(request).await?, |piece| piece.data)) };
    Ok(stage(opening, to).await?.merge()?.into())
}

/// Receives the files of a version, a checkpoint, an artifact or the code of a run.
pub(super) async fn stage_address(
    global: &Global,
    address: String,
    to: &Path,
) -> Result<Staging, Failure> {
    let namespace = global.namespace.clone();
    let request = api::ReadAddressRequest { namespace, address, reads_trees: true };
    let client = connect(global)?;
    stage(async { Ok(data_of(client.read_address(request).await?, |piece| piece.data)) }, to).await
}

async fn stage<S: Stream<Item = Result<Bytes, muster_client::Error>>>(
    opening: impl Future<Output = Result<S, muster_client::Error>>,
    to: &Path,
) -> Result<Staging, Failure> {
    let counter = Counter::default();
    let receiving = async {
        let pieces = opening.await?;
        let staging = counter.staging(to)?;
        let receiver = staging.receiver();
        read_stream(pieces, move |input| receiver.read(input)).await??;
        Ok(staging)
    };
    counter.show_copy(to, receiving).await
}
