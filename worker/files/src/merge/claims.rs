//! Copies a claim that a job only reads from the node that has it into this node's cache. The
//! node's own directory of the claim is never changed.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::{BlobChunk, Chunks, Digest, Hasher};
use muster_folders::List;
use muster_folders::outputs::{self, CopyRecords, Gap, JobNodes, Listing, Node, Workspace};
use muster_folders::tree::chunks::write_stream;
use muster_model::downloads::ClaimSource;
use muster_model::{
    HostPathKind, JobOrigin, LaunchSpec, ModelLocation, Namespace, Rank, VolumeSource,
};
use muster_models::{CacheLock, Store};
use muster_outputs::versions::{History, Kind};
use muster_outputs::{Area, Location, Output};
use muster_privileges::{Account, Confinement, access_files, ownership};
use muster_proto::v1 as wire;
use muster_shim::Failure;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Status;

use super::mounted::{self, Error, Peer};
use super::peers::RemoteCopy;
use crate::shared::{Key, Shared};
use crate::{MODELS_DIR, directory};

/// Points the volumes of the claims that the coordinator has named to copies.
pub(crate) async fn provide(
    shared: &Arc<Shared>,
    key: Key,
    spec: &mut LaunchSpec,
) -> Result<Vec<CacheLock>, Failure> {
    warn_of_empty_claims(shared, key, spec).await;
    let mut leases = Vec::new();
    for (name, source) in std::mem::take(&mut spec.downloads.claims) {
        let mut volumes = spec.role.pod.volumes.clone();
        let claim = RemoteClaim { shared, key, spec, name: &name, source: &source };
        let mut copied = Vec::new();
        for volume in &mut volumes {
            if let Some(lease) = claim.replace(&mut volume.source).await? {
                leases.push(lease);
                copied.push(volume.name.clone());
            }
        }

        // Later jobs read the same copy, and a host path has no `readOnly` of its own.
        let pod = &mut spec.role.pod;
        let containers = pod.init_containers.iter_mut().chain(&mut pod.containers);
        for mount in containers.flat_map(|container| &mut container.mounts) {
            mount.read_only |= copied.contains(&mount.volume);
        }
        pod.volumes = volumes;
    }
    Ok(leases)
}

/// A mistyped claim is created empty, so the job would otherwise just find no data.
async fn warn_of_empty_claims(shared: &Shared, key: Key, spec: &LaunchSpec) {
    for (name, copy) in &spec.claims {
        let is_source = !copy.is_extra && copy.inputs.is_none();
        if is_source
            && spec.id.rank == Rank(0)
            && spec.role.pod.options().origin() == JobOrigin::CommandLine
            && !spec.role.pod.may_write_claim(name)
            && matches!(has_own_files(shared, spec, name), Ok(false))
        {
            let text =
                format!("the read-only claim {name} is empty; check its name with `muster disk`");
            shared.notify(key, text).await;
        }
    }
}

fn has_own_files(shared: &Shared, spec: &LaunchSpec, claim: &str) -> io::Result<bool> {
    let directory = shared.config.claims.join(spec.job.namespace.as_str()).join(claim);
    let entries = muster_disk::optional(&directory, std::fs::read_dir(&directory))?;
    Ok(entries.is_some_and(|mut entries| entries.next().is_some()))
}

/// A claim of a replica whose main copy is on another node.
struct RemoteClaim<'a> {
    shared: &'a Arc<Shared>,
    key: Key,
    spec: &'a LaunchSpec,
    name: &'a str,
    source: &'a ClaimSource,
}

