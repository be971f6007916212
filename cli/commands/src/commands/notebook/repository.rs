//! The git repository that a notebook gets with its folder.
//!
//! It is a new clone, because the user's own `.git` may hold tokens, hooks and stashes.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_disk::human_size;
use muster_folders::has_secret_name;

use crate::cluster::folder::is_withheld_home;
use crate::output::print_message;

/// A larger history is cut to the last commit, and a larger commit is not sent.
const MAX_BYTES: u64 = 200 << 20;
/// The work tree is also a home, whose dot files hold settings and credentials.
const EXCLUDED: &str = "/.*\n!/.gitignore\n!/.gitattributes\n!/.github\n.ipynb_checkpoints\n";
/// A new repository has no HEAD.
const FILES_OF_HISTORY: &str =
    "log -z --format= --name-only --no-renames --no-show-signature --root --ignore-missing HEAD --";
const FILES_OF_HEAD: &str = "ls-tree -r -z --name-only HEAD";

/// Why a notebook gets no repository.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("its history has {0}, which .musterignore excludes")]
    Withheld(String),
    #[error("its last commit has {0}, which is no longer tracked; commit its removal")]
    Withdrawn(String),
    #[error("its last commit alone has more than {}", human_size(MAX_BYTES))]
    TooLarge,
    #[error("git has failed: {0}")]
    Git(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Clones the current branch of `directory` into the empty directory `clone`. Returns the files to
/// send, by their paths in the folder. Blocks.
pub(super) fn stage(directory: &Path, clone: &Path) -> Result<BTreeMap<PathBuf, PathBuf>, Error> {
    let ignored = muster_disk::read_text_optional(&directory.join(".musterignore"))?;
    let is_ignored = ignored
        .is_some_and(|text| text.lines().any(|line| line.trim().trim_matches('/') == ".git"));
    let mut files = BTreeMap::new();
    // The repository of a home has the dot files that are never sent.
    if is_ignored || is_withheld_home(directory) || !directory.join(".git").try_exists()? {
        return Ok(files);
    }
    let withheld = git(directory, &["ls-files", "-ci", "--exclude-per-directory=.musterignore"])?;
    if let Some(path) = withheld.lines().next() {
        return Err(Error::Withheld(path.to_owned()));
    }

    let size = git(directory, &["rev-list", "--objects", "--disk-usage", "HEAD"]);
    let source = directory.to_string_lossy();
    let mut arguments = vec!["clone", "--no-local", "--no-checkout", "--single-branch"];
    if let Some(path) = withdrawn_file(directory, FILES_OF_HISTORY)? {
        if let Some(path) = withdrawn_file(directory, FILES_OF_HEAD)? {
            return Err(Error::Withdrawn(path));
        }
        print_message(format!(
            "the notebook gets only the last commit, because earlier ones have {path}"
        ));
        arguments.push("--depth=1");
    } else if !size.is_ok_and(|size| size.parse().is_ok_and(|size: u64| size <= MAX_BYTES)) {
        arguments.push("--depth=1");
    }
    arguments.extend(["--template=", "--origin=origin", "--", &source, "."]);
    git(clone, &arguments)?;
    if muster_disk::usage(clone) > MAX_BYTES {
        return Err(Error::TooLarge);
    }

    git(clone, &["reset", "--quiet"])?;
    git(clone, &["remote", "remove", "origin"])?;
    if let Ok(url) = git(directory, &["config", "remote.origin.url"]) {
        git(clone, &["remote", "add", "--", "origin", &without_credentials(&url)])?;
    }
    for setting in ["user.name", "user.email"] {
        if let Ok(value) = git(directory, &["config", setting]) {
            git(clone, &["config", "--", setting, &value])?;
        }
    }
    fs::create_dir_all(clone.join(".git/info"))?;
    fs::write(clone.join(".git/info/exclude"), EXCLUDED)?;
    for entry in muster_disk::walk(&clone.join(".git")) {
        let entry = entry?;
        if !entry.metadata.is_dir() {
            files.insert(entry.under(Path::new(".git")), entry.path);
        }
    }
    Ok(files)
}

/// Returns a file of a `listing` that is no longer tracked, and that is still in the folder or has
/// the name of a secret. It was probably committed by mistake.
fn withdrawn_file(directory: &Path, listing: &str) -> Result<Option<String>, Error> {
    let tracked = git(directory, &["ls-files", "-z"])?;
    let tracked: HashSet<&str> = tracked.split('\0').collect();
    let committed = git(directory, &Vec::from_iter(listing.split(' ')))?;
    let mut untracked = committed.split('\0').filter(|path| !tracked.contains(path));
    let found =
        untracked.find(|path| has_secret_name(Path::new(path)) || directory.join(path).is_file());
    Ok(found.map(str::to_owned))
}

fn git(directory: &Path, arguments: &[&str]) -> Result<String, Error> {
    let mut git = Command::new("git");
    git.args(arguments).current_dir(directory);
    // With these, the commands for the clone would change the user's repository.
    for name in ["GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_CONFIG"] {
        git.env_remove(name);
    }
    let output = git.output().map_err(|error| Error::Git(error.to_string()))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(Error::Git(text(&output.stderr)))
    }
}

/// Over HTTP, a token may also stand in the place of the user.
fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let place = rest.split('?').next().unwrap_or(rest);
    match login.split(':').next() {
        Some(user) if scheme == "ssh" && !user.is_empty() => format!("ssh://{user}@{place}"),
        _ => format!("{scheme}://{place}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_whose_removal_is_not_committed_keeps_the_repository_back() {
        let [project, clone] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(project.path().join(".env"), "KEY=1").unwrap();
        let commit = "-c user.name=a -c user.email=a@b commit --no-gpg-sign -m first";
        for command in ["init", "add -f .env", commit, "rm --cached .env"] {
            git(project.path(), &Vec::from_iter(command.split(' '))).unwrap();
        }
        assert!(matches!(stage(project.path(), clone.path()), Err(Error::Withdrawn(_))));
    }

    #[test]
    fn a_remote_loses_its_credentials() {
        for (url, expected) in [
            ("https://ada:secret@git.example/a.git", "https://git.example/a.git"),
            ("https://secret@git.example/a?token=secret", "https://git.example/a"),
            ("ssh://git:secret@git.example/a", "ssh://git@git.example/a"),
            ("git@git.example:a.git", "git@git.example:a.git"),
        ] {
            assert_eq!(without_credentials(url), expected);
        }
    }
}
