//! Gives a node that is new to a job the files that the job's claim had before the job started.
//!
//! Only missing files are copied. One that differs may be a shard that each node keeps under the
//! same name, so it stays, and the job's owner is told.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_disk::sync_file_system;
use muster_folders::outputs::modification_time;
use muster_model::{Generation, MergePeer};
use muster_outputs::versions::{Change, Choice, Choices, Versions};
use tracing::warn;

use super::{ClaimDirectory, MAX_ATTEMPTS};
use crate::merge::copy::FolderCopy;
use crate::merge::files::{self, Staged};
use crate::merge::peers::{Question, RemoteCopy};
use crate::merge::update::{download_directory, hand_over};
use crate::merge::{Error, Merge};
use crate::names::some_names;

/// How this node's directory of a claim compares with another node's.
#[derive(Debug, Default)]
struct Comparison {
    missing: Vec<Change>,
    /// The files that have the same size on both nodes, but are not known to be copies.
    doubtful: Vec<Change>,
    /// The paths at which this node has something else, or which only this node has.
    different: Vec<PathBuf>,
}

impl Merge<'_> {
    /// Copies the missing files from the gang's first node. A failure is only a warning, because
    /// the ranks on this node may not need them.
    pub(in crate::merge) async fn copy_earlier_files(
        &self,
        claim: &ClaimDirectory,
        first: &MergePeer,
    ) {
        let mut missing = Vec::new();
        let mut result = Ok(Vec::new());
        for _ in 0..MAX_ATTEMPTS {
            result = self.copy_missing(claim, first, &mut missing).await;
            if !matches!(result, Err(Error::Transfer { .. })) {
                break;
            }
        }

        let node = &self.copy.shared.config.node_name;
        let problem = match result {
            Ok(different) if different.is_empty() => return,
            Ok(different) => format!(
                "claim {} differs between nodes {} and {node} in {}, and each keeps its own",
                claim.name,
                first.node,
                some_names(&different)
            ),
            Err(error) => {
                // A failed transfer must not fill the disk on which the job is about to write.
                let incoming = files::incoming_name(Some(&claim.job));
                let removing = self.copy.blocking(move |copy| {
                    muster_disk::remove_tree(&download_directory(copy))?;
                    copy.as_job(|root| muster_disk::remove_tree(&root.join(incoming)))
                });
                if let Err(error) = removing.await {
                    warn!(claim = claim.name, %error, "the files of a failed copy are left behind");
                }
                format!(
                    "node {node} cannot copy {} in claim {} from node {}: {error}",
                    if missing.is_empty() { "earlier files".into() } else { some_names(&missing) },
                    claim.name,
                    first.node
                )
            }
        };
        self.notify(format!(
            "{problem}. Ranks that resume from these files may start from different states; give \
             each checkpoint a new name, or use storage that all nodes share"
        ))
        .await;
    }

    /// Returns the paths that differ. `missing` gets the files to copy, as soon as they are known.
    async fn copy_missing(
        &self,
        claim: &ClaimDirectory,
        first: &MergePeer,
        missing: &mut Vec<PathBuf>,
    ) -> Result<Vec<PathBuf>, Error> {
        self.report(format!("asking node {} for the files of claim {}", first.node, claim.name));
        let remote = RemoteCopy::new(&self.copy, first)?;
        let offered = remote.wait_for(Question::EarlierFiles(self.spec.fence)).await?.versions;
        let directory = claim.clone();
        let comparing =
            self.copy.blocking(move |copy| compare(&directory, &copy.records(), offered));
        let Comparison { missing: changes, doubtful, mut different } = comparing.await?;
        let files = changes.iter().filter(|change| change.kind.is_file_or_link());
        *missing = files.map(|change| change.path.clone()).collect();

        let sources = [Some(remote)];
        let equal = self.find_equal(&doubtful, &sources).await?;
        let doubtful = doubtful.into_iter().map(|change| change.path);
        different.extend(doubtful.filter(|path| !equal.contains(path.as_os_str())));

        let staged = self.fetch(changes, &sources).await?;
        if !staged.is_empty() {
            let directory = claim.clone();
            let generation = self.spec.fence.generation;
            let installing =
                self.copy.blocking(move |copy| install(copy, &directory, generation, staged));
            different.extend(installing.await?);
        }
        different.sort();
        Ok(different)
    }
}

/// Compares this node's directory with the earlier files of another node. Blocks.
fn compare(claim: &ClaimDirectory, records: &Path, offered: Versions) -> io::Result<Comparison> {
    let (own, _) = claim.scan_earlier(records)?;
    let only_here = own
        .0
        .into_iter()
        .filter(|(path, version)| version.kind.is_file_or_link() && !offered.0.contains_key(path));
    let different = only_here.map(|(path, _)| path).collect();
    let mut comparison = Comparison { different, ..Comparison::default() };

    let nothing = Versions::default();
    let protection = claim.protection(records, &nothing)?;
    let offered =
        offered.0.into_iter().map(|(path, version)| (path, Choice { version, source: 0 }));
    let offered: Choices = offered.collect();
    claim.access(&[], |root| {
        let mut choices = files::without_skipped(root, Path::new(""), offered);
        comparison.different.extend(protection.restrict(&mut choices));
        for (path, Choice { version, source }) in choices {
            let absolute = root.join(&path);
            let entry = muster_disk::optional(&absolute, fs::symlink_metadata(&absolute))?;
            let kind = version.kind;
            let change = Change { path, kind, source, may_be_equal: true, keeps_own: true };
            match entry {
                None => comparison.missing.push(change),
                Some(entry)
                    if protection.kind_of(&change.path, &entry).as_ref() != Some(&change.kind) =>
                {
                    comparison.different.push(change.path);
                }
                Some(entry) if entry.is_file() && !is_copy(&entry, version.modified) => {
                    comparison.doubtful.push(change);
                }
                Some(_) => {}
            }
        }
        Ok(comparison)
    })
}

/// Whether a file is a copy of one with this modification time. The time alone does not tell,
/// because ranks write their shards in the same instant. But a copy is created after it.
fn is_copy(file: &fs::Metadata, modified: i64) -> bool {
    let times = file.created().ok().zip(file.modified().ok());
    modification_time(file) == modified && times.is_some_and(|(created, own)| created > own)
}

/// Puts the files into place, and returns those that another job has created meanwhile. Blocks.
fn install(
    copy: &FolderCopy,
    claim: &ClaimDirectory,
    generation: Generation,
    staged: Vec<Staged>,
) -> io::Result<Vec<PathBuf>> {
    let nothing = Versions::default();
    let protection = claim.protection(&copy.records(), &nothing)?;
    // No job has written these files here, so none may offer them at its restart.
    claim.announce(&copy.shared.data.claim_merges(), &download_directory(copy), &staged)?;
    hand_over(copy)?;
    let installed = claim.install(&protection, generation, staged)?;
    sync_file_system(&claim.path().join("."))?;
    Ok(installed.in_use)
}
