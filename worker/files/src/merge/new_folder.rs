//! A job may resume with another folder. Its new and changed files replace what the job has written
//! at their paths, unless the content is the same.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use muster_disk::Touch as _;
use muster_folders::outputs::modification_time;
use muster_folders::{EntryKind, List, tree};
use muster_model::Uid;
use muster_outputs::versions::{Change, Kind, Version, Versions};

use super::copy::{FolderCopy, Inventory, SUPERSEDED_FILE, read_record, write_record};
use super::peers::RemoteCopy;
use super::{Error, Merge};
use crate::shared::Shared;

/// Forgets the merged versions that an update of the copy at `path`, from the folder `before` to
/// `after`, has replaced. The new files would otherwise count as written by each node. Blocks.
pub(crate) fn forget_replaced(
    shared: &Arc<Shared>,
    job: &Uid,
    path: &Path,
    before: &str,
    after: &str,
) -> io::Result<()> {
    let copy = FolderCopy::open(shared, job.clone(), path.file_name().unwrap_or_default().into());
    let mut merged = copy.merged()?;
    if merged.0.is_empty() {
        return Ok(());
    }
    let Some(after) = copy.sent_files(after) else { return Ok(()) };

    let before = copy.sent_files(before);
    for entry in after.entries() {
        if before.as_ref().and_then(|before| before.get(&entry.path)) == Some(&entry.kind) {
            continue;
        }
        // The update leaves a file that has the new content already.
        let inside = copy.name.join(&entry.path);
        let is_left = |version: &Version| {
            let found = path.join(&entry.path).symlink_metadata();
            found
                .is_ok_and(|found| found.is_file() && modification_time(&found) == version.modified)
        };
        if !merged.0.get(&inside).is_some_and(is_left) {
            merged.0.remove(&inside);
        }
    }
    copy.write_merged(&merged)
}

/// Makes sent files stand for the equal `versions` that the job has written, by giving them their
/// times. This spares a transfer, and keeps the user's modes.
fn adopt(root: &Path, versions: &Versions) -> io::Result<()> {
    let root = File::open(root)?;
    for (path, version) in &versions.0 {
        let time = UNIX_EPOCH + Duration::from_nanos(version.modified.max(0).unsigned_abs());
        tree::open_file(root.as_fd(), path)?.touch(time)?;
    }
    Ok(())
}

impl Merge<'_> {
    /// Leaves out the files of earlier nodes that the folder of the `own` copy replaces, and
    /// records that they are no longer outputs.
    pub(super) async fn prefer_new_folder(
        &self,
        own: &mut Inventory,
        found: &mut [(RemoteCopy, Inventory)],
    ) -> Result<(), Error> {
        if found.iter().all(|(_, inventory)| inventory.sent == own.sent) {
            return Ok(());
        }
        let name = own.sent.clone();
        let sent = self.copy.blocking(move |copy| Ok(copy.sent_files(&name))).await?;
        let Some(sent) = sent else { return Ok(()) };

        let fence = Some(self.fence);
        let mut superseded = Versions::default();
        let mut adopted = Versions::default();
        for (remote, inventory) in found.iter_mut().filter(|(_, other)| other.sent != own.sent) {
            let conflicts = self.conflicts(&sent, own, inventory);
            let equal = self.find_equal(&conflicts, &[Some(remote.clone())]).await?;
            for Change { path, .. } in conflicts {
                let Some(version) = inventory.versions.0.remove(&path) else { continue };
                if equal.contains(path.as_os_str()) {
                    if adopted.0.get(&path).is_none_or(|other| other.fence < version.fence) {
                        adopted.0.insert(path, version);
                    }
                } else if version.kind.is_file_or_link() {
                    superseded.0.insert(path, Version { kind: Kind::Deleted, fence, ..version });
                }
            }
        }

        own.versions.0.extend(adopted.0.clone());
        let recording = self.copy.blocking(move |copy| {
            copy.as_job(|root| adopt(root, &adopted))?;
            if superseded.0.is_empty() {
                return Ok(());
            }
            let path = copy.records().join(SUPERSEDED_FILE);
            let mut all: Versions = read_record(&path)?;
            all.0.append(&mut superseded.0);
            write_record(&path, &all)
        });
        Ok(recording.await?)
    }

    /// Returns what an `earlier` node has written where `sent` differs from that node's folder.
    fn conflicts(&self, sent: &List, own: &Inventory, earlier: &Inventory) -> Vec<Change> {
        let mut conflicts = Vec::new();
        for (path, version) in &earlier.versions.0 {
            let Ok(inside) = path.strip_prefix(&self.copy.name) else { continue };
            let Some(entry) = sent.get(inside) else { continue };
            let fingerprint = sent.fingerprint(inside);
            if fingerprint.is_some_and(|file| earlier.originals.contains(&file.to_string())) {
                continue;
            }

            let kind = version.kind.clone();
            let has_same_size = match entry {
                EntryKind::File { content, .. } => kind == Kind::File { size: content.size() },
                _ => false,
            };
            // The comparison reads this node's file, which must be the one that was sent.
            let may_be_equal = has_same_size && !own.versions.0.contains_key(path);
            conflicts.push(Change {
                path: path.clone(),
                kind,
                source: 0,
                may_be_equal,
                keeps_own: false,
            });
        }
        conflicts
    }
}
