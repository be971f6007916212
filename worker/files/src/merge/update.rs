//! Brings a node's copy to the versions that were chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use muster_disk::{FileSystem, Touch as _, human_size, sync_file_system};
use muster_model::Generation;
use muster_privileges::{Confinement, access_files, ownership};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;

use super::copy::{FolderCopy, Inventory};
use super::files::{self, ClaimUser, Installation, ORIGINALS_DIR, REPLACED_DIR, Staged};
use super::peers::RemoteCopy;
use super::versions::{self, Change, Choices, Kind, PerNodePaths, Versions};
use super::written_claims::{self, ClaimDirectory, Installed};
use super::{Error, Merge};
use crate::names::{namespace_option, some_names};

/// Keeps a request below the limit of a message, even with the longest paths.
pub(super) const MAX_PATHS_PER_REQUEST: usize = 500;
/// Progress is reported after each request.
const MAX_BYTES_PER_REQUEST: u64 = 1 << 30;
/// So little is fetched even into the reserve of a disk, which the job itself may be using.
const ALWAYS_TRIED_BYTES: u64 = 1 << 30;

/// Files that one request names.
#[derive(Debug)]
struct Batch<'a> {
    remote: &'a RemoteCopy,
    paths: Vec<OsString>,
    bytes: u64,
}

