//! Remembers which run has written each file of a user's folder, also after that run is deleted.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_blobs::Digest;
use muster_disk::{Durability, write_atomic_private};
use muster_model::observation::{MAX_LISTED, Output, Writer};
use muster_model::{RunNumber, Uid};
use muster_outputs::in_place::summarize;
use muster_outputs::weights::is_weights;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Run;
use super::outputs::{is_version, names_of};
use super::places::resolve;
use crate::directory::DataDirectory;
use crate::names::{decode, encode, shown};

/// Beyond this, the oldest files are forgotten.
const MAX_ENTRIES: usize = 10_000;
/// How many writers of a folder are named.
const MAX_OTHER_RUNS: usize = 10;
/// How many files of each are named.
const MAX_PATHS: usize = 3;
/// A folder without runs is forgotten after this time.
const MAX_AGE: Duration = Duration::from_secs(90 * 86_400);

/// Held while a ledger is changed.
static UPDATING: Mutex<()> = Mutex::new(());

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// By the encoded names of outputs.
    entries: BTreeMap<PathBuf, Entry>,
    /// When the last run has ended.
    pub(super) last_end_ns: i64,
    /// The last run that has written anything, and its files that have no copy.
    not_kept: Option<(Uid, String, Vec<Output>)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) job: Uid,
    pub(super) name: String,
    /// Missing in old entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    number: Option<RunNumber>,
    /// Its script or module. Missing in old entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) program: Option<String>,
    pub(super) size: u64,
    pub(super) modified_ns: i64,
    pub(super) writer: Writer,
}

impl Entry {
    /// Returns the name of its run, with the number if that is known.
    pub(super) fn run_name(&self) -> String {
        let name = &self.name;
        self.number.map_or_else(|| name.clone(), |number| format!("{name}@{}", number.0))
    }

    /// Names its run in a message.
    pub(super) fn describe_run(&self) -> String {
        if self.number.is_some() { self.run_name() } else { format!("a run of {}", self.name) }
    }
}

/// Another run that has written some files.
pub(super) struct OtherRun<'a> {
    pub(super) entry: &'a Entry,
    /// The names of the first files.
    pub(super) paths: Vec<String>,
}

impl OtherRun<'_> {
    /// Names the run in a message, with its files if those are in a directory.
    pub(super) fn describe(&self, is_directory: bool) -> String {
        let run = self.entry.describe_run();
        if is_directory { format!("{run} ({})", self.paths.join(", ")) } else { run }
    }
}

/// Returns the path of one of the agent's files about a folder.
pub(super) fn file_of(data: &DataDirectory, folder: &Path, extension: &str) -> PathBuf {
    let name = Digest::of(folder.as_os_str().as_encoded_bytes()).digits();
    data.in_place().join(name).with_extension(extension)
}

impl Ledger {
    /// A ledger that a crash has damaged starts anew.
    pub(super) fn read(data: &DataDirectory, folder: &Path) -> io::Result<Self> {
        muster_disk::create_private_dir(&data.in_place())?;
        let bytes = muster_disk::read_optional(&file_of(data, folder, "json"))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
    }

    /// Returns the entry for the present version of a file, by its name or its absolute path.
    pub(super) fn current_entry(&self, folder: &Path, path: &Path) -> Option<&Entry> {
        let entry =
            self.entries.get(Path::new(&encode(path.strip_prefix(folder).unwrap_or(path))))?;
        is_version(&folder.join(path), entry.size, entry.modified_ns).then_some(entry)
    }

    /// Returns the files that other runs have written, by their names. Some may have changed since.
    pub(super) fn files_of_others(&self, job: &Uid) -> impl Iterator<Item = (PathBuf, &Entry)> {
        let entries = self.entries.iter().filter(move |(_, entry)| entry.job != *job);
        entries.map(|(name, entry)| (decode(&name.to_string_lossy()), entry))
    }

