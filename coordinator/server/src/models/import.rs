//! Brings the files of a new version into the folder store.
//!
//! The coordinator opens no file of a job itself. The job's nodes read them with its rights, and
//! send them as trees, which are split into parts as they arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_apimachinery::ApiStatus;
use muster_apiserver::{Caller, RestContext};
use muster_controllers::{ModelOutput, OutputFiles};
use muster_disk::{FileSystem, human_size};
use muster_folders::outputs::{Rivals, read_all};
use muster_folders::{Digest, EntryKind, FolderWriter, ModelFiles, Store};
use muster_kinds::models::VersionOrigin;
use muster_model::observation::OtherRuns;
use muster_model::{JobId, ModelLocation, Namespace, Shards, Uid};
use muster_proto::v1 as wire;
use muster_state::State;
use muster_web::read_artifact;
use serde::Deserialize;
use tokio::task::{JoinError, spawn_blocking};

use super::modules::{Contents, StepProject};
use super::receive::{self, Files, Receiver};
use super::weights;
use super::writers::Writers;
use crate::grpc::FileSource;

/// The part of the store's file system that the versions of all models may take.
const MODELS_PERCENT: u64 = 25;
/// The folder of a checkpoint that has the manifest of each shard.
const MANIFESTS_FOLDER: &str = ".muster";
/// The limit for the manifests of a checkpoint, which its job can replace and are read into memory.
const MAX_MANIFEST_BYTES: u64 = 64 << 20;

/// Why the files of a version cannot be stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error("its files cannot be read: {0}; check the path, and that the job's nodes are ready")]
    Read(#[from] io::Error),
    #[error("{}", .0.message)]
    Artifact(ApiStatus),
    #[error("the coordinator cannot store its files: {0}")]
    Store(#[from] muster_folders::Error),
    #[error("storing its files has failed: {0}")]
    Task(#[from] JoinError),
    #[error("it has no files; name the model's own file or folder")]
    Empty,
    #[error(
        "the job has no known outputs, and a run in place has them only once it has ended; name \
         the model's own file or folder as JOB:PATH"
    )]
    NoOutputs,
    #[error("it has more than {} files; name the model's own file or folder", receive::MAX_FILES)]
    TooManyFiles,
    #[error("the manifests of its checkpoint exceed {MAX_MANIFEST_BYTES} bytes; save fewer files")]
    LargeManifests,
    #[error(
        "{} is a link, whose target could change; name the target, or let the job write a copy",
        .0.display()
    )]
    Link(PathBuf),
    #[error(
        "the coordinator has room for only {} more of models; remove versions with `muster model \
         rm`, or give it a larger disk",
        human_size(*.0)
    )]
    NoRoom(u64),
    #[error("the coordinator does not have all of the sent folder; repeat the command")]
    NotSent,
    #[error(
        "it is outside the folder that the job runs in; copy it to this machine, and add it from \
         there"
    )]
    OutOfReach,
    #[error(
        "no node has {what} as it was committed{}; start the job's nodes, or add a copy of the \
         checkpoint from this machine",
        .cause.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default()
    )]
    Incomplete { what: String, cause: Option<String> },
}

/// The stored files of a version.
#[derive(Debug)]
pub(crate) struct Imported {
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
    pub(crate) files: u64,
    /// The name of its file, if it has only one.
    pub(crate) file: Option<String>,
    /// Prevents its eviction until the version is committed.
    _writer: Arc<FolderWriter>,
}

/// Stores the files of one version.
pub(crate) struct Importer<'a> {
    context: &'a RestContext,
    state: &'a State,
    store: &'a Store,
    /// The bytes that the limit for all models leaves.
    allowance: u64,
    receiver: Receiver,
    /// Whether the files become a version, which has to be complete enough to be served.
    is_version: bool,
}

/// An entry of a shard's manifest.
#[derive(Deserialize)]
struct CommittedFile {
    name: PathBuf,
    sha256: String,
}

impl<'a> Importer<'a> {
    pub(crate) fn new(
        context: &'a RestContext,
        state: &'a State,
        store: &'a Store,
    ) -> Result<Self, ImportError> {
        let disk = FileSystem::of(store.root())?;
        let limit = disk.capacity / 100 * MODELS_PERCENT;
        let allowance = limit.saturating_sub(super::stored_bytes(state));
        let writer = Arc::new(FolderWriter::new(store)?);
        let receiver = Receiver { writer, max_bytes: allowance.min(disk.spare()), selected: None };
        Ok(Self { context, state, store, allowance, receiver, is_version: true })
    }

