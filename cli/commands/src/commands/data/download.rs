//! Copies a version of a data set to this machine.

use std::path::{Path, PathBuf};

use futures_util::TryStreamExt as _;
use muster_client::api;
use muster_folders::sets::Index;
use muster_folders::tree::chunks::{ChunkReader, read_stream};
use muster_folders::tree::{Summary, require_room};
use muster_kinds::models::Catalog;

use super::refused;
use crate::args::Global;
use crate::commands::cp::Counter;
use crate::commands::model::show::fetch;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::outputs::data_of;

/// Copies a version, or a path in it, to `to`.
pub(crate) async fn download(
    global: &Global,
    name: &str,
    version: &str,
    path: &str,
    to: &Path,
) -> Result<Summary, Failure> {
    let client = connect(global)?;
    let set = fetch(&client, global, Catalog::DataSets, name).await?;
    let digest = &set.version(version)?.digest;
    let namespace = global.namespace.clone();
    let id = api::DataSetId { namespace, name: name.to_owned(), digest: digest.clone() };

    let counter = Counter::default();
    let read = async |parts| {
        let pieces = client.read_data_set(api::DataSetRead { id: Some(id.clone()), parts }).await?;
        Ok::<_, Failure>(data_of(pieces, |piece| piece.data))
    };

    let copying = async {
        let encoded = read(None).await?.map_ok(Vec::from).try_concat().await?;
        let index = Index::decode(encoded, digest.parse().map_err(refused)?)?;

        let top = PathBuf::from(path);
        if !path.is_empty() && !index.all_entries().any(|entry| entry.path == top) {
            let message = format!("{name}@{version} has no file or folder {path}");
            return Err(Failure::not_found(message));
        }
        let parts = index.parts_below(&top);
        require_room(to, index.size_of(&parts))?;

        let staging = counter.staging(to)?;
        let receiver = staging.receiver();
        let receive = move |input: &mut ChunkReader| {
            index.read_tree(input, &top, |entry, content| receiver.add(entry, content))
        };
        read_stream(read(Some(parts.0)).await?, receive).await??;
        Ok(staging.merge()?)
    };
    counter.show_copy(to, copying).await
}
