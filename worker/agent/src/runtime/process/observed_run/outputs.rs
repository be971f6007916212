//! Lists the files that a run in place has written.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_folders::outputs::{modification_time, status_time};
use muster_model::Generation;
use muster_model::observation::{MAX_LISTED, Output, Writer, source_extensions};
use muster_outputs::Class;
use muster_outputs::in_place::{FILE_CLOCK_LAG_NS, Journal, Lifetime, Modified, summarize};
use muster_shim::record;
use serde::{Deserialize, Serialize};

use super::code::Sources;
use super::copies;
use super::ledger::Ledger;
use super::{Found, Run, Shared};
use crate::runtime::process::set_aside::some_names;
use crate::runtime::process::set_aside::written::Search;

/// In the directory of the job's logs.
pub(super) const RECORD_FILE: &str = "outputs.json";
/// The search delays the end of a run. The journal names the files that it does not reach.
pub(super) const MAX_SEARCHED: usize = 200_000;
const MAX_RECORDED: usize = 5000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    generation: Generation,
    pub(super) outputs: Vec<Output>,
    pub(super) ended_ns: i64,
    /// Otherwise other replicas may have written more after that.
    pub(super) has_one_replica: bool,
}

pub(super) struct Listed {
    pub(super) outputs: Vec<Output>,
    pub(super) notices: Vec<String>,
}

/// Lists and records the outputs of all generations of a run, and decides which are copied.
/// `journal` is `None` if this generation has not started. Blocks.
pub(super) fn list(
    shared: &Shared,
    run: &Run,
    journal: Option<&Journal>,
    sources: Option<&Sources>,
    ended_ns: i64,
) -> io::Result<Listed> {
    let logs = shared.data.logs_of(&run.job);
    let earlier: Record = run.access(|| record::read(&logs, RECORD_FILE))??.unwrap_or_default();
    // An earlier agent may have listed this generation.
    let is_listed = earlier.generation == run.generation && earlier.ended_ns >= run.started_ns;
    let (Some(journal), false) = (journal, is_listed) else {
        return Ok(Listed { outputs: earlier.outputs, notices: Vec::new() });
    };

    let ledger = Ledger::read(&shared.data, &run.folder)?;
    let rivals = run.rivals(&ledger);
    let lifetime = Lifetime {
        started_ns: run.started_ns,
        unseen_exit_ns: run.unseen_exit_ns,
        is_lost: run.found == Some(Found::Lost),
    };
    let found = run.access(|| {
        let mut outputs = BTreeMap::new();
        for old in earlier.outputs {
            // Otherwise this generation has deleted it.
            if run.folder.join(&old.path).exists() || run.missing_at_start.contains(&old.path) {
                outputs.insert(old.path.clone(), old);
            }
        }
        for inside in modified_files(shared, run, journal)? {
            let path = run.folder.join(&inside);
            let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
            let modified_ns = modification_time(&metadata);
            let is_editable = match sources {
                Some(sources) => sources.is_editable(&path),
                None => {
                    run.found.is_some()
                        && source_extensions().any(|it| path.extension() == Some(it.as_ref()))
                }
            };
            let Some(inside) = inside.to_str() else { continue };
            let file = Modified {
                path: &path,
                modified_ns,
                changed_ns: metadata.is_file().then(|| status_time(&metadata)),
                is_editable,
                has_kept_copy: outputs.get(inside).is_some_and(|it: &Output| it.is_kept),
            };
            let is_in_ledger = || ledger.current_entry(&run.folder, &path).is_some();
            if let Some(writer) = journal.attribute(&file, lifetime, &rivals, is_in_ledger) {
                let path = inside.to_owned();
                let size = metadata.len();
                let new = Output { path, files: None, size, modified_ns, writer, is_kept: false };
                outputs.insert(new.path.clone(), new);
            }
        }
        io::Result::Ok(outputs)
    })??;

    let mut outputs = summarize(found.into_values().collect(), MAX_RECORDED);
    let not_kept = copies::choose(&shared.data, run, &mut outputs)?;
    let mut notices = Vec::new();
    if let Some(names) = names_of(outputs.iter().filter(|it| it.writer == Writer::Contested)) {
        notices.push(format!(
            "another run in this folder has overwritten {names} while this one was running, so \
             their results cannot be trusted; `--workspace private` gives each a folder of its own"
        ));
    }
    if let Some(names) = names_of(&not_kept) {
        notices.push(format!(
            "no copy of {names} is kept, and the next run in this folder may overwrite it: {}",
            copies::LIMITS
        ));
    }

    Ledger::add(&shared.data, run, &outputs, summarize(not_kept, MAX_LISTED), ended_ns)?;
    let record = Record {
        generation: run.generation,
        outputs,
        ended_ns,
        has_one_replica: run.has_one_replica,
    };
    run.access(|| record::write(&logs, RECORD_FILE, &record))??;
    Ok(Listed { outputs: record.outputs, notices })
}