    /// Lifts the limit for models, for files that are stored only while a client reads them.
    pub(crate) fn without_limit(mut self) -> Result<Self, ImportError> {
        self.allowance = FileSystem::of(self.store.root())?.spare();
        self.receiver.max_bytes = self.allowance;
        self.is_version = false;
        Ok(self)
    }

    /// Takes the files of a folder that a client has sent.
    pub(crate) async fn sent_folder(self, folder: Digest) -> Result<Imported, ImportError> {
        let store = self.store.clone();
        let list = spawn_blocking(move || {
            if store.missing(folder)?.is_empty() { store.list(folder) } else { Ok(None) }
        });
        let list = list.await??.ok_or(ImportError::NotSent)?;

        let mut files = BTreeMap::new();
        for entry in list.entries() {
            match &entry.kind {
                EntryKind::File { content, mode } => {
                    files.insert(entry.path.clone(), (content.clone(), *mode));
                }
                EntryKind::Link(_) => return Err(ImportError::Link(entry.path.clone())),
                EntryKind::Directory => {}
            }
        }
        self.finish(files).await
    }

    /// Reads what a job or run has written, and returns it with what made it.
    pub(crate) async fn output(
        self,
        caller: &Caller,
        namespace: &Namespace,
        mut output: ModelOutput,
        warnings: &mut Vec<String>,
    ) -> Result<(Imported, VersionOrigin), ImportError> {
        let files = match &output.files.clone() {
            OutputFiles::JobFile { job, path, location, other_runs, listed_path } => {
                let listed_path = listed_path.as_deref();
                let (files, writers) = self
                    .job_file(
                        *job,
                        ModelFiles::of(path),
                        location,
                        *other_runs,
                        listed_path,
                        warnings,
                    )
                    .await?;
                if self.is_version {
                    writers.date_metrics(self.context, self.state, *job, &mut output).await;
                }
                writers.credit(self.state, namespace, &mut output);
                files
            }
            OutputFiles::Checkpoint { job, folders, shards, path } => {
                self.checkpoint(*job, folders, *shards, path).await?
            }
            OutputFiles::Artifact { task, uri } => {
                let tree = read_artifact(self.context, caller, namespace, task, uri).await;
                self.receiver.tree(file_name(uri), tree.map_err(ImportError::Artifact)?).await?
            }
        };

        let mut origin = output.origin;
        if let Some(best) = output.best
            && self.has_weights_of(&files, &best.files).await
        {
            origin = best.origin;
        }
        let files = files.into_iter().map(|(path, file)| (path, (file.content, file.mode)));
        let mut files: Contents = files.collect();
        if self.is_version
            && let OutputFiles::Artifact { task, .. } = &output.files
            && let Some(step) = &task.step
            && let Some(project) = StepProject::of(self.state, &Uid(step.0.clone()))
        {
            let store = self.store.clone();
            let add = move || project.add_modules(&store, &mut files).map(|it| (files, it));
            let warning;
            (files, warning) = spawn_blocking(add).await??;
            warnings.extend(warning);
        }
        Ok((self.finish(files).await?, origin))
    }

