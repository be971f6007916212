//! The outputs of a job: what it has written on its nodes, and only they have.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use muster_client::{Client, Error as ClientError, ServerStream, api};
use muster_disk::human_size;
use muster_folders::outputs::{self, Answer, Gap, Holder, JobNodes, Listing, Node, Row};
use muster_folders::tree::chunks::Bytes;
use muster_model::StorageUri;
use muster_model::annotations::JobOptions;
use serde_json::{Value, json};

use super::written;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{Spinner, TextTable, line, print_message, print_rows, printable};
use crate::target::get_request;

/// How long a command that only mentions the outputs waits for their names.
const MENTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer description shows only the entries at the top.
const MAX_ROWS: usize = 20;

/// The nodes of a job.
pub(crate) struct Outputs {
    pub(crate) nodes: JobNodes,
    /// The node that has run the requested replica. Empty if it is unknown.
    pub(crate) replica_node: String,
    /// False if the nodes keep no files for such a job.
    may_exist: bool,
}

/// What a command can say about the outputs of a job.
pub(crate) enum Known {
    Listed(Box<Listing>),
    /// The nodes keep no files for such a job.
    Nothing,
    /// The job has a private workspace, but the cluster is too slow to list it, or the caller may
    /// not read it.
    Unknown,
}

impl Outputs {
    /// Finds the nodes of a job, or that of one `replica`.
    pub(crate) async fn find(
        client: &Client,
        job: &api::Ref,
        replica: &str,
    ) -> Result<Self, ClientError> {
        let job = api::FindOutputsRequest { replica: replica.to_owned(), ..find_request(job) };
        let found = client.find_outputs(job.clone()).await?;

        let mut nodes = Vec::new();
        for record in found.nodes {
            let request = api::AskOutputsRequest {
                job: Some(job.clone()),
                uid: found.uid.clone(),
                node: record.name.clone(),
                question: None,
            };
            let holder = Arc::new(RemoteNode { client: client.clone(), request });
            nodes.push(Node { record, holder });
        }
        let api::FindOutputsReply { has_copies, removed_nodes, has_outputs, replica_node, .. } =
            found;
        let max_entries = outputs::MAX_ENTRIES_PER_NODE * nodes.len();
        Ok(Self {
            nodes: JobNodes { nodes, has_copies, removed_nodes, max_entries },
            replica_node,
            may_exist: has_outputs,
        })
    }

    /// Lists everything that the job has written, for a command that copies it. Returns `None` for
    /// a job that ran in the user's folder, and of which the nodes list nothing.
    pub(crate) async fn list(&self, job: &api::Ref) -> Option<Listing> {
        // `may_exist` lags behind what a manifest leaves in `/var/tmp`, so the nodes decide.
        let message = format!("listing the files of {}", job.name);
        let listing = Spinner::show_during(&message, self.nodes.list()).await;
        let is_empty = listing.files().next().is_none() && listing.gaps.is_empty();
        if self.nodes.has_copies || !is_empty {
            return Some(listing);
        }
        for warning in listing.warnings() {
            print_message(format!("warning: {warning}"));
        }
        None
    }
}

fn find_request(job: &api::Ref) -> api::FindOutputsRequest {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    // `Job` alone would mean a job of any kind.
    let kind = if kind == "Job" { "jobs.batch".into() } else { kind };
    api::FindOutputsRequest { kind, namespace, name, ..Default::default() }
}

/// Asks whether the deletion of a job would destroy the last copy of a file. That is unknown to a
/// caller who may not read the job's files.
pub(crate) async fn last_copies(client: &Client, job: &api::Ref) -> api::LastCopies {
    let request = api::FindOutputsRequest { checks_last_copies: true, ..find_request(job) };
    client.find_outputs(request).await.map_or(api::LastCopies::Unknown, |it| it.last_copies())
}

/// A node that is asked through the coordinator.
struct RemoteNode {
    client: Client,
    request: api::AskOutputsRequest,
}

impl Holder for RemoteNode {
    fn ask(&self, question: api::OutputsQuestion) -> Answer {
        let client = self.client.clone();
        let request = api::AskOutputsRequest { question: Some(question), ..self.request.clone() };
        let opening = Box::pin(async move { client.ask_outputs(request).await });
        let pieces = stream::once(opening).map_ok(|pieces| data_of(pieces, |piece| piece.data));
        pieces.try_flatten().map_err(|error: ClientError| io::Error::other(error)).boxed()
    }
}

/// Returns the bytes in the messages of a stream.
pub(crate) fn data_of<T>(
    pieces: ServerStream<T>,
    data: fn(T) -> Bytes,
) -> impl Stream<Item = Result<Bytes, ClientError>> {
    stream::try_unfold(pieces, move |mut pieces| async move {
        Ok(pieces.next().await?.map(|piece| (data(piece), pieces)))
    })
}

/// Lists the outputs for a command that goes on without them.
pub(crate) async fn known(client: &Client, job: &api::Ref) -> Known {
    let listing = async {
        match Outputs::find(client, job, "").await {
            Ok(outputs) if outputs.may_exist => {
                Some(Known::Listed(Box::new(outputs.nodes.list().await)))
            }
            Ok(_) => Some(Known::Nothing),
            Err(_) => None,
        }
    };
    match tokio::time::timeout(MENTION_TIMEOUT, Box::pin(listing)).await {
        Ok(Some(known)) => known,
        _ if has_private_workspace(client, job).await => Known::Unknown,
        _ => Known::Nothing,
    }
}

