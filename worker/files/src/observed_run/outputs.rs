//! Lists the files that a run has written in the user's folders.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use muster_blobs::Digest;
use muster_folders::outputs::{modification_time, status_time};
use muster_model::Generation;
use muster_model::observation::{MAX_LISTED, Observation, Output, Writer, source_extensions};
use muster_outputs::in_place::{
    FILE_CLOCK_LAG_NS, Journal, Lifetime, Modified, Rival, summarize, summarize_with_last,
};
use muster_outputs::weights::{is_export, is_weights};
use muster_privileges::untrusted;
use muster_shim::record;
use serde::{Deserialize, Serialize};

use super::code::Sources;
use super::ledger::Ledger;
use super::places::{Places, are_nested, resolve};
use super::searching::Candidates;
use super::{Found, Listing, Run, Shared};
use super::{copies, foreign_weights};
use crate::names::{decode, encode, some_names};
use crate::saved::KEPT_DIR;

/// In the directory of the job's logs.
pub(super) const RECORD_FILE: &str = "outputs.json";
/// Beyond this, the larger half stays, and folders stand for the other files.
const MAX_RECORDED: usize = 200_000;

/// Other replicas are not observed, and may write the same file this much later.
const MAX_LAG_OF_RANKS_NS: i64 = 10_000_000_000;
const DATA_EXTENSIONS: [&str; 5] = ["joblib", "npy", "npz", "pickle", "pkl"];

/// The list of a run's outputs. Its `is_kept` says which of them are to be copied, and its
/// names are [encoded](encode).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) generation: Generation,
    pub(super) outputs: Vec<Output>,
    /// When its first generation has started, if that was on this node and is recorded.
    #[serde(default)]
    pub(super) started_ns: Option<i64>,
    pub(super) ended_ns: i64,
    /// Otherwise other replicas may have written more after that.
    pub(super) has_one_replica: bool,
    /// Whether only the times are known, as with `--no-record`.
    #[serde(default)]
    pub(super) is_unlisted: bool,
    /// Whether this node had other runs in the same places at the same time.
    #[serde(default)]
    pub(super) has_rivals: bool,
    /// The latest time at which the status of an output had changed when they were listed.
    #[serde(default)]
    pub(super) last_change_ns: Option<i64>,
    /// The directories from which its first generation has read weights, if that is known.
    #[serde(default)]
    pub(super) loaded_from: Option<BTreeSet<String>>,
}

impl Record {
    /// Reads the record without the names that could lead out of a copy, because the job can write
    /// to its logs. Blocks.
    pub(super) fn read(logs: &Path) -> io::Result<Option<Self>> {
        let Some(mut record): Option<Self> = record::read(logs, RECORD_FILE)? else {
            return Ok(None);
        };
        let is_plain =
            |name: &String| !Path::new(name).components().any(|it| it == Component::ParentDir);
        let is_listed = !record.is_unlisted;
        record.outputs.retain(|it| is_listed && is_plain(&it.path) && it.link.iter().all(is_plain));
        Ok(Some(record))
    }
}

#[derive(Default)]
pub(super) struct Listed {
    pub(super) outputs: Vec<Output>,
    pub(super) notices: Vec<String>,
    /// Whether the list could not be stored, so that nothing is copied yet.
    pub(super) is_unstored: bool,
}

