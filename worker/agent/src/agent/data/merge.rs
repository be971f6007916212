//! Copies what the earlier steps of a job wrote to a claim on other nodes into this node's
//! directory of that claim.
//!
//! The directory may be in use, so it is never replaced. The files arrive where no job can reach
//! them, and each gets its place by a rename. A file that one of them replaces may be the only
//! copy of its version, so it is set aside.

mod downloads;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use muster_blobs::Digest;
use muster_disk::Durability;
use muster_files::{ORIGINALS_DIR, REPLACED_DIR};
use muster_folders::tree;
use muster_model::data::{ClaimInputs, DataKind};
use muster_model::{Generation, Uid};
use muster_proto::v1 as wire;
use parking_lot::Mutex;
use rustix::fs::CWD;
use tokio::task::spawn_blocking;

use super::{DataTree, NodeData, checked, open_directory, path_in};
use crate::agent::blobs::other_agent;
use crate::agent::trees::{TreeName, fetch_tree};

/// How long a node remembers that it has copied a claim. After that, a restart copies it again.
const MEMORY: Duration = Duration::from_secs(30 * 24 * 3600);
/// How deep two directories are merged. A job decides the depth, and each level takes stack.
const MAX_DEPTH: usize = 256;

/// The latest copy of each claim, by namespace and name. Its lock is held while copying.
#[derive(Debug, Default)]
pub(super) struct Merges(Mutex<BTreeMap<(String, String), LastMerge>>);

type LastMerge = Arc<tokio::sync::Mutex<Option<Merge>>>;

#[derive(Debug)]
struct Merge {
    job: Uid,
    after: Generation,
    at: Instant,
}

/// Why a claim was not copied from a node.
#[derive(Debug, thiserror::Error)]
pub(in crate::agent) enum MergeError {
    #[error(
        "node {0} serves no files, because it was removed, the cluster runs without TLS, or its \
         agent has no cut-off; start the agents with --claims-dir on a file system that all of \
         them mount"
    )]
    NotServed(String),
    #[error("the copy from node {node} has failed: {source}")]
    Transfer { node: String, source: tree::Error },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Merges {
    /// Forgets old copies, and returns whether one is in progress.
    pub(super) fn prune(&self) -> bool {
        let mut merges = self.0.lock();
        let is_in_use = |last: &LastMerge| Arc::strong_count(last) > 1;
        let is_recent = |last: &LastMerge| {
            last.try_lock()
                .is_ok_and(|last| last.as_ref().is_some_and(|it| it.at.elapsed() < MEMORY))
        };
        merges.retain(|_, last| is_in_use(last) || is_recent(last));
        merges.values().any(is_in_use)
    }
}

impl NodeData {
    /// Copies the inputs of a step into a claim, unless this node has done so before.
    pub(in crate::agent) async fn merge_claim(
        &self,
        job: &Uid,
        namespace: &str,
        claim: &str,
        inputs: &ClaimInputs,
    ) -> Result<(), MergeError> {
        let key = (namespace.to_owned(), claim.to_owned());
        let last = Arc::clone(self.merges.0.lock().entry(key).or_default());
        let mut last = last.lock().await;
        let directory = self.layout.claims_of(namespace)?.join(checked(claim)?);
        let is_done = last.as_ref().is_some_and(|it| it.job == *job && it.after == inputs.after);
        if is_done && directory.exists() {
            return Ok(());
        }

        let name = TreeName::Data(DataTree::from(wire::DataName {
            kind: DataKind::Claim.to_string(),
            namespace: namespace.to_owned(),
            name: claim.to_owned(),
        }));
        for (node, address) in &inputs.sources {
            if address.is_empty() {
                return Err(MergeError::NotServed(node.clone()));
            }
            // A copy that was cancelled may still be writing to its directory.
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
            let arrival =
                self.layout.create_arrival(DataKind::Claim, &format!("{job}.{now}")).await?;

            let sources = [other_agent(address, &self.credentials)];
            let fetched =
                fetch_tree(&sources, &name, &arrival.join(claim), Durability::Synced).await;
            if let Err(source) = fetched {
                let _ = spawn_blocking(move || muster_disk::remove_tree(&arrival)).await;
                return Err(MergeError::Transfer { node: node.clone(), source });
            }

            let parent = self.layout.create_parent(DataKind::Claim, namespace, inputs.group)?;
            let claim = claim.to_owned();
            let replaces = inputs.replaces;
            let kept = Path::new(REPLACED_DIR).join(ORIGINALS_DIR).join(format!("{job}.{now}"));
            let place = move || {
                let rule = Rule { parent: &parent, claim: claim.as_ref(), kept: &kept, replaces };
                rule.merge(&open_directory(CWD, &arrival)?, &parent, claim.as_ref())?;
                // What cannot be deleted now goes to the trash later.
                let _ = muster_disk::remove_tree(&arrival);
                io::Result::Ok(rustix::fs::syncfs(&parent)?)
            };
            spawn_blocking(place).await.map_err(io::Error::other)??;
        }

        self.sizes.forget(&directory);
        *last = Some(Merge { job: job.clone(), after: inputs.after, at: Instant::now() });
        Ok(())
    }
}