/// Warns if `path` has files that the job has not written. Their reader reports other errors.
///
/// # Errors
/// As [`written::check_not_lost`].
pub(crate) async fn check_own_files(
    client: &Client,
    job: &api::Ref,
    name: &str,
    path: &Path,
) -> Result<(), Failure> {
    written::check_not_lost(client, job, name, path).await?;
    let warning = async {
        let outputs = Outputs::find(client, job, "").await.ok()?;
        match outputs.nodes.list_path(path).await {
            Ok(listing) if listing.has_no_own_files || !listing.other_runs.is_empty() => {
                Some(printable(&listing.warnings().join("; ")))
            }
            Ok(listing) => listing.submitted_warning(),
            // The node may refuse another writer's file, and would then refuse the mount too.
            Err(outputs::Error::Incomplete(gaps)) if !outputs.nodes.has_copies => {
                let Gap::Node { reason, .. } = gaps.first()? else { return None };
                Some(printable(reason))
            }
            Err(_) => None,
        }
    };
    let warning = tokio::time::timeout(MENTION_TIMEOUT, Box::pin(warning));
    let message = format!("listing the files of {}", job.name);
    if let Ok(Some(warning)) = Spinner::show_during(&message, warning).await {
        print_message(format!("warning: {warning}"));
    }
    Ok(())
}

/// Like [`check_own_files`], for the runs that the values of `--volume` mount.
pub(crate) async fn check_mounts(
    client: &Client,
    namespace: &str,
    volumes: &[String],
) -> Result<(), Failure> {
    for volume in volumes {
        let Some((address, _target)) = volume.rsplit_once(':') else { continue };
        let Ok(StorageUri::JobFile { job, path }) = StorageUri::parse(address) else { continue };
        let job = api::Ref { namespace: namespace.into(), name: job.into(), ..api::Ref::default() };
        // The whole of a workspace always has submitted files.
        if !path.is_empty() {
            Box::pin(check_own_files(client, &job, &job.name, Path::new(path))).await?;
        }
    }
    Ok(())
}

/// Names the files that the deletion of a job takes along.
pub(crate) async fn warn_of_deletion(client: &Client, job: &api::Ref) {
    if let Some(files) = written::list(client, job).await.as_deref().and_then(written::only_copies)
    {
        print_message(format!("warning: the only copies of {files} are deleted with {}", job.name));
    }
    warn_of_deleted_workspace(client, job).await;
}

/// Names the files in the private workspaces and `/tmp` folders of a job that is deleted.
pub(crate) async fn warn_of_deleted_workspace(client: &Client, job: &api::Ref) {
    let name = &job.name;
    let listing = match known(client, job).await {
        Known::Listed(listing) => listing,
        Known::Unknown => {
            return print_message(format!(
                "warning: any output files of job {name:?} are deleted too"
            ));
        }
        Known::Nothing => return,
    };

    if listing.files().next().is_some() {
        let files = listing.summary();
        print_message(format!(
            "warning: the output files of job {name:?} are deleted with it: {files}"
        ));
    }
    warn_of_unseen_files(job, &listing);
}

/// Names the nodes whose files the deletion of a job takes along unseen.
pub(crate) fn warn_of_unseen_files(job: &api::Ref, listing: &Listing) {
    if let Err(error) = listing.require_all_nodes() {
        print_message(format!(
            "warning: more files may be deleted with job {:?}: {error}",
            job.name
        ));
    }
}

pub(crate) async fn has_private_workspace(client: &Client, job: &api::Ref) -> bool {
    let object = client.get(get_request(&job.kind, &job.namespace, &job.name)).await;
    let manifest = object.ok().and_then(|object| decode::<Value>(&object.json).ok());
    manifest.is_some_and(|manifest| JobOptions::of(&manifest).folder.is_some())
}

/// Turns the error of a listing or a download into that of a command.
pub(crate) fn failure(job: &api::Ref, error: outputs::Error) -> Failure {
    match error {
        outputs::Error::Io(error) => error.into(),
        error => Failure::not_found(format!("{}: {error}", job.name)),
    }
}

/// Returns the outputs for `muster describe -o json`.
pub(crate) fn to_json(listing: &Listing) -> Value {
    let mut files = Vec::new();
    for Row { path, bytes, generation, nodes } in listing.rows() {
        let path = path.to_string_lossy();
        files.push(json!({"path": path, "bytes": bytes, "generation": generation, "nodes": nodes}));
    }
    let missing: Vec<String> = listing.gaps.iter().map(ToString::to_string).collect();
    json!({"files": files, "missing": missing, "warnings": listing.warnings()})
}

/// Prints the section of `muster describe`, unless there is nothing to say.
pub(crate) fn print(listing: &Listing) {
    let files = listing.rows();
    let count = files.len();
    let warnings = listing.warnings();
    if count == 0 && listing.gaps.is_empty() && warnings.is_empty() {
        return;
    }

    line("\nOutputs:");
    let mut rows = Vec::new();
    let row = |path: &std::path::Path, bytes, last| {
        vec![format!("  {}", path.to_string_lossy().escape_debug()), human_size(bytes), last]
    };
    if count > MAX_ROWS {
        let totals = listing.totals();
        for (name, (files, bytes)) in totals.iter().take(MAX_ROWS) {
            rows.push(row(name, *bytes, files.to_string()));
        }
        print_rows(&TextTable { header: vec!["  PATH", "SIZE", "FILES"], rows });
        if totals.len() > MAX_ROWS {
            line(format!("  and {} more; -o json lists all", totals.len() - MAX_ROWS));
        }
    } else if count > 0 {
        for file in &files {
            rows.push(row(&file.path, file.bytes, file.nodes.join(", ")));
        }
        print_rows(&TextTable { header: vec!["  PATH", "SIZE", "NODES"], rows });
    }

    if let Err(error) = listing.require_complete() {
        line(format!("  incomplete: {error}"));
    }
    for warning in warnings {
        line(format!("  warning: {warning}"));
    }
}