/// Lists and records the outputs of all generations of a run, and decides which are copied.
/// `trace` is `None` if this generation has not started. Blocks.
pub(super) fn list(
    shared: &Shared,
    run: &Arc<Run>,
    trace: Option<&Rival>,
    sources: Option<&Sources>,
    observation: &Observation,
    listing: Listing,
) -> io::Result<Listed> {
    let logs = shared.data.logs_of(&run.job);
    let unsaved = &shared.observed_runs.unsaved;
    let unstored = unsaved.list_of(&run.job);
    let is_unstored = unstored.is_some();
    let earlier = unstored.or(run.access(|| Record::read(&logs))??).unwrap_or_default();
    // An earlier agent may have listed this generation.
    let is_listed = listing != Listing::Second
        && earlier.generation == run.generation
        && earlier.ended_ns >= run.started_ns;
    let (Some(&Rival { ref journal, ended_ns: Some(ended_ns), .. }), false) = (trace, is_listed)
    else {
        return Ok(Listed { outputs: earlier.outputs, notices: Vec::new(), is_unstored });
    };

    let is_first = run.generation <= Generation(1);
    let started_ns = if is_first { Some(run.started_ns) } else { earlier.started_ns };
    let places = run.access(|| run.places.updated())?;
    let mut listed = Listed::default();
    if run.is_observed {
        listed = find(shared, run, &places, journal, sources, listing, earlier.outputs)?;
    }

    let folder = &run.places.folder;
    let changed = |it: &Output| folder.join(decode(&it.path)).symlink_metadata().ok();
    let last_change = || listed.outputs.iter().filter_map(changed).map(|it| status_time(&it)).max();
    let loaded_from = || foreign_weights::loaded_from(folder, &observation.inputs);
    let mut record = Record {
        generation: run.generation,
        last_change_ns: run.access(last_change)?,
        loaded_from: if is_first && sources.is_some() {
            run.access(loaded_from)?
        } else {
            earlier.loaded_from
        },
        outputs: listed.outputs,
        started_ns,
        ended_ns,
        has_one_replica: run.has_one_replica,
        is_unlisted: !run.is_observed,
        has_rivals: earlier.has_rivals || run.has_rivals(),
    };

    unsaved.forget(&run.job);
    let (names, reason) = match store(shared, run, &places, &mut record) {
        Ok(not_kept) => {
            if !not_kept.is_empty() {
                unsaved.add(run, None);
            }
            (names_of(&not_kept), copies::LIMITS.to_owned())
        }
        Err(error) => {
            unsaved.add(run, Some(record.clone()));
            listed.is_unstored = true;
            (names_of(&record.outputs), error.to_string())
        }
    };
    listed.notices.extend(names.map(|names| not_kept_warning(&names, &reason)));
    Ok(Listed { outputs: record.outputs, ..listed })
}

/// Decides which outputs are copied, and stores the list. Returns the others. Blocks.
pub(super) fn store(
    shared: &Shared,
    run: &Run,
    places: &Places,
    record: &mut Record,
) -> io::Result<Vec<Output>> {
    let not_kept = copies::choose(&shared.data, run, places, &mut record.outputs)?;
    if run.is_observed && (run.places.copy.is_none() || !record.outputs.is_empty()) {
        let named = summarize(not_kept.clone(), MAX_LISTED);
        Ledger::add(&shared.data, run, &record.outputs, named, record.ended_ns)?;
    }
    run.access(|| record::write(&shared.data.logs_of(&run.job), RECORD_FILE, record))??;
    Ok(not_kept)
}

/// Adds the outputs of this generation to the `earlier` ones. Blocks.
fn find(
    shared: &Shared,
    run: &Run,
    places: &Places,
    journal: &Journal,
    sources: Option<&Sources>,
    listing: Listing,
    mut earlier: Vec<Output>,
) -> io::Result<Listed> {
    let folder = &run.places.folder;
    let candidates = run.access(|| {
        // Otherwise this generation has deleted it, unless another run has since its first listing.
        let exists = |it: &Output| match &it.link {
            Some(target) => {
                is_link_to(&folder.join(decode(&it.path)), &folder.join(decode(target)))
            }
            None => folder.join(decode(&it.path)).exists(),
        };
        let is_at_risk = listing == Listing::Second && run.has_rivals();
        earlier.retain(|it| {
            exists(it) || run.missing_at_start.contains(&it.path) || is_at_risk && it.is_kept
        });
        // The job can write to the record of its earlier generations.
        earlier.retain(|it| {
            it.files.is_some() || places.may_be_output(&resolve(&folder.join(decode(&it.path))))
        });
        Candidates::find(shared, places, journal, run.started_ns - FILE_CLOCK_LAG_NS)
    })??;

    let mut outputs = BTreeMap::from_iter(earlier.into_iter().map(|it| (it.path.clone(), it)));
    if !candidates.files.is_empty() {
        let ledger = Ledger::read(&shared.data, folder)?;
        let is_far = candidates.files.iter().any(|path| !run.places.contains(path));
        let rivals = &run.rivals(shared, &ledger, is_far);
        let attribution = Attribution { run, places, journal, sources, ledger, rivals };
        run.access(|| {
            for path in &candidates.files {
                let Some(output) = attribution.output_at(path, &outputs) else { continue };
                let first = outputs.get(&output.path).filter(|it| it.is_kept);
                let is_kept = |first| keeps_first_copy(shared, run, first, &output, path);
                if listing != Listing::Second || !first.is_some_and(is_kept) {
                    outputs.insert(output.path.clone(), output);
                }
            }
        })?;
    }

    run.access(|| {
        for path in &candidates.links {
            if let Some(link) = link_at(places, path, &outputs) {
                // An earlier generation may have had a directory there. `0` follows `/`.
                let below = format!("{}/", link.path)..format!("{}0", link.path);
                outputs.extract_if(below, |_, _| true).for_each(drop);
                outputs.insert(link.path.clone(), link);
            }
        }
    })?;

    let is_outside = |output: &Output| places.is_outside(&output.path);
    let outputs = summarize_with_last(outputs.into_values().collect(), MAX_RECORDED, is_outside);
    let mut notices = Vec::new();
    if let Some(names) = names_of(outputs.iter().filter(|it| it.writer == Writer::Contested)) {
        notices.push(format!(
            "another program has overwritten {names} during this run, so its own version is \
             lost; give each run a path of its own, or `--workspace private`"
        ));
    }
    if !candidates.unfinished.is_empty() {
        notices.push(format!(
            "the search for outputs has stopped early in {}, so files that Python has not opened \
             there may have no copy; an empty file CACHEDIR.TAG excludes a folder of data",
            some_names(&candidates.unfinished)
        ));
    }
    if !candidates.skipped.is_empty() {
        let reason = "outside the workspace, caches and possible secrets are no outputs";
        notices.push(not_kept_warning(&some_names(&candidates.skipped), reason));
    }
    if journal.lacks_outside && outputs.iter().any(|it| it.path.starts_with('/')) {
        notices.push(
            "the run has written too many files to note them all, so some outside its folder may \
             have no copy"
                .to_owned(),
        );
    }
    Ok(Listed { outputs, notices, is_unstored: false })
}

