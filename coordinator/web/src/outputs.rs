//! Lists the outputs of a job, and serves one of them or an archive of all.

use std::path::Path;

use http::HeaderValue;
use muster_apimachinery::Query;
use muster_apiserver::response::{HttpResponse, driver_status};
use muster_apiserver::{Caller, RestContext};
use muster_folders::outputs::{self, JobNodes, Listing, Rivals, Row};
use muster_model::JobId;
use muster_model::observation::OtherRuns;
use muster_outputs::in_place::Entry;
use muster_run_records::access::require_access;
use muster_state::{Job, State};
use serde_json::json;
use tokio::sync::Semaphore;

use super::artifact;
use super::subject::{Result, Subject, not_found};

/// The page shows this many files, and only the totals of a longer listing.
const MAX_FILES_SHOWN: usize = 100;
/// The response header of a download that has submitted files. Its value is in UTF-8.
const WARNING_HEADER: &str = "muster-warning";
/// Limits the listings that are in memory at the same time.
pub(super) static LISTINGS: Semaphore = Semaphore::const_new(2);

/// Returns the job that a query names, if the caller may read its files.
async fn find_job(context: &RestContext, caller: &Caller, query: &Query) -> Result<(State, JobId)> {
    let subject = Subject::from_query(query)?;
    subject.require(caller, "get")?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let job = subject.job(&state)?;
    require_access(caller, job)?;
    Ok((State::clone(&state), job.id))
}

/// Whether the nodes of a job may list outputs.
pub(super) fn may_exist(state: &State, job: &Job) -> bool {
    state.has_files_on_nodes(job) || state.ended_run(job.id).is_some()
}

fn find_nodes(context: &RestContext, state: &State, job: JobId) -> Result<JobNodes> {
    if !state.job(job).is_some_and(|job| may_exist(state, job)) {
        return Ok(JobNodes {
            nodes: Vec::new(),
            has_copies: false,
            removed_nodes: 0,
            max_entries: 0,
        });
    }
    let nodes = context.calls.nodes_with_outputs(state, job, None, OtherRuns::Refused);
    nodes.ok_or_else(|| not_found("The job has been deleted."))
}

pub(super) async fn list(context: &RestContext, caller: &Caller, query: &Query) -> Result {
    let (state, job) = find_job(context, caller, query).await?;
    let mut nodes = find_nodes(context, &state, job)?;
    // A deletion leaves the user's folders alone, and takes along only the copies of their files.
    let mut only_copies = Vec::new();
    if query.flag("deletion") {
        only_copies = muster_run_records::outputs::current(&state, &context.calls, job).await;
        only_copies.retain(Entry::may_be_only_copy);
    } else {
        nodes = nodes.with_files_in_place();
    }
    let _permit = LISTINGS.acquire().await;
    let listing = nodes.list().await;

    let mut rows = Vec::new();
    let files = listing.rows();
    let count = files.len();
    if count <= MAX_FILES_SHOWN {
        for Row { path, bytes, nodes, .. } in files {
            rows.push(json!({"path": path.to_string_lossy(), "bytes": bytes, "nodes": nodes}));
        }
    } else {
        for (path, (files, bytes)) in listing.totals().into_iter().take(MAX_FILES_SHOWN) {
            rows.push(json!({"path": path.to_string_lossy(), "bytes": bytes, "files": files}));
        }
    }

    let missing = listing.require_complete().err().map(|error| error.to_string());
    Ok(json!({
        "rows": rows,
        "count": count,
        "summary": listing.summary(),
        "onlyCopies": Vec::from_iter(only_copies.iter().map(|entry| &entry.output.path)),
        "missing": missing,
        "warnings": listing.warnings(),
    }))
}

/// Serves the file or directory at `path`, or else all outputs.
pub(super) async fn open(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
) -> Result<HttpResponse> {
    let (state, job) = find_job(context, caller, query).await?;
    let nodes = find_nodes(context, &state, job)?.with_files_in_place();
    let failure = |error: outputs::Error| not_found(error.to_string());
    let path = query.get("path").map(Path::new);
    let permit = LISTINGS.acquire().await;
    let listing = match path {
        Some(path) => nodes.list_path(path).await.map_err(failure)?,
        None => nodes.list().await,
    };
    let name = path.and_then(Path::file_name).unwrap_or("outputs".as_ref());
    let warning = listing.submitted_warning();
    drop(permit);
    let mut response = respond(listing, Path::new(name)).await?;
    // The warning quotes its path, so it has no control characters that a header would refuse.
    if let Some(Ok(warning)) = warning.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
        response.headers_mut().insert(WARNING_HEADER, warning);
    }
    Ok(response)
}

/// Serves the one file of a listing, or else an archive with a directory of this name.
pub(super) async fn respond(mut listing: Listing, name: &Path) -> Result<HttpResponse> {
    listing.require_complete().map_err(|error| not_found(error.to_string()))?;
    if listing.is_single_file() {
        listing.outputs.truncate(1);
    }
    let response = artifact::respond(listing.into_tree(Rivals::Keep), name).await;
    response.map_err(|error| not_found(error.to_string()))
}
