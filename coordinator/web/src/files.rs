//! Lists and serves the files of a volume, or of a version of a model or a data set.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use axum::body::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::{HttpResponse, driver_status};
use muster_apiserver::{Caller, audit};
use muster_folders::outputs::Listing;
use muster_folders::sets::Index;
use muster_folders::tree::Writer;
use muster_folders::tree::chunks::{ByteStream, ChunkReader, read_stream, write_stream};
use muster_folders::{Digest, Entry, EntryKind, List};
use muster_model::{AccessRole, Namespace};
use muster_proto::v1::{DataSetId, DataSetPiece, DataSetRead};
use muster_sessions::AgentCalls;
use muster_state::State;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;

use super::artifact;
use super::routes::WebService;
use super::subject::{Result, Subject, not_found};
use super::view::Rows;
use super::{models, outputs, volumes};

/// Limits the index of a data set in the coordinator's memory. It fits about 700,000 files.
const MAX_INDEX_BYTES: usize = 64 << 20;
/// The name of a directory in its archive.
const ARCHIVE_ROOT: &str = "files";

/// Limits the memory of downloads, which hold the index of a data set for as long as their clients
/// take. A permit stands for one entry. Listings do not need any.
static DOWNLOADED_ENTRIES: Semaphore = Semaphore::const_new(MAX_DOWNLOADED_ENTRIES as usize);
const MAX_DOWNLOADED_ENTRIES: u32 = 3_000_000;

type Pieces = BoxStream<'static, tonic::Result<DataSetPiece>>;

/// Streams the index or some parts of a data set from a node that has them.
pub type DataSetReader =
    for<'a> fn(&'a Arc<AgentCalls>, &'a State, DataSetRead) -> BoxFuture<'a, tonic::Result<Pieces>>;

enum Source {
    /// The listing has only what is below the requested path.
    Volume {
        listing: Listing,
        lost_copies: u32,
    },
    Model(List),
    DataSet(DataSetId, Index),
}

/// Applies the rule of `muster cp`.
pub(super) fn require_access(caller: &Caller, namespace: &Namespace) -> Result<()> {
    let role = caller.require(AccessRole::Editor, Some(namespace), "read files");
    role.map_err(|status| ApiStatus::new(StatusReason::Forbidden, status.message()))
}

fn unreadable(error: impl Display) -> ApiStatus {
    not_found(format!("The files cannot be read: {error}."))
}

fn no_such_path(path: &Path) -> ApiStatus {
    not_found(format!("There is no file or directory \"{}\".", path.display()))
}

fn requested_path(query: &Query) -> Result<PathBuf> {
    let path = PathBuf::from(query.get("path").unwrap_or_default());
    if path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Ok(path);
    }
    Err(ApiStatus::bad_request("The path must be relative, without `..` in it."))
}

async fn find(web: &WebService, caller: &Caller, query: &Query, path: &Path) -> Result<Source> {
    let kind = query.get("kind").unwrap_or_default();
    if ![volumes::KIND, "Model", "DataSet"].contains(&kind) {
        return Err(not_found(format!("The kind {kind:?} has no files.")));
    }
    let subject = Subject::for_reading(kind, caller, query)?;
    let key = subject.key();
    audit::object(&key.resource, &key.namespace, &key.name);
    require_access(caller, &subject.namespace)?;

    let state = web.context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    if kind == volumes::KIND {
        return list_volume(web, &state, &subject, path).await;
    }

    let spec = models::read_spec(&key, subject.object(&state)?)?;
    let version = models::find_version(&key, &spec, query.get("version").unwrap_or_default())?;
    let digest: Digest = version.digest.parse().map_err(unreadable)?;
    if kind == "DataSet" {
        let id =
            DataSetId { namespace: key.namespace, name: key.name, digest: version.digest.clone() };
        let index = read_index(web, &id, digest).await?;
        return Ok(Source::DataSet(id, index));
    }

    let store = web.folders.clone();
    let list = spawn_blocking(move || store.list(digest)).await.map_err(unreadable)?;
    let absent = || unreadable("the coordinator does not have them at present; try again later");
    list.map_err(unreadable)?.map(Source::Model).ok_or_else(absent)
}

