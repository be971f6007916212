//! Compares the code of runs.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_apiserver::subject::{Result, internal};
use muster_folders::outputs::START_LINK;
use muster_folders::{EntryKind, List, Store, file_without_secrets, has_secret_name};
use muster_model::run_record::Code;
use muster_outputs::Class;
use muster_runs::comparison::{CodeChanges, FileChange};
use similar::TextDiff;

use super::Facts;
use crate::text::hidden;

const MAX_FILES: usize = 1000;
const MAX_FILE_BYTES: u64 = 1_000_000;
/// Once the diffs of a comparison have this size, further files are only named.
const MAX_DIFF_BYTES: usize = 1_000_000;
/// The same applies after this time.
const MAX_DURATION: Duration = Duration::from_secs(5);

/// Compares the code of the first run with that of each other one.
pub(super) fn changes(
    store: &Store,
    runs: &[Facts],
    notes: &mut Vec<String>,
) -> Result<Vec<CodeChanges>> {
    if runs.iter().all(|run| run.code.is_none()) {
        return Ok(Vec::new());
    }
    let _lease = store.lease().map_err(internal)?;
    let mut lists = Vec::new();
    for Facts { run, code, .. } in runs {
        let mut code = code.clone().unwrap_or(Code::NotRecorded);
        lists.push(store.open_code(&mut code).map_err(internal)?);
        notes.extend(code.digest(&run.name).err().map(|error| error.to_string()));
    }

    let mut differ = Differ { store, bytes: 0, deadline: Instant::now() + MAX_DURATION };
    let mut changes = Vec::new();
    for (facts, list) in runs.iter().zip(&lists).skip(1) {
        let Some((old, new)) = lists[0].as_ref().zip(list.as_ref()) else { continue };
        let tops = [common_top(&runs[0], facts), common_top(facts, &runs[0])];
        let [old, new] = &[old.below(tops[0]), new.below(tops[1])];
        let narrowed = tops.into_iter().find(|top| top.file_name().is_some());
        notes.extend(narrowed.map(|top| {
            format!(
                "not compared: files outside {}, which only one run has recorded",
                top.display()
            )
        }));

        let entries = old.entries().iter().chain(new.entries());
        let mut paths: BTreeSet<&Path> = entries.map(|entry| &*entry.path).collect();
        paths.retain(|path| *path != START_LINK && file_at(old, path) != file_at(new, path));
        for (side, top, recorded) in [(&runs[0], tops[0], old), (facts, tops[1], new)] {
            drop_unrecorded(&mut paths, side, top, recorded, notes);
        }
        for (side, top, other) in [(&runs[0], tops[0], new), (facts, tops[1], old)] {
            paths.retain(|path| other.get(path).is_some() || !is_output(side, &top.join(path)));
        }

        let to = facts.run.name.clone();
        if paths.len() > MAX_FILES {
            notes.push(format!("{} more files of {to} differ", paths.len() - MAX_FILES));
        }
        let files =
            paths.into_iter().take(MAX_FILES).filter_map(|path| differ.file(path, old, new));
        let from = runs[0].run.name.clone();
        let uncertain = runs[0].is_code_uncertain || facts.is_code_uncertain;
        changes.push(CodeChanges { from, to, files: files.collect(), uncertain });
    }
    Ok(changes)
}

/// Returns the directory of a run's code that is compared. That is its own directory if the `other`
/// run has recorded only that one, as in a private workspace, and otherwise its root.
fn common_top<'f>(run: &'f Facts, other: &Facts) -> &'f Path {
    let has_only_directory =
        other.left_out.directory.is_empty() && other.directory == run.directory;
    Path::new(if has_only_directory { run.left_out.directory.as_str() } else { "" })
}

/// Drops the paths that a run has left out of its record. They would look added or removed.
fn drop_unrecorded(
    paths: &mut BTreeSet<&Path>,
    facts: &Facts,
    top: &Path,
    list: &List,
    notes: &mut Vec<String>,
) {
    let left_out = &facts.left_out;
    paths.retain(|path| {
        let is_left_out = left_out.paths.iter().any(|it| top.join(path).starts_with(it));
        file_at(list, path).is_some() || !(is_left_out || is_added_by_muster(path))
    });

    if left_out.more > 0 && paths.iter().any(|path| list.get(path).is_none()) {
        let name = &facts.run.name;
        notes.push(format!("files that {name} seems to lack may only be missing from its record"));
    }
}

/// Whether a path of a run's code is only there because a run has written it.
fn is_output(facts: &Facts, path: &Path) -> bool {
    path.strip_prefix(&facts.left_out.directory).is_ok_and(|it| facts.written_by_runs.contains(it))
}

/// Whether a path is in a directory that only a sent folder has, such as that of its packages.
fn is_added_by_muster(path: &Path) -> bool {
    let top = path.iter().next().unwrap_or_default();
    Class::of_directory(top, |_| false) == Class::Internal
}

