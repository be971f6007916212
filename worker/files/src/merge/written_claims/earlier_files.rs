//! Gives a node that is new to a job the files that the job's claim had before the job started.
//!
//! The claim's own node decides. An outdated copy of one of its files is set aside. A file that was
//! written here and never gathered may be a shard that each node keeps under the same name, so it
//! stays, and the ranks do not start.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_folders::outputs::modification_time;
use muster_model::MergePeer;
use muster_outputs::versions::{Change, Choice, Choices, Kind, Versions};
use tracing::warn;

use super::{ClaimDirectory, Installed, MAX_ATTEMPTS, gather, is_log, record};
use crate::merge::copy::FolderCopy;
use crate::merge::files::{self, ORIGINALS_DIR, REPLACED_DIR};
use crate::merge::peers::{Question, RemoteCopy};
use crate::merge::update::{deliver, download_directory};
use crate::merge::{Error, Merge};
use crate::names::some_names;

/// How this node's directory of a claim compares with another node's.
#[derive(Debug, Default)]
struct Comparison {
    missing: Vec<Change>,
    /// The files that have the same size on both nodes, but are not known to be copies.
    doubtful: Vec<Change>,
    /// The paths at which this node has something else, or which only this node has.
    different: Vec<Change>,
    /// The paths that are a directory on only one of the nodes.
    conflicts: Vec<PathBuf>,
    /// The directories that only this node has.
    directories: BTreeSet<PathBuf>,
}

impl Merge<'_> {
    /// Takes over the earlier files of the gang's first node.
    pub(in crate::merge) async fn copy_earlier_files(
        &self,
        claim: &ClaimDirectory,
        first: &MergePeer,
    ) -> Result<(), Error> {
        let mut needed = Vec::new();
        let mut result = Ok(Vec::new());
        for _ in 0..MAX_ATTEMPTS {
            result = self.take_over(claim, first, &mut needed).await;
            if !matches!(result, Err(Error::Transfer { .. })) {
                break;
            }
        }

        let node = &self.copy.shared.config.node_name;
        let problem = match result {
            Ok(different) if different.is_empty() => return Ok(()),
            Ok(different) => format!(
                "claim {} differs between nodes {} and {node} in {}, and each keeps its own",
                claim.name,
                first.node,
                some_names(&different)
            ),
            Err(error @ Error::Differs { .. }) => return Err(error),
            Err(error) => {
                remove_downloads(self, claim).await;
                let problem = format!(
                    "node {node} cannot copy {} in claim {} from node {}: {error}",
                    if needed.is_empty() { "earlier files".into() } else { some_names(&needed) },
                    claim.name,
                    first.node
                );
                if !needed.iter().all(|path| is_log(path)) {
                    return Err(Error::Impossible(problem));
                }
                problem
            }
        };
        self.notify(format!(
            "{problem}. Ranks that resume from these files may start from different states; give \
             each job a subPath, or use storage that all nodes share"
        ))
        .await;
        Ok(())
    }

    /// Returns the paths that still differ. `needed` gets the files to change, once they are known.
    async fn take_over(
        &self,
        claim: &ClaimDirectory,
        first: &MergePeer,
        needed: &mut Vec<PathBuf>,
    ) -> Result<Vec<PathBuf>, Error> {
        self.report(format!("asking node {} for the files of claim {}", first.node, claim.name));
        let remote = RemoteCopy::new(&self.copy, first)?;
        let offer = remote.wait_for(Question::EarlierFiles(self.fence)).await?;
        let is_main = offer.is_main;
        let directory = claim.clone();
        let comparing = self.copy.blocking(move |copy| {
            let comparison = compare(&directory, &copy.records(), offer.versions)?;
            Ok((comparison, is_main && !has_other_writer(copy, &directory)?))
        });
        let (mut comparison, is_decided) = comparing.await?;

        let sources = [Some(remote)];
        let equal = self.find_equal(&comparison.doubtful, &sources).await?;
        comparison.doubtful.retain(|change| !equal.contains(change.path.as_os_str()));
        comparison.different.append(&mut comparison.doubtful);
        comparison.different.retain(|change| !is_log(&change.path));
        if is_decided {
            let directory = claim.clone();
            let marking =
                self.copy.blocking(move |copy| comparison.replace_outdated(copy, &directory));
            comparison = marking.await?;
        }

        let Comparison { missing: changes, different, mut conflicts, .. } = comparison;
        conflicts.extend(different.into_iter().map(|change| change.path));
        let node = &self.copy.shared.config.node_name;
        if is_decided && !conflicts.is_empty() {
            let names = some_names(&conflicts);
            return Err(Error::Differs { node: node.clone(), claim: claim.name.clone(), names });
        }
        let files = changes.iter().filter(|change| change.kind != Kind::Directory);
        *needed = files.map(|change| change.path.clone()).collect();

        let staged = self.fetch(changes, &sources).await?;
        let directory = claim.clone();
        let generation = self.fence.generation;
        let installing = self.copy.blocking(move |copy| {
            deliver(copy, &directory, &Versions::default(), generation, staged)
        });
        let Installed { kept, in_use } = installing.await?;
        if !kept.is_empty() {
            self.notify(format!(
                "node {node} had outdated copies of {} in claim {}, and has moved them to \
                 {REPLACED_DIR}/{ORIGINALS_DIR}/{} there",
                some_names(&kept),
                claim.name,
                claim.job
            ))
            .await;
        }
        conflicts.extend(in_use);
        conflicts.sort();
        Ok(conflicts)
    }
}