/// Whether the second listing keeps what the `first` one has copied, instead of the `present`
/// version at `path`. Only the run's own write, or one that appends, replaces a copy. Blocks.
fn keeps_first_copy(
    shared: &Shared,
    run: &Run,
    first: &Output,
    present: &Output,
    path: &Path,
) -> bool {
    let is_same = (first.size, first.modified_ns) == (present.size, present.modified_ns);
    if is_same || present.writer != Writer::Unknown {
        return is_same || present.writer == Writer::Contested;
    }
    shared.observed_runs.copying.wait_for_job(&run.job);
    let kept = shared.data.logs_of(&run.job).join(KEPT_DIR);
    let start = |path: &Path| Digest::of_reader(untrusted::open(path)?.take(first.size));
    let copy = start(&kept.join(Output::place_of(&decode(&first.path))));
    copy.is_ok_and(|copy| !start(path).is_ok_and(|present| present == copy))
}

/// What decides whether a modified file is an output of a run.
struct Attribution<'a> {
    run: &'a Run,
    places: &'a Places,
    journal: &'a Journal,
    sources: Option<&'a Sources>,
    ledger: Ledger,
    rivals: &'a [Rival],
}

impl Attribution<'_> {
    /// Blocks, and runs with the job's rights.
    fn output_at(&self, path: &Path, earlier: &BTreeMap<String, Output>) -> Option<Output> {
        let Self { run, places, .. } = self;
        let metadata = fs::symlink_metadata(path).ok()?;
        let name = encode(&places.name_of(path));
        let modified_ns = modification_time(&metadata);
        let is_editable = match self.sources {
            Some(sources) => sources.is_editable(path),
            None => {
                run.found.is_some()
                    && source_extensions().any(|it| path.extension() == Some(it.as_ref()))
            }
        };
        let file = Modified {
            path,
            modified_ns,
            changed_ns: metadata.is_file().then(|| status_time(&metadata)),
            is_editable,
            has_kept_copy: earlier.get(&name).is_some_and(|it| it.is_kept),
        };
        let lifetime = Lifetime {
            started_ns: run.started_ns,
            unseen_exit_ns: run.unseen_exit_ns,
            is_lost: run.found == Some(Found::Lost),
        };
        let is_in_ledger = || self.ledger.current_entry(&places.folder, &decode(&name)).is_some();
        let mut writer = self.journal.attribute(&file, lifetime, self.rivals, is_in_ledger)?;
        let size = metadata.len();
        if writer == Writer::Observed && self.is_overwritten(path, size, modified_ns) {
            writer = if is_observed_format(path) { Writer::Contested } else { Writer::Unknown };
        }
        Some(Output {
            path: name,
            files: None,
            link: None,
            size,
            modified_ns,
            writer,
            is_kept: false,
        })
    }

    /// Whether a file has got other contents since the run's Python closed it. Blocks.
    fn is_overwritten(&self, path: &Path, size: u64, modified_ns: i64) -> bool {
        // A shell script may pass the file on to any other program.
        let (Some(closed), true) = (self.journal.closed(path), self.run.is_python) else {
            return false;
        };
        let margin_ns = if self.run.has_one_replica { 0 } else { MAX_LAG_OF_RANKS_NS };
        let has_grown = || {
            let mut end = vec![0; closed.end.len()];
            let offset = closed.size.saturating_sub(end.len() as u64);
            let read = untrusted::open(path).and_then(|file| file.read_exact_at(&mut end, offset));
            size > closed.size && read.is_ok() && end == closed.end
        };
        // A child process may have inherited the file as its log.
        modified_ns > closed.modified_ns.saturating_add(margin_ns) && !has_grown()
    }
}

