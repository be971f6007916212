//! Lists the files that a run in place has written, and finds them again for a reader.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_folders::outputs::modification_time;
use muster_model::Generation;
use muster_model::observation::{MAX_LISTED, Output, Writer, source_extensions};
use muster_outputs::in_place::{Finding, Journal, Source, summarize};
use muster_privileges::access_files;
use muster_shim::record;
use serde::{Deserialize, Serialize};

use super::code::Sources;
use super::copies::{self, KEPT_DIR};
use super::ledger::Ledger;
use super::{Found, Run, Shared};
use crate::runtime::process::set_aside::some_names;
use crate::runtime::process::set_aside::written::Search;
use crate::runtime::{RunFiles, RunPath};

/// The kernel's clock for files lags by up to one tick.
pub(super) const FILE_CLOCK_LAG_NS: i64 = 10_000_000;
/// The clock of a file server may be ahead of the node's.
const MAX_SKEW_NS: i64 = 2_000_000_000;
/// In the directory of the job's logs.
const RECORD_FILE: &str = "outputs.json";
/// The search delays the end of a run. The journal names the files that it does not reach.
const MAX_SEARCHED: usize = 200_000;
const MAX_RECORDED: usize = 5000;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    generation: Generation,
    outputs: Vec<Output>,
    ended_ns: i64,
    /// Otherwise other replicas may have written more after that.
    has_one_replica: bool,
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
            // A copy may have the time of its original.
            let is_copy = metadata.is_file()
                && modified_ns < run.started_ns - FILE_CLOCK_LAG_NS
                && journal.has_written(&path);
            let written_ns = if is_copy { status_time(&metadata) } else { modified_ns };
            let is_later = run.unseen_exit_ns.is_some_and(|exit| written_ns > exit + MAX_SKEW_NS);
            // Anybody may have written since a replica was lost, and its own copy must not go.
            let earlier = inside.to_str().and_then(|it| outputs.get(it));
            let keeps_earlier_copy = run.found == Some(Found::Lost)
                && !journal.has_written(&path)
                && earlier.is_some_and(|it: &Output| it.is_kept);
            // A run that has just ended may have written it within the same tick of the clock.
            let is_earlier =
                written_ns < run.started_ns && ledger.current_entry(&run.folder, &path).is_some();
            if written_ns >= run.started_ns - FILE_CLOCK_LAG_NS
                && (!is_later || journal.has_written(&path))
                && !is_earlier
                && !keeps_earlier_copy
                && let Some(path_text) = inside.to_str()
                && let Some(writer) = journal.writer_of(&path, written_ns, is_editable, &rivals)
            {
                let writer = if is_later { Writer::Contested } else { writer };
                let path = path_text.to_owned();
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
    let other_run = |it: &Output| ledger.other_run(&run.job, &run.folder, it.path.as_ref());
    let replaced = Vec::from_iter(
        record.outputs.iter().filter(|it| it.files.is_none() && other_run(it).is_some()),
    );
    let other = other_run(replaced.first()?)?;
    Some(format!(
        "a run of {other} has overwritten {} since this job last ran, so the program may continue \
         from that run's files; `muster cp RUN:PATH PATH` before a resume puts a run's own back",
        names_of(replaced)?
    ))
}

/// Returns when a file was last written, renamed or otherwise changed.
pub(super) fn status_time(metadata: &fs::Metadata) -> i64 {
    metadata.ctime() * 1_000_000_000 + metadata.ctime_nsec()
}

/// Returns the paths in a run's folder that may have been modified during the run.
fn modified_files(shared: &Shared, run: &Run, journal: &Journal) -> io::Result<BTreeSet<PathBuf>> {
    let opened = journal.written_paths().filter_map(|path| path.strip_prefix(&run.folder).ok());
    let mut paths: BTreeSet<PathBuf> = opened.map(Path::to_owned).collect();
    paths.retain(|path| is_plain(path) && !run.folder.join(path).starts_with(shared.data.path()));
    // Other programs write all the time in a home directory or a public one.
    if muster_folders::is_project(&run.folder) {
        paths.extend(search(
            shared,
            &run.folder,
            run.started_ns - FILE_CLOCK_LAG_NS,
            MAX_SEARCHED,
        )?);
    }
    Ok(paths)
}