async fn list_volume(
    web: &WebService,
    state: &State,
    volume: &Subject,
    path: &Path,
) -> Result<Source> {
    let namespace = volume.namespace.as_str();
    if state.is_claim_lost(namespace, &volume.name) {
        return Err(unreadable("they are lost; see `muster disk`"));
    }
    let mut nodes = web.context.calls.nodes_with_claim(state, namespace, &volume.name);
    if nodes.nodes.is_empty() {
        return Err(unreadable(format!("no node has the volume {:?}", volume.name)));
    }

    // The listing's own warning about removed nodes speaks of a job.
    let lost_copies = std::mem::take(&mut nodes.removed_nodes);
    let asked = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    match nodes.list_path(asked).await {
        Ok(listing) => Ok(Source::Volume { listing, lost_copies }),
        Err(muster_folders::outputs::Error::NotFound(_)) => Err(no_such_path(asked)),
        Err(error) => Err(unreadable(error)),
    }
}

async fn read_data_set(
    web: &WebService,
    id: &DataSetId,
    parts: Option<Vec<u8>>,
) -> Result<ByteStream> {
    let state = web.context.driver.applied();
    let request = DataSetRead { id: Some(id.clone()), parts };
    let pieces = (web.read_data_set)(&web.context.calls, &state, request).await;
    let pieces = pieces.map_err(|status| unreadable(status.message()))?;
    let chunks = pieces.map_ok(|piece| piece.data);
    Ok(chunks.map_err(|status| io::Error::other(status.message().to_owned())).boxed())
}

async fn read_index(web: &WebService, id: &DataSetId, digest: Digest) -> Result<Index> {
    let mut chunks = read_data_set(web, id, None).await?;
    let mut encoded = Vec::new();
    while let Some(chunk) = chunks.try_next().await.map_err(unreadable)? {
        encoded.extend_from_slice(&chunk);
        if encoded.len() > MAX_INDEX_BYTES {
            return Err(unreadable("there are too many for the web page; use `muster cp`"));
        }
    }
    let index = spawn_blocking(move || Index::decode(encoded, digest)).await;
    index.map_err(unreadable)?.map_err(unreadable)
}

/// What is at a path: a file, or the entries of a directory with the totals of all below them.
#[derive(Default)]
struct Contents {
    exists: bool,
    file_bytes: Option<u64>,
    children: BTreeMap<OsString, Child>,
}

#[derive(Default)]
struct Child {
    is_directory: bool,
    files: u64,
    bytes: u64,
}

impl Contents {
    /// Counts an entry by its path below the listed one. A directory has no `size`.
    fn add(&mut self, inside: &Path, size: Option<u64>) {
        self.exists = true;
        let mut names = inside.iter();
        let Some(name) = names.next() else {
            self.file_bytes = size;
            return;
        };

        let child = self.children.entry(name.to_owned()).or_default();
        child.is_directory |= size.is_none() || names.next().is_some();
        if let Some(size) = size {
            child.files += 1;
            child.bytes += size;
        }
    }

    fn of_entries(entries: impl Iterator<Item = Entry>, path: &Path) -> Self {
        let mut contents = Self { exists: path.as_os_str().is_empty(), ..Self::default() };
        for entry in entries {
            let Ok(inside) = entry.path.strip_prefix(path) else { continue };
            let size = match &entry.kind {
                EntryKind::Directory => None,
                EntryKind::File { content, .. } => Some(content.size()),
                EntryKind::Link(_) => Some(0),
            };
            contents.add(inside, size);
        }
        contents
    }

    fn of_listing(listing: &Listing) -> Self {
        let mut contents = Self::default();
        for versions in listing.outputs.chunk_by(|left, right| left.location == right.location) {
            let first = &versions[0];
            contents.add(&first.location.path, first.kind.is_file_or_link().then(|| first.size()));
        }
        contents
    }
}

