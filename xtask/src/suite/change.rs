//! Asks git what a change consists of.

use std::collections::BTreeSet;
use std::path::Path;

use crate::git::git;

/// A new clone cannot tell which commits were submitted together, so a change is taken to be the
/// commits of this period before the last one.
const CHANGE_PERIOD_SECONDS: u64 = 6 * 60 * 60;

/// The change that is being verified.
pub(super) struct Change {
    /// The files that differ, relative to the workspace, including those that are not committed.
    pub(super) paths: BTreeSet<String>,
    /// The number of commits in the history.
    pub(super) commit_count: u64,
}

impl Change {
    /// Reads what has changed since the commit `base`, or else in the last hours of the history.
    pub(super) fn read(root: &Path, base: Option<&str>) -> Result<Self, String> {
        let commits = match base {
            Some(base) => format!("{base}..HEAD"),
            None => {
                let last = number(root, &["log", "-1", "--format=%ct"])?;
                format!("--max-age={}", last.saturating_sub(CHANGE_PERIOD_SECONDS))
            }
        };
        // The merge commit of a pull request stands for all of its commits, however old they are.
        let log = ["log", "-z", "--name-only", "--no-renames", "--format=", "--first-parent", "-m"];
        let lists = [
            git(root, &[&log[..], &[&commits, "--"]].concat())?,
            git(root, &["diff", "-z", "--name-only", "--no-renames", "HEAD", "--"])?,
            git(root, &["ls-files", "-z", "--others", "--exclude-standard"])?,
        ];
        let paths = lists.iter().flat_map(|list| list.split_terminator('\0'));
        Ok(Self {
            paths: paths.map(String::from).collect(),
            commit_count: number(root, &["rev-list", "--count", "HEAD"])?,
        })
    }
}

fn number(root: &Path, arguments: &[&str]) -> Result<u64, String> {
    let text = git(root, arguments)?;
    text.trim().parse().map_err(|_| format!("git {} has printed {text:?}", arguments.join(" ")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_change_has_the_recent_commits_and_what_is_not_committed() {
        let root = std::env::temp_dir().join(format!("muster-change-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        git(&root, &["init", "--quiet"]).unwrap();
        for (file, time) in
            [("old", "01:00"), ("edited", "02:00"), ("first one", "09:00"), ("second", "12:00")]
        {
            fs::write(root.join(file), file).unwrap();
            git(&root, &["add", file]).unwrap();
            let mut commit = crate::command("git");
            commit.args(["-c", "user.name=test", "-c", "user.email=test@example.org"]);
            commit.args(["commit", "--quiet", "--no-gpg-sign", "--message", file]);
            commit.env("GIT_COMMITTER_DATE", format!("2020-01-01T{time}:00Z"));
            assert!(commit.current_dir(&root).status().unwrap().success());
        }
        fs::write(root.join("edited"), "").unwrap();
        fs::write(root.join("new"), "").unwrap();

        let recent = Change::read(&root, None).unwrap();
        let last = Change::read(&root, Some("HEAD~1")).unwrap();
        let unknown = Change::read(&root, Some("no-such-commit"));
        fs::remove_dir_all(&root).unwrap();

        assert_eq!(Vec::from_iter(recent.paths), ["edited", "first one", "new", "second"]);
        assert_eq!(recent.commit_count, 4);
        assert_eq!(Vec::from_iter(last.paths), ["edited", "new", "second"]);
        assert!(unknown.is_err());
    }
}