impl Merge<'_> {
    /// `sources` has the copies that the choices refer to, with `None` for this node's.
    pub(super) async fn update(
        &self,
        own: &Inventory,
        choices: Choices,
        sources: &[Option<RemoteCopy>],
    ) -> Result<(), Error> {
        if choices.is_empty() {
            return Ok(());
        }

        let filtering = self.copy.blocking(move |copy| {
            copy.as_job(|root| Ok(files::without_skipped(root, &copy.name, choices)))
        });
        let last_start = own.last.as_ref().map(|start| start.fence);
        let (mut choices, mut changes) = self.plan(own, filtering.await?).await?;
        let equal = self.find_equal(&changes, sources).await?;
        changes.retain(|change| !equal.contains(change.path.as_os_str()));
        let node = &self.copy.shared.config.node_name;
        let per_node =
            versions::leave_own_state(node, &own.versions, last_start, &mut changes, &mut choices);

        let generation = self.fence.generation;
        let staged = self.fetch(changes, sources).await?;
        let written = own.versions.clone();
        let installing = self.copy.blocking(move |copy| match &copy.claim {
            Some(claim) => install_in_claim(copy, claim, &written, generation, staged, choices),
            None => install(copy, generation, &staged, choices),
        });
        let Installed { kept, in_use } = installing.await?;
        self.warn_about_per_node_paths(&per_node).await;
        self.warn_about_replaced(&own.versions, kept).await;
        if !in_use.is_empty() {
            let text = format!(
                "another job is writing {} on node {node}, which therefore keeps its own version. \
                 Jobs that write to one claim at the same time need a subPath each",
                self.names_in_copy(&in_use)
            );
            self.notify(text).await;
        }
        Ok(())
    }

    /// Returns the choices that this node takes over, and the changes that lead there.
    pub(super) async fn plan(
        &self,
        own: &Inventory,
        mut choices: Choices,
    ) -> Result<(Choices, Vec<Change>), Error> {
        let last_start = own.last.as_ref().map(|start| start.fence);
        let Some(claim) = self.copy.claim.clone() else {
            let changes = versions::changes(&own.versions, last_start, &choices);
            return Ok((choices, changes));
        };

        let own = own.versions.clone();
        let planning = self.copy.blocking(move |copy| {
            let protection = claim.protection(&copy.records(), &own)?;
            copy.as_job(|_| {
                let conflicts = protection.restrict(&mut choices);
                let mut changes = versions::changes(&own, last_start, &choices);
                let node = &copy.shared.config.node_name;
                protection.drop_outdated(node, last_start, &mut changes, &mut choices);
                protection.adapt(node, &mut changes);
                Ok((choices, changes, conflicts))
            })
        });
        let (choices, changes, conflicts) = planning.await?;
        if !conflicts.is_empty() {
            let text = format!(
                "node {} does not get what the job has written at {}, because that is a directory \
                 on only one of the nodes. Ranks that resume from there may start from different \
                 states",
                self.copy.shared.config.node_name,
                self.names_in_copy(&conflicts)
            );
            self.notify(text).await;
        }
        Ok((choices, changes))
    }

    async fn warn_about_replaced(&self, written: &Versions, kept: Vec<PathBuf>) {
        let Some(spec) = self.replica else { return };
        let generation = self.fence.generation;
        let Some(ClaimDirectory { job, .. }) = &self.copy.claim else {
            let place = format!(
                "fetch the version of {0} with `muster cp \
                 {1}{2}/{0}:{REPLACED_DIR}/before-{generation} .`",
                spec.short_name,
                namespace_option(spec),
                spec.job.name,
            );
            return self.say_where_kept(&kept, &place).await;
        };

        let (originals, own): (Vec<_>, Vec<_>) =
            kept.into_iter().partition(|path| ClaimUser { job, written }.is_original(path));
        for (kept, directory) in [(originals, format!("{ORIGINALS_DIR}/{job}")), (own, job.clone())]
        {
            let place = format!(
                "node {} keeps its version in {REPLACED_DIR}/{directory}/before-{generation} of \
                 the claim",
                self.copy.shared.config.node_name
            );
            self.say_where_kept(&kept, &place).await;
        }
    }

    async fn say_where_kept(&self, kept: &[PathBuf], place: &str) {
        if kept.is_empty() {
            return;
        }
        let text = format!(
            "another node has deleted or rewritten {}{}, which counts here too; {place}. Ranks \
             that need files of their own must put their rank into the name",
            some_names(kept),
            self.in_claim()
        );
        self.notify(text).await;
    }

    async fn warn_about_per_node_paths(&self, paths: &PerNodePaths) {
        let node = &self.copy.shared.config.node_name;
        if !paths.own.is_empty() {
            let text = format!(
                "several nodes have written different versions of {}, and node {node} keeps its \
                 own. If all ranks must resume from the same file, save it on rank 0 only",
                self.names_in_copy(&paths.own)
            );
            self.notify(text).await;
        }
        if !paths.foreign.is_empty() {
            let text = format!(
                "several nodes have written {}, and node {node} gets the version of one of them. \
                 Ranks that need files of their own must put their rank into the name",
                self.names_in_copy(&paths.foreign)
            );
            self.notify(text).await;
        }
    }

    /// Ranks that now share a node also share the paths at which they had their own versions.
    pub(super) async fn warn_about_fewer_nodes(&self, choices: &Choices) {
        let mut paths = Vec::new();
        for (path, choice) in choices {
            if choice.version.is_per_node && choice.version.kind.is_file_or_link() {
                paths.push(path.clone());
            }
        }
        if !paths.is_empty() {
            let text = format!(
                "several nodes have written {}, and the job now runs on fewer nodes, so a rank may \
                 get the version of another. Ranks that need files of their own must put their \
                 rank into the name",
                self.names_in_copy(&paths)
            );
            self.notify(text).await;
        }
    }

    fn names_in_copy(&self, paths: &[PathBuf]) -> String {
        let mut inside = Vec::new();
        for path in paths {
            inside.push(path.strip_prefix(&self.copy.name).unwrap_or(path.as_path()).to_owned());
        }
        some_names(&inside) + &self.in_claim()
    }

    /// Returns the files that several nodes have written with the same content, such as a data set.
    pub(super) async fn find_equal(
        &self,
        changes: &[Change],
        sources: &[Option<RemoteCopy>],
    ) -> Result<BTreeSet<OsString>, Error> {
        let candidates: Vec<&Change> =
            changes.iter().filter(|change| change.may_be_equal).collect();
        let mut equal = BTreeSet::new();
        for Batch { remote, paths, .. } in batches(&candidates, sources) {
            self.report(format!("comparing the job's files with those of node {}", remote.node));
            let own_paths = paths.clone();
            let (own, other) = tokio::join!(
                self.copy.blocking(move |copy| copy.digests(&own_paths)),
                remote.digests(paths.clone())
            );
            for ((path, own), other) in paths.into_iter().zip(own?).zip(other?) {
                if own == other {
                    equal.insert(path);
                }
            }
        }
        Ok(equal)
    }

    /// Fetches the new files into a directory that the job cannot reach.
    pub(super) async fn fetch(
        &self,
        changes: Vec<Change>,
        sources: &[Option<RemoteCopy>],
    ) -> Result<Vec<Staged>, Error> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let preparing = self.copy.blocking(|copy| {
            if copy.claim.is_some() {
                written_claims::create_downloads(&copy.shared.config.claims, &copy.job)?;
            }
            muster_disk::remove_tree(&download_directory(copy))?;
            muster_disk::create_private_dir(&download_directory(copy))?;
            let spare = FileSystem::of(&download_directory(copy))?.spare();
            match &copy.claim {
                Some(claim) => Ok(spare.min(FileSystem::of(&claim.path())?.spare())),
                None => Ok(spare),
            }
        });
        let spare = preparing.await?;

        let all: Vec<&Change> = changes.iter().collect();
        let batches = batches(&all, sources);
        let needed: u64 = batches.iter().map(|batch| batch.bytes).sum();
        if needed > spare.max(ALWAYS_TRIED_BYTES) {
            let are_logs =
                !changes.iter().any(|it| written_claims::may_be_state(&it.path, &it.kind));
            return Err(Error::NoRoom { needed, spare, are_logs });
        }

        let mut files = BTreeMap::new();
        let mut done = 0;
        for (number, Batch { remote, paths, bytes }) in batches.into_iter().enumerate() {
            self.report(format!(
                "copying the job's files from node {} ({} of {})",
                remote.node,
                human_size(done),
                human_size(needed)
            ));
            let directory = PathBuf::from(number.to_string());
            for (position, path) in paths.iter().enumerate() {
                files.insert(PathBuf::from(path), directory.join(position.to_string()));
            }
            remote.fetch(paths, download_directory(&self.copy).join(directory)).await?;
            done += bytes;
        }

        let stage = |change: Change| Staged { file: files.remove(&change.path), change };
        Ok(changes.into_iter().map(stage).collect())
    }
}

