//! Serves the content of a pipeline step's output artifact: a file as it is, and a folder as a tar
//! archive.
//!
//! The coordinator opens no file itself. A node that has it reads it with the rights of the step's
//! job, and a bucket is read with the keys of the run's namespace.

mod nodes;

use std::sync::Arc;
use std::{fmt, io};

use axum::body::{Body, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::{HeaderValue, header};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::{self, HttpResponse, driver_status};
use muster_apiserver::{BucketError, Caller, RestContext};
use muster_buckets::{Location, Object};
use muster_controllers::run_progress;
use muster_driver::Clock;
use muster_model::{Namespace, Uid};
use muster_pipelines::{Artifact, TaskProgress, in_bucket};

use self::nodes::NodeRequest;
use super::subject::{Result, Subject, not_found};

const TAR_BLOCK: usize = 512;
/// The name of a folder in its archive. It is short, so that its entry is the archive's first
/// block.
const ARCHIVE_ROOT: &str = "artifact";
const MAX_BUCKET_OBJECTS: usize = 10_000;

pub(super) type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// The bytes of an artifact.
pub enum Content {
    File {
        size: u64,
        chunks: Chunks,
    },
    /// A tar archive with one top-level folder.
    Archive(Chunks),
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").finish_non_exhaustive()
    }
}

/// Returns whether the caller may read artifacts of a run. Steps decide what they put there, as
/// with their logs, so the same permission applies.
pub(super) fn require_access(caller: &Caller, run: &Subject) -> Result<()> {
    run.require(caller, "get")?;
    run.require_logs(caller)
}

/// Returns whether an output of a task has content that [`open`] can reach.
pub(super) fn has_content(task: &TaskProgress, artifact: &Artifact) -> bool {
    let is_on_node = task.step.is_some() && artifact.uri.starts_with('/');
    !artifact.no_file && (is_on_node || in_bucket(&artifact.uri))
}

pub(super) async fn open(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
) -> Result<HttpResponse> {
    let run = Subject::from_query(query)?;
    require_access(caller, &run)?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let key = run.key();
    let progress = tokio::task::spawn_blocking(move || run_progress(&state, &key)).await;
    let tasks = progress.map_err(|_| run.missing())??.ok_or_else(|| run.missing())?.progress.tasks;
    let index = query.get("index").and_then(|text| text.parse::<usize>().ok()).unwrap_or(0);
    let task = tasks.iter().find(|task| Some(task.path.as_str()) == query.get("task"));
    let found = task.and_then(|task| {
        let artifact = task.outputs.artifacts.get(query.get("output")?)?.get(index)?;
        has_content(task, artifact).then_some((task, &artifact.uri))
    });
    let (task, uri) = found.ok_or_else(|| not_found("The run has no such artifact."))?;

    Ok(respond(read(context, caller, &run.namespace, task, uri).await?))
}

/// Starts to read the artifact at `uri` that a task has written.
///
/// # Errors
/// If it is missing, or its step ran as an account that the caller may not use.
pub async fn read(
    context: &RestContext,
    caller: &Caller,
    namespace: &Namespace,
    task: &TaskProgress,
    uri: &str,
) -> Result<Content> {
    let state = context.driver.applied();
    let content = if in_bucket(uri) {
        let opened = context.buckets.open(&state, namespace.as_str(), uri);
        let location = opened.map_err(|error| match error {
            BucketError::Secret(_) => {
                ApiStatus::new(StatusReason::InternalError, error.to_string())
            }
            BucketError::Settings(_) => not_found(error.to_string()),
        })?;
        read_bucket(location, uri).await
    } else {
        let id = task.step.as_ref().and_then(|step| state.job_by_uid(&Uid(step.0.clone())));
        let job = id.and_then(|id| state.job(id)).filter(|job| job.key.namespace == *namespace);
        let request = NodeRequest { context, state: &state, caller, namespace, uri };
        let archive = match job {
            Some(job) => request.read(job).await?,
            None => request.read_reused(task).await?,
        };
        unpack_single_file(archive).await
    };

    content.map_err(|error| not_found(format!("{uri} cannot be read: {error}")))
}

pub(super) fn respond(content: Content) -> HttpResponse {
    match content {
        Content::File { size, chunks } => {
            let mut response = attachment("application/octet-stream", chunks);
            response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
            response
        }
        Content::Archive(chunks) => attachment("application/x-tar", chunks),
    }
}