    /// Returns the other runs that have written the present version of a file at or below a name,
    /// up to a time.
    pub(super) fn other_runs(
        &self,
        job: &Uid,
        folder: &Path,
        name: &Path,
        until_ns: i64,
    ) -> Vec<OtherRun<'_>> {
        let name = PathBuf::from(encode(name));
        let below = self.entries.range(name.clone()..).take_while(|it| it.0.starts_with(&name));
        let mut found: Vec<OtherRun<'_>> = Vec::new();
        for (path, entry) in below.filter(|(_, it)| it.job != *job && it.modified_ns <= until_ns) {
            let path = path.to_string_lossy();
            let known = found.iter().position(|known| known.entry.job == entry.job);
            let has_room =
                known.map_or(found.len() < MAX_OTHER_RUNS, |at| found[at].paths.len() < MAX_PATHS);
            if !has_room || self.current_entry(folder, &decode(&path)).is_none() {
                continue;
            }
            let path = shown(&path);
            match known {
                Some(at) => found[at].paths.push(path),
                None => found.push(OtherRun { entry, paths: vec![path] }),
            }
        }
        found
    }

    /// Names the only copies of the previous run's files before a new run starts.
    pub(super) fn warning_for(&self, run: &Run) -> Option<String> {
        let (_, name, outputs) = self.not_kept.as_ref().filter(|(job, ..)| *job != run.job)?;
        let is_at_risk = |it: &&Output| {
            let path = resolve(&run.places.folder.join(decode(&it.path)));
            path.exists() && (run.places.contains(&path) || it.path.starts_with('/'))
        };
        let names = names_of(outputs.iter().filter(is_at_risk))?;
        Some(format!(
            "this run may overwrite {names} of the last run of {name}, and Muster has no copy; \
             `--workspace private` gives a run a folder of its own"
        ))
    }

    /// Notes that the copies of some files have failed, unless a later run has ended. Blocks.
    pub(super) fn add_failed_copies(
        data: &DataDirectory,
        folder: &Path,
        job: &Uid,
        failed: &[Output],
    ) -> io::Result<()> {
        let _updating = UPDATING.lock();
        let mut ledger = Self::read(data, folder)?;
        if let Some((_, _, not_kept)) = ledger.not_kept.as_mut().filter(|(last, ..)| last == job) {
            *not_kept = summarize([not_kept.as_slice(), failed].concat(), MAX_LISTED);
        }
        ledger.write(data, folder)
    }

    fn write(&self, data: &DataDirectory, folder: &Path) -> io::Result<()> {
        let file = file_of(data, folder, "json");
        write_atomic_private(&file, &serde_json::to_vec(self)?, Durability::Buffered)
    }

    /// Adds the files that a run has written, of which `not_kept` have no copy. Blocks.
    pub(super) fn add(
        data: &DataDirectory,
        run: &Run,
        outputs: &[Output],
        not_kept: Vec<Output>,
        ended_ns: i64,
    ) -> io::Result<()> {
        let _updating = UPDATING.lock();
        let mut ledger = Self::read(data, &run.places.folder)?;
        // A run whose copies are tried again is added after others that have ended since.
        let is_late = ended_ns < ledger.last_end_ns;
        ledger.last_end_ns = ledger.last_end_ns.max(ended_ns);
        if !outputs.is_empty() {
            ledger.not_kept = Some((run.job.clone(), run.name.clone(), not_kept));
        }
        let is_file = |it: &&Output| it.files.is_none() && it.link.is_none();
        for output in outputs.iter().filter(is_file).filter(|it| it.writer.is_own()) {
            let known = ledger.entries.get(Path::new(&output.path));
            if is_late && known.is_some_and(|known| known.modified_ns > ended_ns) {
                continue;
            }
            let Output { size, modified_ns, writer, .. } = *output;
            let entry = Entry {
                job: run.job.clone(),
                name: run.name.clone(),
                number: run.number,
                program: run.program.clone(),
                size,
                modified_ns,
                writer,
            };
            ledger.entries.insert(output.path.clone().into(), entry);
        }

        let mut times: Vec<i64> = ledger.entries.values().map(|it| it.modified_ns).collect();
        times.sort_unstable();
        if let Some(oldest) = times.iter().nth_back(MAX_ENTRIES) {
            // A run that writes many small files must not push out the models of others.
            let mut spared = 0..MAX_ENTRIES;
            ledger.entries.retain(|name, entry| {
                entry.modified_ns > *oldest || is_weights(name) && spared.next().is_some()
            });
        }
        remove_expired(&data.in_place());
        ledger.write(data, &run.places.folder)
    }
}

fn remove_expired(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|it| it.modified());
        if modified.is_ok_and(|it| it.elapsed().is_ok_and(|age| age > MAX_AGE)) {
            // The directory with the sizes of copies stays.
            let _ = fs::remove_file(entry.path());
        }
    }
}