impl Source {
    fn contents(&self, path: &Path) -> Result<Contents> {
        let contents = match self {
            Self::Volume { listing, .. } => Contents::of_listing(listing),
            Self::Model(list) => Contents::of_entries(list.entries().iter().cloned(), path),
            Self::DataSet(_, index) => Contents::of_entries(index.all_entries(), path),
        };
        if contents.exists { Ok(contents) } else { Err(no_such_path(path)) }
    }

    fn warnings(&self) -> Vec<String> {
        let Self::Volume { listing, lost_copies } = self else { return Vec::new() };
        let mut warnings = listing.warnings();
        warnings.extend(listing.require_complete().err().map(|gaps| format!("Incomplete: {gaps}")));
        if *lost_copies > 0 {
            warnings.push("Some copies of this volume are lost; see `muster disk`.".to_owned());
        }
        warnings
    }
}

async fn look_up(
    web: &WebService,
    caller: &Caller,
    query: &Query,
    path: PathBuf,
) -> Result<(Source, Contents)> {
    let _permit = outputs::LISTINGS.acquire().await;
    let source = find(web, caller, query, &path).await?;
    let summing = spawn_blocking(move || source.contents(&path).map(|contents| (source, contents)));
    summing.await.map_err(unreadable)?
}

/// Describes the file at `path`, or one page of the directory there.
pub(super) async fn list(web: &WebService, caller: &Caller, query: &Query) -> Result {
    let (source, contents) = look_up(web, caller, query, requested_path(query)?).await?;
    let mut children: Vec<_> = contents.children.into_iter().collect();
    children.sort_by_key(|(_, child)| !child.is_directory);

    let entries = Rows::page(query, &children, |(name, child)| {
        Some(json!({
            "name": name.to_string_lossy(),
            "isDirectory": child.is_directory,
            "files": child.files,
            "bytes": child.bytes,
        }))
    });
    Ok(json!({"fileBytes": contents.file_bytes, "entries": entries, "warnings": source.warnings()}))
}

/// Refuses instead of waiting, because a waiting download would hold its index too.
fn reserve_memory(index: &Index) -> Result<SemaphorePermit<'static>> {
    let entries = u32::try_from(index.all_entries().count()).unwrap_or(u32::MAX);
    DOWNLOADED_ENTRIES.try_acquire_many(entries.min(MAX_DOWNLOADED_ENTRIES)).map_err(|_| {
        let message = "Too many data sets are being downloaded. Retry later, or use `muster cp`.";
        ApiStatus::new(StatusReason::TooManyRequests, message)
    })
}

/// Serves the file at `path`, or an archive of the directory there.
pub(super) async fn open(web: &WebService, caller: &Caller, query: &Query) -> Result<HttpResponse> {
    let path = requested_path(query)?;
    let (source, _) = look_up(web, caller, query, path.clone()).await?;
    let root = Path::new(ARCHIVE_ROOT);
    let chunk: fn(Vec<u8>) -> io::Result<Bytes> = |data| Ok(data.into());

    let tree = match source {
        Source::Volume { listing, .. } => return outputs::respond(listing, root).await,
        Source::Model(list) => {
            let store = web.folders.clone();
            write_stream(chunk, move |output| store.write_tree(&list, &path, output))
        }
        Source::DataSet(id, index) => {
            let selecting = spawn_blocking(move || {
                (reserve_memory(&index), index.parts_below(&path), index, path)
            });
            let (permit, parts, index, path) = selecting.await.map_err(unreadable)?;
            let permit = permit?;
            let parts = read_data_set(web, &id, Some(parts.0)).await?;
            write_stream(chunk, move |output| {
                let _permit = permit;
                let write = move |input: &mut ChunkReader| {
                    Writer::with(output, |writer| {
                        index.read_tree(input, &path, |it, data| writer.add(it, data))
                    })
                };
                Handle::current().block_on(read_stream(parts, write))?
            })
        }
    };
    artifact::respond(tree.boxed(), root).await.map_err(unreadable)
}