/// Groups the files among `changes` into requests.
fn batches<'a>(changes: &[&Change], sources: &'a [Option<RemoteCopy>]) -> Vec<Batch<'a>> {
    let mut by_source: BTreeMap<usize, Vec<Batch<'a>>> = BTreeMap::new();
    for change in changes {
        let (Kind::File { size }, Some(remote)) = (&change.kind, &sources[change.source]) else {
            continue;
        };
        let path = change.path.as_os_str().to_owned();
        let batches = by_source.entry(change.source).or_default();
        let has_room = |batch: &&mut Batch<'a>| {
            batch.paths.len() < MAX_PATHS_PER_REQUEST && batch.bytes < MAX_BYTES_PER_REQUEST
        };
        if let Some(batch) = batches.last_mut().filter(has_room) {
            batch.paths.push(path);
            batch.bytes += *size;
        } else {
            batches.push(Batch { remote, paths: vec![path], bytes: *size });
        }
    }
    by_source.into_values().flatten().collect()
}

/// The claims may be on a larger disk than the agent's data.
pub(super) fn download_directory(copy: &FolderCopy) -> PathBuf {
    match &copy.claim {
        Some(claim) => {
            written_claims::downloads_of(&copy.shared.config.claims, &copy.job).join(&claim.name)
        }
        None => copy.records().join("incoming"),
    }
}

