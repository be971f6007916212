//! Serves the recorded code of a run as an archive.

use std::path::Path;

use axum::body::Bytes;
use futures_util::StreamExt as _;
use muster_apimachinery::Query;
use muster_apiserver::response::{HttpResponse, driver_status};
use muster_apiserver::{Caller, RestContext};
use muster_folders::Store;
use muster_folders::tree::chunks::write_stream;
use muster_run_records::access::{readable_code, require_access};

use super::artifact;
use super::subject::{Result, Subject, internal, not_found};

/// The folder of the archive that has the files.
const FOLDER: &str = "code";

pub(super) async fn open(
    context: &RestContext,
    store: Store,
    caller: &Caller,
    query: &Query,
) -> Result<HttpResponse> {
    let subject = Subject::from_query(query)?;
    subject.require(caller, "get")?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let job = subject.job(&state)?;
    require_access(caller, job)?;

    let mut code = readable_code(&state, caller, job);
    let opening = tokio::task::spawn_blocking(move || (store.open_code(&mut code), code, store));
    let (list, code, store) = opening.await.map_err(internal)?;
    let list = list.map_err(internal)?;
    code.digest(&subject.name).map_err(|error| not_found(error.to_string()))?;
    let list = list.ok_or_else(|| subject.missing())?;

    let write = move |output| store.write_tree(&list, Path::new(""), output);
    let tree = write_stream(|data| Ok(Bytes::from(data)), write);
    artifact::respond(tree.boxed(), Path::new(FOLDER)).await.map_err(internal)
}