/// Of the mode, only the right to run a file counts, because the rest follows the user's umask.
fn file_at(list: &List, path: &Path) -> Option<EntryKind> {
    match list.get(path)?.clone() {
        EntryKind::Directory => None,
        EntryKind::File { content, mode } => Some(EntryKind::File { content, mode: mode & 0o100 }),
        link @ EntryKind::Link(_) => Some(link),
    }
}

/// Texts, or the reason why they are not shown.
type Shown<T> = std::result::Result<T, &'static str>;

struct Differ<'s> {
    store: &'s Store,
    /// The size of the diffs so far.
    bytes: usize,
    deadline: Instant,
}

impl Differ<'_> {
    /// Returns `None` if the files differ only in secrets that one record has left out.
    fn file(&mut self, path: &Path, old: &List, new: &List) -> Option<FileChange> {
        let old = file_at(old, path);
        let new = file_at(new, path);
        let texts = self.texts(path, old.as_ref(), new.as_ref());
        let has_same_text = texts.as_ref().is_ok_and(|[before, after]| before == after);
        let (change, only_mode) = match (&old, &new) {
            (None, _) => ("added", false),
            (_, None) => ("removed", false),
            (
                Some(EntryKind::File { content: old_content, mode: old_mode }),
                Some(EntryKind::File { content, mode }),
            ) if has_same_text || old_content == content => {
                if old_mode == mode {
                    return None;
                }
                ("changed", true)
            }
            _ => ("changed", false),
        };

        let diff = if only_mode {
            Err("only its mode")
        } else if has_same_text {
            Err("empty")
        } else {
            texts.map(|texts| self.diff(path, old.as_ref(), new.as_ref(), &texts))
        };
        Some(FileChange {
            path: path.display().to_string(),
            change: change.into(),
            reason: diff.as_ref().err().map(|reason| (*reason).to_owned()),
            diff: diff.ok(),
            only_mode,
        })
    }

    fn diff(
        &mut self,
        path: &Path,
        old: Option<&EntryKind>,
        new: Option<&EntryKind>,
        [before, after]: &[String; 2],
    ) -> String {
        let name = |side: &str, file: Option<&EntryKind>| {
            file.map_or("/dev/null".to_owned(), |_| format!("{side}/{}", path.display()))
        };
        let lines = TextDiff::configure().deadline(self.deadline).diff_lines(before, after);
        let diff = lines.unified_diff().header(&name("a", old), &name("b", new)).to_string();
        self.bytes += diff.len();
        diff
    }

    fn texts(
        &self,
        path: &Path,
        old: Option<&EntryKind>,
        new: Option<&EntryKind>,
    ) -> Shown<[String; 2]> {
        if self.bytes > MAX_DIFF_BYTES || Instant::now() > self.deadline {
            return Err("too many changes to show");
        }
        without_secrets(path, &self.text(old)?, &self.text(new)?).ok_or("may hold secrets")
    }

    fn text(&self, file: Option<&EntryKind>) -> Shown<String> {
        let content = match file {
            Some(EntryKind::File { content, .. }) => content,
            Some(EntryKind::Link(to)) => return Ok(format!("a link to {}\n", to.display())),
            _ => return Ok(String::new()),
        };
        if content.size() > MAX_FILE_BYTES {
            return Err("too large to show");
        }
        let bytes = self.store.read(content).map_err(|_| "the coordinator cannot read it")?;
        String::from_utf8(bytes).ok().filter(|it| !it.contains('\0')).ok_or("binary")
    }
}

/// Hides the secrets in two versions of a file, or returns `None` if it is secret as a whole.
///
/// A sent folder keeps its secrets, and the record of a run in place has `REDACTED` instead. So
/// secrets get tags that tell them apart only if both versions have some.
fn without_secrets(path: &Path, before: &str, after: &str) -> Option<[String; 2]> {
    if path.ancestors().any(has_secret_name) {
        return None;
    }
    let hide_both = |hide: fn(&str) -> String| {
        Some([file_without_secrets(path, before, hide)?, file_without_secrets(path, after, hide)?])
    };
    let redacted = hide_both(|_| "REDACTED".to_owned())?;
    if redacted[0] == before || redacted[1] == after { Some(redacted) } else { hide_both(hidden) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_in_a_sent_folder_are_not_the_users_code() {
        assert!(is_added_by_muster(Path::new(".muster-packages/site-packages/tool.py")));
        assert!(!is_added_by_muster(Path::new(".musterignore")));
    }

    #[test]
    fn secrets_differ_only_if_both_versions_have_them() {
        let sent = "API_KEY=sesame fit --lr 1";
        for (other, is_same) in [
            ("API_KEY=REDACTED fit --lr 1", true),
            ("API_KEY=REDACTED fit --lr 2", false),
            ("API_KEY=sesame2 fit --lr 1", false),
        ] {
            for [before, after] in [[sent, other], [other, sent]] {
                let shown = without_secrets(Path::new("fit.sh"), before, after).unwrap();
                assert_eq!(shown[0] == shown[1], is_same, "{shown:?}");
                assert!(!shown.concat().contains("sesame"), "{shown:?}");
            }
        }
    }
}