/// Returns the entry for a new link, if it leads to outputs. Blocks.
fn link_at(places: &Places, path: &Path, outputs: &BTreeMap<String, Output>) -> Option<Output> {
    let name = encode(&places.name_of(path));
    let target = encode(&places.name_of(&path.canonicalize().ok()?));
    // A link that leads out of the folder is already part of the names of its files.
    if are_nested(name.as_ref(), target.as_ref()) {
        return None;
    }
    let below = outputs.range(target.clone()..).take_while(|(name, _)| name.starts_with(&target));
    let below = below.map(|(_, it)| it).filter(|it| Path::new(&it.path).starts_with(&target));
    let surest = below.min_by_key(|it| it.writer)?.clone();
    Some(Output { path: name, files: None, link: Some(target), size: 0, is_kept: false, ..surest })
}

/// Whether a path is a symbolic link that leads to another one. Blocks.
pub(super) fn is_link_to(link: &Path, target: &Path) -> bool {
    link.is_symlink() && link.canonicalize().is_ok_and(|found| found == resolve(target))
}

pub(super) fn not_kept_warning(names: &str, reason: &str) -> String {
    format!(
        "no copy of {names} is kept, and the next run in this folder may overwrite it: {reason}"
    )
}

/// Returns the outputs of a job's earlier generations that somebody else has deleted since. Blocks.
pub(super) fn missing(logs: &Path, folder: &Path) -> io::Result<BTreeSet<String>> {
    let record = Record::read(logs)?.unwrap_or_default();
    let paths = record.outputs.into_iter().map(|output| output.path);
    Ok(paths.filter(|path| !folder.join(decode(path)).exists()).collect())
}

/// Warns a job that starts again if other runs have replaced the files that it wrote. Blocks.
pub(super) fn replaced_warning(shared: &Shared, run: &Run, ledger: &Ledger) -> Option<String> {
    let record = Record::read(&shared.data.logs_of(&run.job)).ok()??;
    let other_run = |it: &Output| {
        let entry = ledger.current_entry(&run.places.folder, &decode(&it.path))?;
        (entry.job != run.job).then_some(entry)
    };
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

/// Whether a path is a regular file of a size and a time. Blocks.
pub(super) fn is_version(path: &Path, size: u64, modified_ns: i64) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|it| it.is_file() && it.len() == size && modification_time(&it) == modified_ns)
}

/// Names the largest of some outputs for a message. Returns `None` if there are none.
pub(super) fn names_of<'o>(outputs: impl IntoIterator<Item = &'o Output>) -> Option<String> {
    let mut outputs = Vec::from_iter(outputs);
    outputs.sort_by_key(|output| std::cmp::Reverse(output.size));
    let shown = |it: &&Output| if it.path.is_empty() { ".".into() } else { decode(&it.path) };
    let paths: Vec<PathBuf> = outputs.iter().map(shown).collect();
    (!paths.is_empty()).then(|| some_names(&paths))
}

/// Whether a Python program writes such a file only in ways that its observer sees. The run's own
/// native code or child process may have changed any other file, such as a database or HDF5.
fn is_observed_format(path: &Path) -> bool {
    let has = |extension: &str| path.extension().is_some_and(|it| it == extension);
    is_weights(path) && !has("h5") || is_export(path) || DATA_EXTENSIONS.into_iter().any(has)
}
