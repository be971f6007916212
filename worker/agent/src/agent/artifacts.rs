//! The artifacts that pipeline runs keep in a claim of their namespace, where users are isolated:
//! `CLAIMS/NAMESPACE/pipeline-artifacts/PIPELINE/RUN/TASK/STEP`.
//!
//! Jobs can write there, and the agent is root. So each directory is opened relative to its
//! parent, and no link is followed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use muster_proto::v1::ArtifactSweep;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use tracing::warn;

const CLAIM: &str = "pipeline-artifacts";
/// A file among the namespaces that holds the uid of the cluster that deletes artifacts there.
const OWNER_FILE: &str = ".muster-artifacts";
/// The length of a run's uid.
const UID_LEN: usize = 36;

/// An opened directory.
struct Directory(OwnedFd);

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::open(path, flags, Mode::empty())?))
    }

    /// Opens something below it, without following a link.
    fn child(&self, path: &str, flags: OFlags) -> Option<Self> {
        let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        rustix::fs::openat2(&self.0, path, flags, Mode::empty(), resolve).ok().map(Self)
    }

    fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }

    fn subdirectories(&self) -> impl Iterator<Item = (String, Self)> {
        let entries = fs::read_dir(self.path()).into_iter().flatten().flatten();
        entries.filter_map(move |entry| {
            let name = entry.file_name().into_string().ok()?;
            let directory = self.child(&name, OFlags::DIRECTORY)?;
            Some((name, directory))
        })
    }

    fn remove_if_empty(&self, name: &str) -> bool {
        fs::remove_dir(self.path().join(name)).is_ok()
    }
}

/// Returns whether an artifact exists. `path` is `NAMESPACE/PATH`, with a path in the claim.
pub(super) fn exists(claims: &Path, path: &str) -> bool {
    let find = || {
        let (namespace, rest) = path.split_once('/')?;
        let claims = Directory::open(claims).ok()?;
        let claim = claims.child(&format!("{namespace}/{CLAIM}"), OFlags::DIRECTORY)?;
        claim.child(rest, OFlags::NOFOLLOW)
    };
    find().is_some()
}

/// Deletes the artifacts of deleted runs, and returns the uids of the runs that still have some.
pub(super) fn sweep(claims: &Path, sweep: &ArtifactSweep) -> Vec<String> {
    let Ok(root) = Directory::open(claims) else { return Vec::new() };
    let deleted: BTreeSet<&String> = sweep.deleted_runs.iter().collect();
    let kept: BTreeSet<&String> = sweep.kept_steps.iter().collect();
    let mut remaining = Vec::new();
    for (_, namespace) in root.subdirectories() {
        let Some(claim) = namespace.child(CLAIM, OFlags::DIRECTORY) else { continue };
        if !is_owner(claims, &sweep.cluster) {
            break;
        }
        for (_, pipeline) in claim.subdirectories() {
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
    }
    remaining
}

fn remove_steps(run: &Directory, kept: &BTreeSet<&String>) {
    for (name, task) in run.subdirectories() {
        for (step, _) in task.subdirectories().filter(|(step, _)| !kept.contains(step)) {
            match fs::remove_dir_all(task.path().join(&step)) {
                // Another node that shares the claims may have been faster.
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    warn!(task = name, step, %error, "cannot delete artifacts");
                }
                _ => {}
            }
        }
        run.remove_if_empty(&name);
    }
}

/// Returns whether the artifacts belong to this cluster, and claims them if they have no owner yet.
fn is_owner(claims: &Path, cluster: &str) -> bool {
    let file = claims.join(OWNER_FILE);
    if let Ok(mut created) = fs::File::create_new(&file) {
        return io::Write::write_all(&mut created, cluster.as_bytes()).is_ok();
    }
    fs::symlink_metadata(&file).is_ok_and(|found| found.is_file() && found.len() < 1024)
        && fs::read(&file).is_ok_and(|owner| owner == cluster.as_bytes())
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
        };

        let mut remaining = sweep(claims, &request("ours", &deleted));
        sweep(claims, &request("another", &live));

        remaining.sort();
        assert_eq!(remaining, [live.clone(), reused.clone()]);
        let has = |run: &str, rest: &str| exists(claims, &format!("team/train/{run}/{rest}"));
        assert!(has(&live, "task/1/model") && has(&reused, "task/3/model"));
        assert!(!has(&reused, "task/4") && !has(&reused, "link/5") && !has("../..", "."));
        assert!(outside.path().join("5").exists());
    }
}
