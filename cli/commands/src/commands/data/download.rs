//! Copies a version of a data set to this machine.

use std::fs;
use std::path::Path;

use futures_util::TryStreamExt as _;
use muster_client::api;
use muster_folders::outputs::{StagingDirectory, require_room};
use muster_folders::sets::{Access, Index, Receiver};
use muster_folders::tree::chunks::{ChunkReader, read_stream};
use muster_kinds::models::Catalog;

use super::refused;
use crate::args::Global;
use crate::commands::cp::Counter;
use crate::commands::model::show::fetch;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::outputs::data_of;

/// Copies a version, or a path in it, to `to`. Returns the number of files and their size.
pub(crate) async fn download(
    global: &Global,
    name: &str,
    version: &str,
    path: &str,
    to: &Path,
) -> Result<(u64, u64), Failure> {
    let client = connect(global)?;
    let set = fetch(&client, global, Catalog::DataSets, name).await?;
    let digest = &set.version(version)?.digest;
    let namespace = global.namespace.clone();
    let id = api::DataSetId { namespace, name: name.to_owned(), digest: digest.clone() };

    let counter = Counter::default();
    let read = async |parts| {
        let pieces = client.read_data_set(api::DataSetRead { id: Some(id.clone()), parts }).await?;
        Ok::<_, Failure>(data_of(pieces, |piece| piece.data).inspect_ok(|data| {
            counter.add(data.len());
        }))
    };

    let copying = async {
        let encoded = read(None).await?.map_ok(Vec::from).try_concat().await?;
        let index = Index::decode(encoded, digest.parse().map_err(refused)?)?;

        let staging = StagingDirectory::new(to)?;
        let root = staging.path().join("version");
        let mut receiver = Receiver::new(index, root.clone(), Path::new(path), Access::Writable)?;
        let copied = (receiver.files, receiver.bytes);
        if receiver.files == 0 && !root.join(path).exists() {
            let message = format!("{name}@{version} has no file or folder {path}");
            return Err(Failure::not_found(message));
        }

        require_room(to, receiver.bytes)?;

        let pieces = read(Some(receiver.missing().0.clone())).await?;
        read_stream(pieces, move |input: &mut ChunkReader| receiver.receive(input)).await??;
        if !path.is_empty() {
            fs::rename(root.join(path), staging.path().join("path"))?;
            fs::remove_dir_all(&root)?;
        }
        staging.commit(to)?;
        Ok(copied)
    };
    counter.show_during(&format!("copying to {}", to.display()), copying).await
}