/// Applies the changes and records the result. Blocks.
fn install(
    copy: &FolderCopy,
    generation: Generation,
    staged: &[Staged],
    choices: Choices,
) -> io::Result<Installed> {
    let mut installed = Installed::default();
    if !staged.is_empty() {
        hand_over(copy)?;
        let name = &copy.name;
        installed.kept =
            copy.as_job(|root| Installation { root, name, claim: None, generation }.run(staged))?;
    }
    copy.write_merged(&copy.as_job(|root| files::record(root, choices))?)?;
    Ok(installed)
}

/// Like [`install`]. `written` has the job's files as the node has listed them.
fn install_in_claim(
    copy: &FolderCopy,
    claim: &ClaimDirectory,
    written: &Versions,
    generation: Generation,
    staged: Vec<Staged>,
    mut choices: Choices,
) -> io::Result<Installed> {
    let installed = deliver(copy, claim, written, generation, staged)?;
    for path in &installed.in_use {
        choices.remove(path);
    }
    let merged = claim.record(choices)?;
    copy.write_merged(&merged)?;
    ClaimDirectory::forget_deliveries(&copy.records(), &merged)?;
    Ok(installed)
}

/// Puts fetched files into a claim, where no job takes them for writes of its own. Blocks.
pub(super) fn deliver(
    copy: &FolderCopy,
    claim: &ClaimDirectory,
    written: &Versions,
    generation: Generation,
    staged: Vec<Staged>,
) -> io::Result<Installed> {
    if staged.is_empty() {
        return Ok(Installed::default());
    }
    // The announcement replaces the record of earlier deliveries.
    let protection = claim.protection(&copy.records(), written)?;
    claim.announce(&copy.shared.data.claim_merges(), &download_directory(copy), &staged)?;
    hand_over(copy)?;
    let installed = claim.install(&protection, generation, staged)?;
    // The records may be on another disk, and must not get ahead of the files.
    sync_file_system(&claim.path().join("."))?;
    Ok(installed)
}

/// Moves the fetched files to where the job's account can put them into place. Blocks.
pub(super) fn hand_over(copy: &FolderCopy) -> io::Result<()> {
    let downloads = download_directory(copy);
    if let Some(account) = &copy.account {
        ownership::give(&downloads, account)?;
    }
    // A file that a power cut has torn would count as the newest version.
    sync_file_system(&downloads)?;

    let name = files::incoming_name(copy.claim.as_ref().map(|claim| claim.job.as_str()));
    copy.as_job(|root: &Path| muster_disk::remove_tree(&root.join(&name)))?;
    // A job can replace the directory of a claim by a link, which the agent must not follow.
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = rustix::fs::open(copy.root(), flags, Mode::empty());
    match root.and_then(|root| rustix::fs::renameat(CWD, &downloads, root, &name)) {
        // The copy is an overlay, or the claim is a link to another disk.
        Err(Errno::XDEV | Errno::NOTDIR) => {}
        renamed => return Ok(renamed?),
    }

    let incoming = copy.root().join(name);
    if let Some(claim) = &copy.claim {
        let downloads = fs::canonicalize(&downloads)?;
        claim.access(std::slice::from_ref(&downloads), |_| move_files(&downloads, &incoming))?;
    } else {
        let paths = vec![copy.root(), downloads.clone()];
        let rights = copy.account.clone().map(|account| Confinement::new(account, paths));
        access_files(rights.as_ref(), || move_files(&downloads, &incoming))??;
    }
    sync_file_system(&copy.root().join("."))?;
    muster_disk::remove_tree(&downloads)
}

/// Moves a tree of files to another file system, with their modes and modification times.
fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    muster_disk::copy_tree(from, to, |entry, target| {
        fs::copy(&entry.path, target)?;
        // Root may move the files of a job that also runs as an account.
        if rustix::process::geteuid().is_root() {
            lchown(target, Some(entry.metadata.uid()), Some(entry.metadata.gid()))?;
        }
        fs::File::open(target)?.touch(entry.metadata.modified()?)?;
        fs::remove_file(&entry.path)
    })?;
    Ok(())
}
