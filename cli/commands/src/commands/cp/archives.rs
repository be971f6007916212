//! Reads the files of a job as tar archives, from a coordinator or agents older than 0.5.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures_util::Stream;
use muster_client::{Client, api};
use muster_folders::outputs::StagingDirectory;
use muster_folders::tree::chunks::{Bytes, read_stream};
use muster_model::StatusConditions;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::progress::Counter;
use super::{Copied, staging};
use crate::exit::Failure;
use crate::jobs::outputs::data_of;
use crate::json::decode;
use crate::target::get_request;

/// The copies of a job's folder on the nodes of its last placement.
pub(crate) struct Archives<'a> {
    client: &'a Client,
    job: &'a api::Ref,
    /// Replicas on one node share a copy, so only the first of them is listed.
    replicas: Vec<String>,
    /// Whether any rank has started. Otherwise the nodes may not have a copy.
    has_started: bool,
    /// Whether the job may have run on other nodes before, which cannot be read.
    pub(crate) may_have_moved: bool,
}

impl<'a> Archives<'a> {
    /// Returns `None` if the job has run in a folder that the nodes share.
    pub(crate) async fn of(client: &'a Client, job: &'a api::Ref) -> Result<Option<Self>, Failure> {
        let api::Ref { kind, namespace, name, .. } = job.clone();
        let get = get_request(&kind, &namespace, &name);

        let object = client.get(get).await?;
        let manifest: Value = decode(&object.json)?;
        if JobOptions::of(&manifest).folder.is_none() {
            return Ok(None);
        }

        let summary = object.summary.unwrap_or_default();
        let has_condition = |kind: &str| StatusConditions::of(&manifest).find(kind).is_some();

        // Only the kinds that have the condition Created also have Running.
        let has_started =
            summary.generation > 0 && (has_condition("Running") || !has_condition("Created"));
        let known = client.explain(api::ExplainRequest { kind, namespace, name }).await?.replicas;

        // The coordinator forgets the replicas of a suspended job, and those that cleanPodPolicy
        // removes. In a batch Job, the replicas that it does not know are usually completions that
        // never started.
        let mut forgotten = Vec::new();
        if known.is_empty() || job.kind != "Job" {
            for role in &summary.roles {
                let prefix = role.name.to_lowercase();
                forgotten.extend((0..role.replicas).map(|index| format!("{prefix}-{index}")));
            }
            let known: BTreeSet<&String> = known.iter().map(|replica| &replica.name).collect();
            forgotten.retain(|name| !known.contains(name));
        }

        let mut nodes = BTreeSet::new();
        let first_on_node = known
            .into_iter()
            .filter(|replica| replica.node.is_empty() || nodes.insert(replica.node.clone()));
        let replicas = first_on_node.map(|replica| replica.name).chain(forgotten).collect();
        let may_have_moved = summary.attempt > 1 && !summary.has_constant_nodes;
        Ok(Some(Self { client, job, replicas, has_started, may_have_moved }))
    }

    pub(super) fn has_several_nodes(&self) -> bool {
        self.replicas.len() > 1
    }

    /// Copies the written files into a directory, and returns their number. Fails if they exceed
    /// `max_bytes`. If several nodes have a file of the same name, the first one gets that name and
    /// the others go to a folder named after their replica.
    pub(crate) async fn fetch(&self, to: &Path, mut max_bytes: u64) -> Result<usize, Failure> {
        let counter = Counter::default();
        let message = format!("copying to {}", to.display());
        let mut taken = BTreeSet::new();
        for replica in &self.replicas {
            let staging = StagingDirectory::new(to)?;
            let files = api::FilesWanted { path: ".".into(), written: true, ..Default::default() };
            let request = request(self.job, replica, files);
            let reading = unpack(self.client, request, staging.path(), max_bytes, &counter);
            let copied = match counter.show_during(&message, reading).await {
                Err(error) if error.is_not_found() && !self.has_started => continue,
                copied => copied??,
            };
            max_bytes = max_bytes.saturating_sub(copied.bytes);
            move_into_place(&staging.path().join(TOP), Path::new(""), to, replica, &mut taken)?;
        }
        Ok(taken.len())
    }
}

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
    let files = api::FilesWanted { path: path.into(), ..api::FilesWanted::default() };
    let request = request(job, replica, files);
    let copied = unpack(client, request, staging.path(), u64::MAX, counter).await??;
    staging.commit(to)?;
    Ok(copied)
}

/// The name of the entry at the top of an archive.
const TOP: &str = "data";

fn request(job: &api::Ref, replica: &str, files: api::FilesWanted) -> api::GetFilesRequest {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let files = Some(api::FilesWanted { name: TOP.into(), ..files });
    api::GetFilesRequest { kind, namespace, name, replica: replica.to_owned(), files }
}

/// Moves the files under `from/subdirectory` into `to`. `taken` holds the paths that have already
/// been written.
fn move_into_place(
    from: &Path,
    subdirectory: &Path,
    to: &Path,
    replica: &str,
    taken: &mut BTreeSet<PathBuf>,
) -> io::Result<()> {
    for entry in muster_disk::entries(&from.join(subdirectory))? {
        let path = subdirectory.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            move_into_place(from, &path, to, replica, taken)?;
            continue;
        }
        // A link of another replica must not decide where a file goes.
        let is_taken = |path: &Path| path.ancestors().any(|path| taken.contains(path));
        let path = if is_taken(&path) { Path::new(replica).join(path) } else { path };
        if path.parent().is_some_and(is_taken) {
            let message = format!("{} would be inside a file or a link of the job", path.display());
            return Err(io::Error::other(message));
        }
        let target = to.join(&path);
        target.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::rename(entry.path(), target)?;
        taken.insert(path);
    }
    Ok(())
}

/// Unpacks the archive that the job's node sends into an empty directory.
async fn unpack(
    client: &Client,
    request: api::GetFilesRequest,
    to: &Path,
    max_bytes: u64,
    counter: &Counter,
) -> Result<io::Result<Copied>, muster_client::Error> {
    let pieces = data_of(client.files(request).await?, |piece| piece.data);
    unpack_pieces(pieces, to, max_bytes, counter).await
}

/// Unpacks an archive into an empty directory.
pub(super) async fn unpack_pieces(
    pieces: impl Stream<Item = Result<Bytes, muster_client::Error>>,
    to: &Path,
    max_bytes: u64,
    counter: &Counter,
) -> Result<io::Result<Copied>, muster_client::Error> {
    let to = to.to_owned();
    let counter = counter.clone();
    read_stream(pieces, move |input| staging::unpack_up_to(counter.wrap(input), &to, max_bytes))
        .await
}