    /// Reads a file or folder from all nodes that have a part of it.
    async fn job_file(
        &self,
        job: JobId,
        selected: ModelFiles,
        location: &ModelLocation,
        other_runs: OtherRuns,
        listed_path: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<(Files, Writers), ImportError> {
        let first = self.sources(job, location, "")?.into_iter().next();
        let first = first.ok_or(ImportError::OutOfReach)?;
        let nodes = self.context.calls.nodes_with_outputs(self.state, job, None, other_runs);
        // All nodes see any other location alike.
        let is_listed =
            listed_path.is_some() || matches!(location, ModelLocation::JobFolder { .. });
        let path = listed_path.map_or_else(|| path_of(&first), str::to_owned);
        let mut listing = match nodes {
            Some(nodes) if selected == ModelFiles::Outputs => {
                nodes.with_files_in_place().list().await
            }
            Some(nodes) if is_listed => {
                nodes.list_path(Path::new(&path)).await.map_err(io::Error::other)?
            }
            _ if selected == ModelFiles::Outputs => return Err(ImportError::NoOutputs),
            _ => return Ok((self.read(first, Some(selected)).await?, Writers::default())),
        };
        listing.require_complete().map_err(io::Error::other)?;
        selected.select(&mut listing);
        if selected == ModelFiles::Outputs && listing.files().next().is_none() {
            return Err(ImportError::NoOutputs);
        }
        warnings.extend(listing.warnings());
        warnings.extend(listing.submitted_warning());
        let writers = Writers::of(&listing);
        Ok((self.receiver.tree(file_name(&path), listing.into_tree(Rivals::Skip)).await?, writers))
    }

    /// Whether the files are known to have the weights of a checkpoint. They are not if no node has
    /// its manifests.
    async fn has_weights_of(&self, files: &Files, checkpoint: &OutputFiles) -> bool {
        let OutputFiles::Checkpoint { job, folders, shards, .. } = checkpoint else { return false };
        let Ok(committed) = self.manifests(*job, folders, *shards).await else { return false };
        let digests: BTreeSet<String> = committed.into_iter().map(|file| file.sha256).collect();
        let own = files.iter().map(|(path, file)| (path.as_path(), file.sha256.digits()));
        weights::are_among(own, &digests)
    }

    /// Collects the files of a checkpoint from the nodes that have them as they were committed.
    async fn checkpoint(
        &self,
        job: JobId,
        folders: &[ModelLocation],
        shards: Shards,
        path: &str,
    ) -> Result<Files, ImportError> {
        let mut missing = BTreeMap::new();
        for CommittedFile { name, sha256 } in self.manifests(job, folders, shards).await? {
            match name.strip_prefix(path) {
                Ok(inside) if inside == Path::new("") => missing.insert(file_name(path), sha256),
                Ok(inside) => missing.insert(inside.to_owned(), sha256),
                Err(_) => continue,
            };
        }

        let mut files = Files::new();
        let mut cause = None;
        let mut is_changed = false;
        for source in self.checkpoint_sources(job, folders, path)? {
            if missing.is_empty() {
                break;
            }
            for (path, file) in tolerate_read_error(self.read(source, None).await, &mut cause)? {
                if missing.get(&path) == Some(&file.sha256.digits()) {
                    missing.remove(&path);
                    files.insert(path, file);
                } else if missing.contains_key(&path) {
                    is_changed = true;
                }
            }
        }
        if is_changed {
            cause = Some("a file has changed since".into());
        }
        match missing.into_keys().next() {
            Some(path) => Err(ImportError::Incomplete { what: path.display().to_string(), cause }),
            None => Ok(files),
        }
    }

    /// Returns the files that the shards of a checkpoint have committed.
    async fn manifests(
        &self,
        job: JobId,
        folders: &[ModelLocation],
        shards: Shards,
    ) -> Result<Vec<CommittedFile>, ImportError> {
        let names: Vec<PathBuf> =
            (0..shards.count).map(|shard| format!("{shard}.json").into()).collect();
        let mut found = Files::new();
        let mut cause = None;
        for source in self.checkpoint_sources(job, folders, MANIFESTS_FOLDER)? {
            found.extend(tolerate_read_error(self.read(source, None).await, &mut cause)?);
            if names.iter().all(|name| found.contains_key(name)) {
                break;
            }
        }

        if found.values().map(|file| file.content.size()).sum::<u64>() > MAX_MANIFEST_BYTES {
            return Err(ImportError::LargeManifests);
        }

        let mut files = Vec::new();
        let mut sum = 0_u64;
        for (shard, name) in names.iter().enumerate() {
            let Some(manifest) = found.get(name) else {
                return Err(ImportError::Incomplete { what: format!("shard {shard}"), cause });
            };
            let prefix = manifest.sha256.to_bytes().first_chunk().copied().unwrap_or_default();
            sum = sum.wrapping_add(u64::from_be_bytes(prefix));
            let store = self.store.clone();
            let content = manifest.content.clone();
            let text = spawn_blocking(move || store.read(&content)).await??;
            files.extend(serde_json::from_slice::<Vec<_>>(&text).map_err(io::Error::other)?);
        }
        if sum != shards.digest {
            return Err(ImportError::Incomplete { what: "its list of files".into(), cause: None });
        }
        Ok(files)
    }

    fn checkpoint_sources(
        &self,
        job: JobId,
        folders: &[ModelLocation],
        path: &str,
    ) -> Result<Vec<FileSource>, ImportError> {
        let mut sources = Vec::new();
        for folder in folders {
            sources.extend(self.sources(job, folder, path)?);
        }
        Ok(sources)
    }

    /// Returns a request for `path` below a location to each of a job's nodes, by rank.
    fn sources(
        &self,
        id: JobId,
        location: &ModelLocation,
        path: &str,
    ) -> Result<Vec<FileSource>, ImportError> {
        let job = self.state.job(id).ok_or(ImportError::OutOfReach)?;
        let mut directory = job.submit_dir.clone().unwrap_or_default();
        let mut claims_of = None;
        let start = match location {
            ModelLocation::JobFolder { path, .. } => {
                // The first component is the name of the job's copy.
                let (copy, inside) = path.split_once('/').unwrap_or((path, ""));
                if Path::new(&directory).file_name().is_some_and(|name| name != copy) {
                    return Err(ImportError::OutOfReach);
                }
                Path::new(".").join(inside)
            }
            ModelLocation::Claim { name, path, .. } => {
                claims_of = Some(job.key.namespace.to_string());
                Path::new(name).join(path)
            }
            ModelLocation::Path(path) if path.starts_with('/') => {
                directory = "/".into();
                PathBuf::from(path.trim_start_matches('/'))
            }
            ModelLocation::Path(path) => PathBuf::from(path),
            _ => return Err(ImportError::OutOfReach),
        };
        let path: PathBuf = start.join(path).components().collect();
        let wanted = wire::FilesWanted { directory, in_trial_folder: false };

        let mut sources = Vec::new();
        let mut nodes = BTreeSet::new();
        for (rank, ..) in job.gang.ranks() {
            // Without the record of a replica, its node is found by asking all.
            if let Some(mut source) = FileSource::of(self.state, id, rank, &path)
                && source.node.is_none_or(|node| nodes.insert(node))
            {
                source.request.files = Some(wanted.clone());
                source.request.outputs = Some(read_all(&path));
                source.request.claims_of.clone_from(&claims_of);
                sources.push(source);
            }
        }
        Ok(sources)
    }

    async fn read(
        &self,
        source: FileSource,
        selected: Option<ModelFiles>,
    ) -> Result<Files, ImportError> {
        let name = file_name(&path_of(&source));
        let FileSource { node, request } = source;
        let chunks = self.context.calls.read_files(node, request).map_err(io::Error::other);
        Receiver { selected, ..self.receiver.clone() }.tree(name, chunks.boxed()).await
    }

    async fn finish(self, files: Contents) -> Result<Imported, ImportError> {
        let bytes = files.values().map(|(content, _)| content.size()).sum();
        let count = files.len();
        if count == 0 {
            return Err(ImportError::Empty);
        } else if count > receive::MAX_FILES {
            return Err(ImportError::TooManyFiles);
        } else if bytes > self.allowance {
            return Err(ImportError::NoRoom(self.allowance));
        }

        let first = files.keys().next().and_then(|path| path.to_str());
        let file = first.filter(|name| count == 1 && !name.contains('/')).map(str::to_owned);
        let mut writer = FolderWriter::new(self.store)?;
        let finishing = spawn_blocking(move || {
            for (path, (content, mode)) in files {
                writer.insert(path, content, mode);
            }
            writer.finish()
        });
        let digest = finishing.await??;
        Ok(Imported { digest, bytes, files: count as u64, file, _writer: self.receiver.writer })
    }
}

fn path_of(source: &FileSource) -> String {
    let path = source.request.outputs.as_ref().map(|question| question.path());
    String::from_utf8_lossy(path.unwrap_or_default()).into_owned()
}

fn file_name(path: &str) -> PathBuf {
    Path::new(path).file_name().unwrap_or_default().into()
}

/// Treats a node that cannot send its files like one without any, since others may have copies.
fn tolerate_read_error(
    result: Result<Files, ImportError>,
    cause: &mut Option<String>,
) -> Result<Files, ImportError> {
    match result {
        Err(ImportError::Read(error)) => {
            cause.get_or_insert_with(|| error.to_string());
            Ok(Files::new())
        }
        other => other,
    }
}