/// Whether a relative path is visible, and stays in its folder.
fn is_plain(path: &Path) -> bool {
    path.iter().all(|name| !name.as_encoded_bytes().starts_with(b"."))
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

/// See [`crate::runtime::Runtime::files_of_run`].
pub(crate) fn find_files(shared: &Shared, request: &RunPath<'_>) -> io::Result<RunFiles> {
    shared.observed_runs.copying.wait_for(|job, _| job == request.job);
    let rights = request.folder.rights.as_ref();
    let folder = &request.folder.path;
    // The user may have deleted the folder.
    let folder = access_files(rights, || folder.canonicalize())?.unwrap_or_else(|_| folder.clone());
    let ledger = Ledger::read(&shared.data, &folder)?;
    access_files(rights, || locate(shared, request, &folder, &ledger))?
}

fn locate(
    shared: &Shared,
    request: &RunPath<'_>,
    folder: &Path,
    ledger: &Ledger,
) -> io::Result<RunFiles> {
    let logs = shared.data.logs_of(request.job);
    let lost = || io::Error::other("the node no longer has the list of the run's outputs");
    let mut record: Record = record::read(&logs, RECORD_FILE)?.ok_or_else(lost)?;
    let mut ended_ns = record.ended_ns;
    if !record.has_one_replica {
        ended_ns = ended_ns.max(request.ended.0.cast_signed().saturating_mul(1_000_000));
    }

    let asked: PathBuf = request.path.components().filter(|it| *it != Component::CurDir).collect();
    let live = folder.join(&asked).canonicalize().unwrap_or_else(|_| folder.join(&asked));
    let is_listed = record.outputs.iter().any(|it| Path::new(&it.path).starts_with(&asked));
    // A link such as `latest.pt` stands for its target.
    let path = match live.strip_prefix(folder) {
        Ok(target) if !is_listed => target.to_owned(),
        _ => asked.clone(),
    };

    let kept = logs.join(KEPT_DIR);
    let is_summarized = record.outputs.len() > MAX_LISTED;
    record.outputs.retain(|output| output.overlaps(&path));
    for output in &mut record.outputs {
        output.is_kept = is_version(&kept.join(&output.path), output.size, output.modified_ns);
        if request.has_unseen_rival {
            output.writer = output.writer.max(Writer::Unknown);
        }
    }
    let has_later_files = match fs::metadata(&live) {
        Ok(found) if found.is_dir() => !search(shared, &live, ended_ns, MAX_SEARCHED)?.is_empty(),
        found => found.is_ok_and(|found| modification_time(&found) > ended_ns),
    };
    let is_intact = |output: &Output| {
        let file = folder.join(&output.path);
        let modified_ns = fs::symlink_metadata(&file).map(|it| modification_time(&it));
        match output.files {
            Some(_) => !has_later_files,
            // Another replica may have written it later.
            None => {
                is_version(&file, output.size, output.modified_ns)
                    || modified_ns.is_ok_and(|it| output.modified_ns < it && it <= ended_ns)
            }
        }
    };
    let is_whole_folder = path.as_os_str().is_empty();
    let changed = Vec::from_iter(record.outputs.iter().filter(|it| !is_intact(it)));
    let exists = |output: &&Output| folder.join(&output.path).exists();
    let finding = Finding {
        written: record.outputs.iter().collect(),
        replaced: changed.iter().copied().filter(exists).collect(),
        changed,
        is_directory: live.is_dir() || kept.join(&path).is_dir(),
        has_later_files,
        other_run: if is_whole_folder {
            None
        } else {
            ledger.other_run(request.job, folder, &path)
        },
        is_summarized,
    };

    let shown = request.path.display();
    let decided = finding.decide().map_err(|it| io::Error::other(format!("{shown} {it}")))?;
    let warning = decided.1.map(|doubt| format!("{shown} {doubt}"));
    Ok(match decided.0 {
        Source::Folder => RunFiles { folder: request.folder.path.clone(), path: asked, warning },
        Source::Copies => RunFiles { folder: kept, path, warning },
    })
}
