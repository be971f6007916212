//! Opens and deletes the artifacts of pipeline runs. Where users are isolated they are in a claim
//! of their namespace: `CLAIMS/NAMESPACE/pipeline-artifacts/PIPELINE/RUN/TASK/STEP`.
//!
//! Jobs can write there, and the agent is root. So each directory is opened relative to its
//! parent, and no link is followed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use muster_model::data::ARTIFACT_CLAIM;
use muster_proto::v1::ArtifactSweep;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use tracing::warn;

/// A file among the namespaces that holds the uid of the cluster that deletes artifacts there.
const OWNER_FILE: &str = ".muster-artifacts";
/// The same for a pipeline root.
const ROOT_OWNER_FILE: &str = ".muster";
/// The length of a run's uid.
const UID_LEN: usize = 36;

/// An opened directory.
pub(super) struct Directory(OwnedFd);

impl From<OwnedFd> for Directory {
    fn from(directory: OwnedFd) -> Self {
        Self(directory)
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::open(path, flags, Mode::empty())?))
    }

    /// Opens something below it, without following a link.
    fn child(&self, path: &str, flags: OFlags) -> io::Result<Self> {
        let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        Ok(Self(rustix::fs::openat2(&self.0, path, flags, Mode::empty(), resolve)?))
    }

    pub(super) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }

    fn subdirectories(&self) -> impl Iterator<Item = (String, Self)> {
        let entries = fs::read_dir(self.path()).into_iter().flatten().flatten();
        entries.filter_map(move |entry| {
            let name = entry.file_name().into_string().ok()?;
            let directory = self.child(&name, OFlags::DIRECTORY).ok()?;
            Some((name, directory))
        })
    }

    fn remove_if_empty(&self, name: &str) -> bool {
        fs::remove_dir(self.path().join(name)).is_ok()
    }
}

fn open_claim(claims: &Path, namespace: &str) -> io::Result<Directory> {
    Directory::open(claims)?.child(&format!("{namespace}/{ARTIFACT_CLAIM}"), OFlags::DIRECTORY)
}

/// Opens a directory in a namespace's claim.
pub(super) fn open_in_claim(claims: &Path, namespace: &str, path: &str) -> io::Result<Directory> {
    open_claim(claims, namespace)?.child(path, OFlags::DIRECTORY)
}

/// Returns whether an artifact exists. `path` is `NAMESPACE/PATH`, with a path in the claim.
pub(super) fn exists(claims: &Path, path: &str) -> bool {
    let Some((namespace, rest)) = path.split_once('/') else { return false };
    open_claim(claims, namespace).and_then(|claim| claim.child(rest, OFlags::NOFOLLOW)).is_ok()
}

/// Deletes the artifacts of deleted runs and their copies, and returns the uids of the runs that
/// still have some.
pub(super) fn sweep(claims: &Path, copies: &Path, sweep: &ArtifactSweep) -> Vec<String> {
    let mut roots = Vec::new();
    if let Ok(namespaces) = Directory::open(claims) {
        let claim = |(_, namespace): (_, Directory)| {
            namespace.child(ARTIFACT_CLAIM, OFlags::DIRECTORY).ok()
        };
        roots.extend(namespaces.subdirectories().filter_map(claim));
        if !roots.is_empty() && !is_owner(&claims.join(OWNER_FILE), &sweep.cluster) {
            roots.clear();
        }
    }
    if let Ok(namespaces) = Directory::open(copies) {
        roots.extend(namespaces.subdirectories().map(|(_, namespace)| namespace));
    }
    if sweep.root.starts_with('/')
        && let Ok(root) = Directory::open(Path::new(&sweep.root))
        && is_owner(&root.path().join(ROOT_OWNER_FILE), &sweep.cluster)
    {
        roots.push(root);
    }

    let deleted: BTreeSet<&String> = sweep.deleted_runs.iter().collect();
    let kept: BTreeSet<&String> = sweep.kept_steps.iter().collect();
    let mut remaining = Vec::new();
    for (_, pipeline) in roots.iter().flat_map(Directory::subdirectories) {
        for (uid, run) in pipeline.subdirectories().filter(|(uid, _)| uid.len() == UID_LEN) {
            if deleted.contains(&uid) {
                remove_steps(&run, &kept);
                if pipeline.remove_if_empty(&uid) {
                    continue;
                }
            }
            remaining.push(uid);
        }
    }
    remaining
}

fn remove_steps(run: &Directory, kept: &BTreeSet<&String>) {
    for (name, task) in run.subdirectories() {
        for (step, _) in task.subdirectories().filter(|(step, _)| !kept.contains(step)) {
            if let Err(error) = muster_disk::remove_tree(&task.path().join(&step)) {
                warn!(task = name, step, %error, "cannot delete artifacts");
            }
        }
        run.remove_if_empty(&name);
    }
}

/// Returns whether the artifacts belong to this cluster, and claims them if they have no owner yet.
fn is_owner(file: &Path, cluster: &str) -> bool {
    if let Ok(mut created) = fs::File::create_new(file) {
        return io::Write::write_all(&mut created, cluster.as_bytes()).is_ok();
    }
    fs::symlink_metadata(file).is_ok_and(|found| found.is_file() && found.len() < 1024)
        && fs::read(file).is_ok_and(|owner| owner == cluster.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_steps_of_deleted_runs_are_removed_and_no_link_is_followed() {
        let claims = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let claims = claims.path();
        let [live, deleted, reused] = ["a", "b", "c"].map(|letter| letter.repeat(UID_LEN));
        let pipeline = claims.join("team/pipeline-artifacts/train");
        for (run, step) in [(&live, "1"), (&deleted, "2"), (&reused, "3"), (&reused, "4")] {
            fs::create_dir_all(pipeline.join(run).join("task").join(step).join("model")).unwrap();
        }
        fs::create_dir(outside.path().join("5")).unwrap();
        std::os::unix::fs::symlink(outside.path(), pipeline.join(&reused).join("link")).unwrap();
        let request = |cluster: &str, run: &String| ArtifactSweep {
            cluster: cluster.into(),
            deleted_runs: vec![run.clone(), reused.clone()],
            kept_steps: vec!["3".into()],
            root: String::new(),
        };

        let copies = claims.join("no-copies");
        let mut remaining = sweep(claims, &copies, &request("ours", &deleted));
        sweep(claims, &copies, &request("another", &live));

        remaining.sort();
        assert_eq!(remaining, [live.clone(), reused.clone()]);
        let has = |run: &str, rest: &str| exists(claims, &format!("team/train/{run}/{rest}"));
        assert!(has(&live, "task/1/model") && has(&reused, "task/3/model"));
        assert!(!has(&reused, "task/4") && !has(&reused, "link/5") && !has("../..", "."));
        assert!(outside.path().join("5").exists());
    }
}
