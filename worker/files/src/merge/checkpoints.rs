//! Brings the checkpoints of the Python module from the nodes that a gang has left to its first
//! node. The module's copiers verify them, and give them to the other nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_folders::outputs::{CopyRecords, Scan};
use muster_model::{MergeCheckpoints, MergePeer};
use muster_outputs::versions::{Change, Kind, Versions};

use super::files::{Installation, Staged};
use super::peers::RemoteCopy;
use super::update::hand_over;
use super::{Error, Merge};

impl Merge<'_> {
    /// Fails only if the gang cannot resume without the files of a node.
    pub(super) async fn bring_checkpoints(
        &self,
        checkpoints: &MergeCheckpoints,
        others: &[MergePeer],
    ) -> Result<(), Error> {
        let required = &checkpoints.required_nodes;
        let withheld = |node: &String, reason| Error::NoCheckpoints { node: node.clone(), reason };
        if let Some(node) = required.iter().find(|node| others.iter().all(|it| it.node != **node)) {
            return Err(withheld(node, "it is unreachable".to_owned()));
        }

        for peer in others {
            let reason = match self.take_checkpoints(&checkpoints.kept, peer).await {
                Ok(true) => continue,
                Ok(false) => "they are being moved, or have been deleted".to_owned(),
                Err(error) => error.to_string(),
            };
            if required.contains(&peer.node) {
                return Err(withheld(&peer.node, reason));
            }
            tracing::debug!(peer.node, reason, "a node outside a gang gives no checkpoints");
        }
        Ok(())
    }

    /// Fetches the files that this node lacks. Returns whether the other node has a copy.
    async fn take_checkpoints(&self, kept: &[String], peer: &MergePeer) -> Result<bool, Error> {
        let remote = RemoteCopy::new(&self.copy, peer)?;
        let Some(offered) = remote.checkpoints(kept.to_vec()).await? else { return Ok(false) };

        let kept = kept.to_vec();
        let comparing = self
            .copy
            .blocking(move |copy| copy.as_job(|root| Ok(missing(root, &kept, &offered.versions))));
        let (changes, mut targets) = comparing.await?;
        if changes.is_empty() {
            return Ok(true);
        }

        let mut staged = self.fetch(changes, &[Some(remote)]).await?;
        for Staged { change, .. } in &mut staged {
            if let Some(target) = targets.remove(&change.path) {
                change.path = target;
            }
        }

        let generation = self.fence.generation;
        let installing = self.copy.blocking(move |copy| {
            hand_over(copy)?;
            let name = copy.name.as_path();
            copy.as_job(|root| Installation { root, name, claim: None, generation }.run(&staged))
        });
        installing.await?;
        Ok(true)
    }
}

/// Returns where a node has a checkpoint, or would put it. A rank that ends right after the commit
/// leaves it under its staging name.
fn place_of(root: &Path, checkpoint: &str) -> PathBuf {
    let staging = staging_name(checkpoint);
    let is_staged = fs::symlink_metadata(root.join(&staging)).is_ok_and(|found| found.is_dir());
    if is_staged && !root.join(checkpoint).exists() { staging } else { checkpoint.into() }
}

fn staging_name(checkpoint: &str) -> PathBuf {
    let (folder, name) = checkpoint.rsplit_once('/').unwrap_or(("", checkpoint));
    Path::new(folder).join(format!(".staging-{name}"))
}

/// Lists the files in the checkpoints `kept`. Blocks.
pub(super) fn scan(root: &Path, kept: &[String]) -> io::Result<Versions> {
    let records = CopyRecords::default();
    let mut versions = Versions::default();
    for checkpoint in kept {
        if checkpoint.split('/').any(|part| matches!(part, "" | "..")) {
            return Err(io::Error::other(format!("{checkpoint} is not a path in a folder")));
        }

        let top = place_of(root, checkpoint);
        Scan { root, top: &top, records: &records, is_wanted: |_| true }.run(&mut |found| {
            if found.version.kind.is_file_or_link() {
                versions.0.insert(found.path, found.version);
            }
            Ok(())
        })?;
    }
    Ok(versions)
}

/// Returns the offered files that this node lacks, and the path that each gets here. Blocks.
fn missing(
    root: &Path,
    kept: &[String],
    offered: &Versions,
) -> (Vec<Change>, BTreeMap<PathBuf, PathBuf>) {
    let mut changes = Vec::new();
    let mut targets = BTreeMap::new();
    for checkpoint in kept {
        let staging = staging_name(checkpoint);
        let place = place_of(root, checkpoint);
        for (path, version) in &offered.0 {
            let inside = path.strip_prefix(checkpoint).or_else(|_| path.strip_prefix(&staging));
            let Ok(inside) = inside else { continue };

            let target = place.join(inside);
            let is_present = fs::symlink_metadata(root.join(&target))
                .is_ok_and(|own| !matches!(version.kind, Kind::File { size } if own.len() < size));
            if !is_present {
                let kind = version.kind.clone();
                let path = path.clone();
                targets.insert(path.clone(), target);
                changes.push(Change {
                    path,
                    kind,
                    source: 0,
                    may_be_equal: false,
                    keeps_own: false,
                });
            }
        }
    }
    (changes, targets)
}