impl RemoteClaim<'_> {
    async fn replace(&self, volume: &mut VolumeSource) -> Result<Option<CacheLock>, Failure> {
        match volume {
            VolumeSource::Claim { name, .. } if name == self.name => {
                let lease = self.copy_or_warn().await.map_err(|error| self.failure(&error))?;
                if let Some(lease) = &lease {
                    let path = lease.files().display().to_string();
                    *volume = VolumeSource::HostPath { path, kind: HostPathKind::Directory };
                }
                Ok(lease)
            }
            VolumeSource::Model(model) => match &model.location {
                ModelLocation::Claim { name, path, .. } if name == self.name => {
                    let (lease, copy) =
                        self.copy(path).await.map_err(|error| self.failure(&error))?;
                    model.location = ModelLocation::Path(copy.display().to_string());
                    Ok(Some(lease))
                }
                _ => Ok(None),
            },
            _ => Ok(None),
        }
    }

    /// Returns `None` if the replica gets the node's own directory. Jobs rely on that if
    /// their ranks have left shards there, or if only rank 0 reads the claim.
    async fn copy_or_warn(&self) -> Result<Option<CacheLock>, Error> {
        let Self { shared, name, source, .. } = self;
        let reason = if has_own_files(shared, self.spec, name)? {
            format!("this node has files of its own there; mount pvc://{name} to get the others")
        } else {
            match self.copy("").await {
                Ok((lease, _)) => return Ok(Some(lease)),
                Err(Error::Outputs(outputs::Error::NotFound(_))) => return Ok(None),
                Err(error) if self.is_lasting(&error) => error.to_string(),
                Err(error) => return Err(error),
            }
        };
        let text =
            format!("it does not see what claim {name} has on node {}: {reason}", source.node);
        shared.notify(self.key, text).await;
        Ok(None)
    }

    /// Whether another attempt would fail in the same way.
    fn is_lasting(&self, error: &Error) -> bool {
        match error {
            Error::NoRoom { .. } | Error::Outputs(outputs::Error::NotFound(_)) => true,
            Error::Outputs(outputs::Error::Incomplete(gaps)) => {
                self.remote_copy().is_none()
                    || gaps.iter().all(|gap| matches!(gap, Gap::File { .. }))
            }
            _ => false,
        }
    }

    fn failure(&self, error: &Error) -> Failure {
        let name = self.name;
        let reason = match error {
            Error::Outputs(outputs::Error::NotFound(path)) => {
                format!("{path} does not exist in claim {name}")
            }
            _ => format!("claim {name} cannot be copied from node {}: {error}", self.source.node),
        };
        Failure { reason, permanent: self.is_lasting(error), cause: None }
    }

    fn remote_copy(&self) -> Option<RemoteCopy> {
        let agent = self.shared.sources.peer(self.source.address.as_deref()?)?;
        let job = self.spec.job_uid.clone();
        Some(RemoteCopy::of_job(self.source.node.clone(), agent, job, self.name.into()))
    }

    async fn list(&self, path: &Path) -> Result<Listing, Error> {
        let claim = Some(wire::ClaimWanted {
            namespace: self.spec.job.namespace.to_string(),
            name: self.name.to_owned(),
            account: self.source.account,
            node: self.source.node.clone(),
        });
        let record = wire::OutputsNode {
            name: self.source.node.clone(),
            replica: format!("claim {}", self.name),
            generation: 1,
            must_have_copy: false,
        };
        let nodes =
            vec![Node { record, holder: Arc::new(Peer { copy: self.remote_copy(), claim }) }];
        let max_entries = outputs::MAX_ENTRIES_PER_NODE;
        let holders = JobNodes { nodes, has_copies: true, removed_nodes: 0, max_entries };
        let listing = holders.list_path(path).await?;
        listing.require_complete()?;
        Ok(listing)
    }

    /// Changes when a file of the claim does.
    fn cache_key(&self, path: &Path, listing: &Listing) -> Digest {
        let mut hasher = Hasher::default();
        let claim = (&self.spec.job.namespace, self.source.account, self.name, path);
        hasher.update(format!("claim {claim:?}").as_bytes());
        for Output { location, kind, mode, modified, .. } in &listing.outputs {
            hasher.update(format!("{location:?} {kind:?} {mode} {modified}\n").as_bytes());
        }
        hasher.finish()
    }

    /// Brings a path of the claim into the cache, and returns where it is there.
    async fn copy(&self, path: &str) -> Result<(CacheLock, PathBuf), Error> {
        let activity = format!("copying claim {} from node {}", self.name, self.source.node);
        self.shared.replicas.report_progress(self.key, activity.clone());
        let path = PathBuf::from(if path.is_empty() { "." } else { path });
        let listing = self.list(&path).await?;
        let cache_key = self.cache_key(&path, &listing);
        let is_directory = listing.outputs.first().is_some_and(|top| top.kind == Kind::Directory);

        let shared = Arc::clone(self.shared);
        let reporter = Arc::clone(self.shared);
        let key = self.key;
        let progress =
            move |amount| reporter.replicas.report_progress(key, format!("{activity}: {amount}"));
        let replica = shared.data.replica(&directory::name(self.spec));
        let (_waiting, abandoned) = oneshot::channel::<()>();
        let copying = tokio::task::spawn_blocking(move || {
            let mut has_grown = false;
            let fill = |folder: &Path| {
                has_grown = true;
                Handle::current().block_on(async {
                    tokio::select! {
                        copied = Box::pin(mounted::download(listing, &path, folder, progress)) => copied,
                        _ = abandoned => Err(io::Error::from(io::ErrorKind::Interrupted).into()),
                    }
                })?;
                if shared.config.isolates_users {
                    ownership::publish(folder)?;
                }
                Ok::<(), Error>(())
            };
            let store = Store::new(shared.data.path().join(MODELS_DIR));
            let lease = store.hold_or_fill(cache_key, &replica, fill)?;
            if has_grown {
                shared.sources.enforce_budget();
            }
            let copy = match path.file_name() {
                Some(name) if !is_directory => lease.files().join(name),
                _ => lease.files().to_owned(),
            };
            Ok((lease, copy))
        });
        copying.await.map_err(io::Error::from)?
    }
}