/// Returns a download. Its type must not be one that a browser would run.
pub(super) fn attachment(content_type: &'static str, chunks: Chunks) -> HttpResponse {
    let mut response =
        response::bytes(200, content_type, Vec::new()).map(|_| Body::from_stream(chunks));
    let disposition = HeaderValue::from_static("attachment");
    response.headers_mut().insert(header::CONTENT_DISPOSITION, disposition);
    response
}

/// Returns the file that an archive consists of, or else the archive itself.
pub(super) async fn unpack_single_file(mut archive: Chunks) -> io::Result<Content> {
    let mut start: Vec<u8> = Vec::new();
    while start.len() < TAR_BLOCK {
        start.extend(archive.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof)?);
    }
    if start[..TAR_BLOCK] == [0; TAR_BLOCK] {
        return Err(io::Error::other("it is neither a file nor a folder"));
    }
    let header = tar::Header::from_byte_slice(&start[..TAR_BLOCK]);
    let size = if header.entry_type().is_file() { header.entry_size().ok() } else { None };
    let start = Bytes::from(start).slice(size.map_or(0, |_| TAR_BLOCK)..);
    let chunks = stream::iter([Ok(start)]).chain(archive).boxed();
    let Some(size) = size else { return Ok(Content::Archive(chunks)) };
    let mut remaining = size;
    let chunks = chunks.map_ok(move |chunk| {
        let length = remaining.min(chunk.len() as u64);
        remaining -= length;
        chunk.slice(..length as usize)
    });
    Ok(Content::File { size, chunks: chunks.boxed() })
}

/// Users choose the endpoint, and must not read other HTTP services through the coordinator. Only a
/// response with an ETag, which every object store sends, is passed on.
async fn read_object(location: &Location, object: &Object) -> io::Result<Chunks> {
    let tag = object.tag.clone().ok_or_else(|| io::Error::other("the server sent no ETag"))?;
    let body = location.read_from(&object.key, Some(tag), 0).await.map_err(io::Error::other)?;
    let chunks = body.chunks;
    Ok(chunks.map_err(io::Error::other).boxed())
}

async fn read_bucket(location: Location, uri: &str) -> io::Result<Content> {
    let objects = location.objects(MAX_BUCKET_OBJECTS + 1).await.map_err(io::Error::other)?;
    if objects.len() > MAX_BUCKET_OBJECTS {
        let message = format!("it has more than {MAX_BUCKET_OBJECTS} files; use an S3 client");
        return Err(io::Error::other(message));
    }
    // The key follows the scheme, an empty part and the bucket.
    let key = uri.splitn(4, '/').nth(3).unwrap_or_default();
    match &objects[..] {
        [] => return Err(io::Error::other("it is not there")),
        [object] if object.key == key => {
            let chunks = read_object(&location, object).await?;
            return Ok(Content::File { size: object.size, chunks });
        }
        _ => {}
    }
    let location = Arc::new(location);
    let entries = stream::iter(objects).then(move |object| {
        let location = Arc::clone(&location);
        async move {
            let chunks = read_object(&location, &object).await?;
            let header = stream::iter([tar_header(&object.name, object.size)]);
            let padding = object.size.next_multiple_of(TAR_BLOCK as u64) - object.size;
            let entry = header.chain(chunks).chain(zeros(padding as usize));
            Ok::<Chunks, io::Error>(entry.boxed())
        }
    });
    Ok(Content::Archive(entries.try_flatten().chain(zeros(2 * TAR_BLOCK)).boxed()))
}

/// Returns the blocks that precede a file in an archive. A long name needs several.
fn tar_header(name: &str, size: u64) -> io::Result<Bytes> {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_mtime(Clock.now().0 / 1000);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, format!("{ARCHIVE_ROOT}/{name}"), io::empty())?;
    Ok(std::mem::take(builder.get_mut()).into())
}

fn zeros(count: usize) -> Chunks {
    stream::iter([Ok(Bytes::from(vec![0; count]))]).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_single_file_is_unpacked_however_its_archive_is_split() {
        let mut archive = tar_header("model", 700).unwrap().to_vec();
        archive.extend([7; 700].into_iter().chain([0; 324 + 1024]));
        for chunk_size in [1, 511, 512, 513, 4096] {
            let chunks: Vec<_> = archive.chunks(chunk_size).map(Bytes::copy_from_slice).collect();
            let content = unpack_single_file(stream::iter(chunks).map(Ok).boxed()).await.unwrap();
            let Content::File { size, chunks } = content else { panic!("it is a file") };
            let chunks: Vec<Bytes> = chunks.try_collect().await.unwrap();
            assert_eq!((size, chunks.concat()), (700, vec![7; 700]));
        }
    }
}