/// A failed transfer must not fill the disk on which a job is about to write.
pub(super) async fn remove_downloads(merge: &Merge<'_>, claim: &ClaimDirectory) {
    let incoming = files::incoming_name(Some(&claim.job));
    let removing = merge.copy.blocking(move |copy| {
        muster_disk::remove_tree(&download_directory(copy))?;
        copy.as_job(|root| muster_disk::remove_tree(&root.join(incoming)))
    });
    if let Err(error) = removing.await {
        warn!(claim = claim.name, %error, "the files of a failed copy are left behind");
    }
}

/// Whether another job may be writing to the same paths on this node. Blocks.
fn has_other_writer(copy: &FolderCopy, claim: &ClaimDirectory) -> io::Result<bool> {
    let overlaps = |other: &PathBuf| {
        claim.paths.iter().any(|own| own.starts_with(other) || other.starts_with(own))
    };
    let users = record::users(&copy.shared.data.claim_merges(), &claim.parent, &claim.name)?;
    Ok(users.iter().any(|(job, record)| {
        *job != copy.job && !record.has_ended() && record.claim.paths.iter().any(overlaps)
    }))
}

fn change(path: PathBuf, kind: Kind) -> Change {
    Change { path, kind, source: 0, may_be_equal: true, keeps_own: true }
}

impl Comparison {
    /// Adds the different files that another node has had to those that are changed. Blocks.
    fn replace_outdated(mut self, copy: &FolderCopy, claim: &ClaimDirectory) -> io::Result<Self> {
        let gathered = gather::gathered_files(copy, claim)?;
        let outdated: Vec<Change> = claim.access(&[], |root| {
            let is_outdated = |change: &mut Change| {
                fs::symlink_metadata(root.join(&change.path)).is_ok_and(|entry| {
                    let modified = modification_time(&entry);
                    entry.is_symlink()
                        || is_copy(&entry, modified)
                        || gathered.0.get(&change.path).is_some_and(|it| it.modified == modified)
                })
            };
            Ok(self.different.extract_if(.., is_outdated).collect())
        })?;

        for parent in outdated.iter().flat_map(|change| change.path.ancestors()) {
            self.missing.extend(self.directories.take(parent).map(|it| change(it, Kind::Deleted)));
        }
        self.missing.extend(outdated);
        self.missing.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(self)
    }
}

/// Compares this node's directory with the earlier files of another node. Blocks.
fn compare(claim: &ClaimDirectory, records: &Path, offered: Versions) -> io::Result<Comparison> {
    let mut comparison = Comparison::default();
    let (own, _) = claim.scan_earlier(records)?;
    for (path, version) in own.0.into_iter().filter(|(path, _)| !offered.0.contains_key(path)) {
        if version.kind.is_file_or_link() {
            comparison.different.push(change(path, Kind::Deleted));
        } else {
            comparison.directories.insert(path);
        }
    }

    let nothing = Versions::default();
    let protection = claim.protection(records, &nothing)?;
    let offered =
        offered.0.into_iter().map(|(path, version)| (path, Choice { version, source: 0 }));
    let offered: Choices = offered.collect();
    claim.access(&[], |root| {
        let mut choices = files::without_skipped(root, Path::new(""), offered);
        comparison.conflicts = protection.restrict(&mut choices);
        for (path, Choice { version, .. }) in choices {
            let absolute = root.join(&path);
            let entry = muster_disk::optional(&absolute, fs::symlink_metadata(&absolute))?;
            let change = change(path, version.kind);
            match entry {
                None => comparison.missing.push(change),
                Some(entry)
                    if protection.kind_of(&change.path, &entry).as_ref() != Some(&change.kind) =>
                {
                    comparison.different.push(change);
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