/// Answers the encoded call of a node that copies a claim.
pub(super) fn answer_agent(shared: Arc<Shared>, call: Vec<u8>) -> Chunks {
    let message = |data: Vec<u8>| Ok(BlobChunk { data: data.into(), ..BlobChunk::default() });
    Box::pin(write_stream(message, move |mut output| {
        let Ok(wire::FilesCall { claim: Some(claim), outputs: Some(question), .. }) =
            wire::FilesCall::decode(&*call)
        else {
            return Err(Status::invalid_argument("name a claim and a question"));
        };
        let written = answer(&shared, claim, question, &mut output);
        written.map_err(|error| Status::failed_precondition(error.to_string()))
    }))
}

/// See [`crate::Files::answer_for_claim`].
pub(crate) fn answer(
    shared: &Shared,
    claim: wire::ClaimWanted,
    mut question: wire::OutputsQuestion,
    output: &mut (impl Write + Send),
) -> io::Result<()> {
    let wire::ClaimWanted { namespace, name, account, node } = claim;
    let namespace = Namespace::new(namespace).map_err(io::Error::other)?;
    if name.starts_with('.') || name.contains('/') || name.is_empty() {
        return Err(io::Error::other(format!("{name:?} is not the name of a claim")));
    }
    let claims = std::fs::canonicalize(&shared.config.claims)?.join(namespace.as_str());
    let account = account.map_or_else(Account::anonymous, |id| {
        Account::numeric(format!("muster-{namespace}"), id, shared.data.home_of(id))
    });
    let paths = if claims.try_exists()? { vec![claims.clone()] } else { Vec::new() };
    let rights = shared.config.isolates_users.then(|| Confinement::new(account, paths));

    let folder = claims.join(&name);
    let history = History { node, ..History::default() };
    // Without a list, the answer would lack the times by which other nodes notice a change.
    let sent = Some(List::default());
    let records = CopyRecords { name: name.into(), sent, history, ..CopyRecords::default() };
    let workspace = Workspace { folder, copy: Some(records), tmp: None };
    let path = PathBuf::from(OsStr::from_bytes(question.path.get_or_insert_default()));
    access_files(rights.as_ref(), || {
        let top = Location { area: Area::Folder, path: PathBuf::new() };
        if !workspace.select(Some(&path))?.absolute(&top)?.starts_with(&workspace.folder) {
            return Err(io::Error::other(format!("{} leads out of the claim", path.display())));
        }
        outputs::answer(&workspace, question, output)
    })?
}
