//! Serves the content of a pipeline step's output artifact: a file as it is, and a folder as a tar
//! archive.
//!
//! The coordinator opens no file itself. A node that has it reads it with the rights of the step's
//! job, and a bucket is read with the keys of the run's namespace.

mod nodes;

use std::io;
use std::path::{Path, PathBuf};

use axum::body::Body;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderValue, header};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::{self, HttpResponse, driver_status};
use muster_apiserver::{BucketError, Caller, RestContext};
use muster_buckets::{Location, Object};
use muster_controllers::run_progress;
use muster_folders::tree::chunks::{ByteStream, ChunkReader, produce, read_stream};
use muster_folders::tree::{self, Entry, Kind, Writer};
use muster_model::{Namespace, Uid};
use muster_pipelines::{Artifact, TaskProgress, in_bucket};

use self::nodes::NodeRequest;
use super::subject::{Result, Subject, not_found};

/// The name of a folder in its archive.
const ARCHIVE_ROOT: &str = "artifact";
const MAX_BUCKET_OBJECTS: usize = 10_000;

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

    let tree = read(context, caller, &run.namespace, task, uri).await?;
    respond(tree, Path::new(ARCHIVE_ROOT)).await.map_err(|error| unreadable(uri, &error))
}

fn unreadable(uri: &str, error: &io::Error) -> ApiStatus {
    not_found(format!("{uri} cannot be read: {error}"))
}

/// Starts to read the artifact at `uri` that a task has written, as a tree.
///
/// # Errors
/// If it is missing, or its step ran as an account that the caller may not use.
pub async fn read(
    context: &RestContext,
    caller: &Caller,
    namespace: &Namespace,
    task: &TaskProgress,
    uri: &str,
) -> Result<ByteStream> {
    let state = context.driver.applied();
    if in_bucket(uri) {
        let opened = context.buckets.open(&state, namespace.as_str(), uri);
        let location = opened.map_err(|error| match error {
            BucketError::Secret(_) => {
                ApiStatus::new(StatusReason::InternalError, error.to_string())
            }
            BucketError::Settings(_) => not_found(error.to_string()),
        })?;
        read_bucket(location, uri).await.map_err(|error| unreadable(uri, &error))
    } else {
        let id = task.step.as_ref().and_then(|step| state.job_by_uid(&Uid(step.0.clone())));
        let job = id.and_then(|id| state.job(id)).filter(|job| job.key.namespace == *namespace);
        let request = NodeRequest { context, state: &state, caller, namespace, uri };
        match job {
            Some(job) => request.read(job).await,
            None => request.read_reused(task).await,
        }
    }
}

/// Serves the top of a tree if that is a file, and else an archive with a folder of this name.
pub(super) async fn respond(tree: ByteStream, name: &Path) -> io::Result<HttpResponse> {
    let (mut chunks, mut size) = tree::for_browser(tree, name.to_owned());
    let first = chunks.try_next().await?;
    let chunks = stream::iter(first.map(Ok)).chain(chunks).boxed();
    let Ok(size) = size.try_recv() else { return Ok(attachment("application/x-tar", chunks)) };

    let mut response = attachment("application/octet-stream", chunks);
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    Ok(response)
}

/// Returns a download. Its type must not be one that a browser would run.
fn attachment(content_type: &'static str, chunks: ByteStream) -> HttpResponse {
    let mut response =
        response::bytes(200, content_type, Vec::new()).map(|_| Body::from_stream(chunks));
    let disposition = HeaderValue::from_static("attachment");
    response.headers_mut().insert(header::CONTENT_DISPOSITION, disposition);
    response
}

/// Users choose the endpoint, and must not read other HTTP services through the coordinator. Only a
/// response with an ETag, which every object store sends, is passed on.
async fn read_object(location: &Location, object: &Object) -> io::Result<ByteStream> {
    let tag = object.tag.clone().ok_or_else(|| io::Error::other("the server sent no ETag"))?;
    let body = location.read_from(&object.key, Some(tag), 0).await.map_err(io::Error::other)?;
    let chunks = body.chunks;
    Ok(chunks.map_err(io::Error::other).boxed())
}

async fn read_bucket(location: Location, uri: &str) -> io::Result<ByteStream> {
    let objects = location.objects(MAX_BUCKET_OBJECTS + 1).await.map_err(io::Error::other)?;
    if objects.len() > MAX_BUCKET_OBJECTS {
        let message = format!("it has more than {MAX_BUCKET_OBJECTS} files; use an S3 client");
        return Err(io::Error::other(message));
    }
    // The key follows the scheme, an empty part and the bucket.
    let key = uri.splitn(4, '/').nth(3).unwrap_or_default();
    let is_file = match &objects[..] {
        [] => return Err(io::Error::other("it is not there")),
        [object] => object.key == key,
        _ => false,
    };

    Ok(produce(move |output| async move {
        // This only fills the buffer of the output, so it does not block.
        let mut writer = Box::new(Writer::new(output)?);
        for object in objects {
            let path = if is_file { PathBuf::new() } else { PathBuf::from(&object.name) };
            let entry = Entry::new(path, Kind::File { size: object.size }, 0o644);
            let add = move |content: &mut ChunkReader| writer.add(&entry, content).map(|()| writer);
            writer = read_stream(read_object(&location, &object).await?, add).await??;
        }
        tokio::task::spawn_blocking(move || writer.finish()).await?
    }))
}