/// Returns the outputs of a job's earlier generations that somebody else has deleted since. Blocks.
pub(super) fn missing(logs: &Path, folder: &Path) -> io::Result<BTreeSet<String>> {
    let record: Record = record::read(logs, RECORD_FILE)?.unwrap_or_default();
    let paths = record.outputs.into_iter().map(|output| output.path);
    Ok(paths.filter(|path| !folder.join(path).exists()).collect())
}

/// Warns a job that starts again if other runs have replaced the files that it wrote. Blocks.
pub(super) fn replaced_warning(shared: &Shared, run: &Run, ledger: &Ledger) -> Option<String> {
    let record: Record = record::read(&shared.data.logs_of(&run.job), RECORD_FILE).ok()??;
    let other_run = |it: &Output| ledger.other_runs(&run.job, &run.folder, it.path.as_ref()).pop();
    let replaced = Vec::from_iter(
        record.outputs.iter().filter(|it| it.files.is_none() && other_run(it).is_some()),
    );
    let other = other_run(replaced.first()?)?.describe_run();
    Some(format!(
        "{other} has overwritten {} since this job last ran, so the program may continue \
         from that run's files; `muster cp RUN:PATH PATH` before a resume puts a run's own back",
        names_of(replaced)?
    ))
}

/// Returns the paths in a run's folder that may have been modified during the run.
fn modified_files(shared: &Shared, run: &Run, journal: &Journal) -> io::Result<BTreeSet<PathBuf>> {
    let opened = journal.written_paths().filter_map(|path| path.strip_prefix(&run.folder).ok());
    let mut paths: BTreeSet<PathBuf> = opened.map(Path::to_owned).collect();
    paths.retain(|path| {
        is_output(&run.folder, path) && !run.folder.join(path).starts_with(shared.data.path())
    });
    // Other programs write all the time in a home directory, a public one or that of a daemon.
    if muster_folders::is_project(&run.folder) && !muster_folders::is_data_directory(&run.folder) {
        let since_ns = run.started_ns - FILE_CLOCK_LAG_NS;
        paths.extend(search(shared, &run.folder, since_ns, MAX_SEARCHED)?);
    }
    Ok(paths)
}

/// Whether a relative path that a run has opened for writing is one of its outputs. The hidden
/// entries at the top of a folder belong to tools, such as `.git` and `.venv`. Deeper ones count,
/// unless they are caches or Muster's own. A search skips them all, because it cannot tell whether
/// the run or a tool has written them.
fn is_output(folder: &Path, path: &Path) -> bool {
    let is_hidden = |name: &OsStr| name.as_encoded_bytes().starts_with(b".");
    if path.iter().next().is_some_and(is_hidden) || path.iter().any(|name| name == "..") {
        return false;
    }
    let mut directories = path.ancestors().skip(1).filter(|it| it.iter().any(is_hidden));
    directories.all(|directory| {
        let has_entry = |name: &str| folder.join(directory).join(name).exists();
        Class::of_directory(directory.file_name().unwrap_or_default(), has_entry) < Class::Internal
    })
}

/// Returns the relative paths of the files that were modified at a time or later.
pub(super) fn search(
    shared: &Shared,
    folder: &Path,
    since_ns: i64,
    max_entries: usize,
) -> io::Result<Vec<PathBuf>> {
    let since = UNIX_EPOCH + Duration::from_nanos(since_ns.unsigned_abs());
    let excluded = shared.data.path();
    let search = Search { folder, since, sent: None, excluded, max_entries };
    let found = search.run().map_err(io::Error::other)?;
    Ok(found.files.into_iter().map(|file| file.path).collect())
}

pub(super) fn is_version(path: &Path, size: u64, modified_ns: i64) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|it| it.len() == size && modification_time(&it) == modified_ns)
}

/// Names the largest of some outputs for a message. Returns `None` if there are none.
pub(super) fn names_of<'o>(outputs: impl IntoIterator<Item = &'o Output>) -> Option<String> {
    let mut outputs = Vec::from_iter(outputs);
    outputs.sort_by_key(|output| std::cmp::Reverse(output.size));
    let shown = |it: &&Output| if it.path.is_empty() { ".".into() } else { (&it.path).into() };
    let paths: Vec<PathBuf> = outputs.iter().map(shown).collect();
    (!paths.is_empty()).then(|| some_names(&paths))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_folders_among_the_outputs_count_unless_they_are_caches_or_internal() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("out/.cache/hub")).unwrap();
        fs::write(folder.path().join("out/.cache/hub/CACHEDIR.TAG"), "").unwrap();
        for (path, expected) in [
            ("out/.hydra/config.yaml", true),
            ("out/.run/step-00000001-g1/weights", true),
            ("out/.cache/hub/download/model.lock", false),
            ("out/.staging-step-00000001-g1/weights", false),
            (".git/index", false),
            ("out/../../other", false),
        ] {
            assert_eq!(is_output(folder.path(), Path::new(path)), expected, "{path}");
        }
    }
}