/// How the files that have arrived get into a claim.
struct Rule<'a> {
    /// The directory with the claims of the namespace.
    parent: &'a File,
    claim: &'a Path,
    /// The directory in the claim for the files that are replaced.
    kept: &'a Path,
    /// Whether the files that arrive win. Otherwise the newer of two with one name does.
    replaces: bool,
}

impl Rule<'_> {
    /// Moves an entry from one directory to another, without following a link. Its `path` begins
    /// with the claim's name.
    fn merge(&self, from: &File, to: &File, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        let source = path_in(from, "").join(name);
        let target = path_in(to, "").join(name);
        match muster_disk::rename_new(&source, &target) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            renamed => return renamed,
        }

        let new = fs::symlink_metadata(&source)?;
        let old = fs::symlink_metadata(&target)?;
        if new.is_dir() != old.is_dir() {
            let name = name.display();
            return Err(io::Error::other(format!(
                "{name} is a directory on only one of the nodes"
            )));
        }
        if !new.is_dir() {
            if !self.replaces && new.modified()? <= old.modified()? {
                return Ok(());
            }
            let may_be_equal = new.is_file() && new.len() == old.len();
            let digest = |it: &File| Digest::of_reader(tree::open_file(it.as_fd(), name.as_ref())?);
            if old.is_file() && !(may_be_equal && digest(from)? == digest(to)?) {
                let inside = path.parent().and_then(|it| it.strip_prefix(self.claim).ok());
                let directory = self.create_kept(inside.unwrap_or(Path::new("")))?;
                fs::rename(&target, path_in(&directory, "").join(name))?;
            }
            return fs::rename(source, target);
        }
        if path.iter().count() > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "it has more than {MAX_DEPTH} levels of directories"
            )));
        }

        let from = open_directory(from, Path::new(name))?;
        let to = open_directory(to, Path::new(name))?;
        // This comes first, so that an interrupted merge still has the outdated listing.
        downloads::remove_outdated(&from, &to, self.replaces)?;

        let entries: Vec<_> = fs::read_dir(path_in(&from, ""))?.collect::<io::Result<_>>()?;
        entries.iter().try_for_each(|entry| self.merge(&from, &to, &path.join(entry.file_name())))
    }

    /// Opens the directory for the replaced files from `inside`. It is as open as the claim.
    fn create_kept(&self, inside: &Path) -> io::Result<File> {
        let mut directory = open_directory(self.parent, self.claim)?;
        let claim = directory.metadata()?;
        for name in self.kept.iter().chain(inside) {
            let is_new = fs::create_dir(path_in(&directory, "").join(name)).is_ok();
            directory = open_directory(&directory, Path::new(name))?;
            if is_new {
                if rustix::process::geteuid().is_root() {
                    fchown(&directory, Some(claim.uid()), Some(claim.gid()))?;
                }
                directory.set_permissions(claim.permissions())?;
            }
        }
        Ok(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str, seconds: u64) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        File::open(path).unwrap().set_modified(modified).unwrap();
    }

    fn merge(root: &Path, replaces: bool) -> io::Result<()> {
        let open = |name| open_directory(CWD, &root.join(name)).unwrap();
        let claim = Path::new("claim");
        let rule = Rule { parent: &open("to"), claim, kept: Path::new("kept/job"), replaces };
        rule.merge(&open("from"), rule.parent, claim)
    }

    #[test]
    fn merging_adds_files_and_keeps_the_newer_of_two() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        for (name, seconds) in [("a/new", 5), ("a/newer", 9), ("a/older", 1)] {
            write(&root.join("from/claim").join(name), "arrived", seconds);
        }
        for name in ["a/newer", "a/older", "own"] {
            write(&root.join("to/claim").join(name), "local", 5);
        }

        merge(root, false).unwrap();
        let texts = ["a/new", "a/newer", "a/older", "own"]
            .map(|name| fs::read_to_string(root.join("to/claim").join(name)).unwrap());
        assert_eq!(texts, ["arrived", "arrived", "local", "local"]);
    }

    #[test]
    fn merging_can_replace_a_newer_file() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(&root.join("from/claim/a/file"), "arrived", 1);
        write(&root.join("to/claim/a/file"), "local", 5);

        merge(root, true).unwrap();
        assert_eq!(fs::read_to_string(root.join("to/claim/a/file")).unwrap(), "arrived");
    }

    #[test]
    fn a_replaced_file_is_kept_unless_the_new_one_has_its_content() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        for (name, text) in [("a/equal", "local"), ("a/other", "later")] {
            write(&root.join("from/claim").join(name), text, 9);
            write(&root.join("to/claim").join(name), "local", 5);
        }

        merge(root, false).unwrap();
        let read = |name| fs::read_to_string(root.join("to/claim").join(name)).ok();
        assert_eq!(read("a/other").unwrap(), "later");
        assert_eq!(read("kept/job/a/other").unwrap(), "local");
        assert_eq!(read("kept/job/a/equal"), None);
    }

    fn write_download(directory: &Path, files: &[&str], seconds: u64) {
        let mut listing = "file://data\n".to_owned();
        for file in files {
            write(&directory.join(file), "rows", seconds);
            listing.extend(["./", *file, "\n"]);
        }
        write(&directory.join(".source"), &listing, seconds);
    }

    #[test]
    fn merging_drops_the_files_that_only_an_outdated_download_has() {
        for (current, seconds, outdated, replaces) in
            [("from", 1, "to", true), ("from", 9, "to", false), ("to", 9, "from", false)]
        {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            let dataset = |side: &str| root.join(side).join("claim/dataset");
            write_download(&dataset(current), &["kept", "added"], seconds);
            write_download(&dataset(outdated), &["kept", "gone", "a/gone"], 5);
            write(&dataset(outdated).join("own"), "unlisted", 5);

            merge(root, replaces).unwrap();
            let found = ["kept", "added", "own", "gone", "a/gone"]
                .map(|name| dataset("to").join(name).exists());
            assert_eq!(found, [true, true, true, false, false], "{current} {replaces}");
        }
    }

    #[test]
    fn a_listing_removes_nothing_outside_its_directory() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let dataset = root.join("to/claim/dataset");
        let outside = root.join("to/claim/file");
        write(&outside, "outside", 1);
        write(&dataset.join("a/file"), "unlisted", 1);
        std::os::unix::fs::symlink("..", dataset.join("link")).unwrap();
        let listing = format!(
            "file://data\n./../file\n./link/file\n./{}\n./a\n./\n./missing\n",
            outside.display()
        );
        write(&dataset.join(".source"), &listing, 1);
        write_download(&root.join("from/claim/dataset"), &["new"], 5);

        merge(root, true).unwrap();
        assert!(outside.exists());
        assert!(dataset.join("a/file").exists());
    }

    #[test]
    fn merging_does_not_follow_a_link_in_the_claim() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(&root.join("from/claim/a/file"), "arrived", 1);
        fs::create_dir_all(root.join("to/claim")).unwrap();
        fs::create_dir(root.join("outside")).unwrap();
        std::os::unix::fs::symlink(root.join("outside"), root.join("to/claim/a")).unwrap();

        let error = merge(root, true).unwrap_err();
        assert_eq!(error.to_string(), "a is a directory on only one of the nodes");
        assert!(!root.join("outside/file").exists());
    }
}
