//! Remembers which run has written each file of a user's folder, also after that run is deleted.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_blobs::Digest;
use muster_disk::{Durability, write_atomic_private};
use muster_model::observation::{Output, Writer};
use muster_model::{RunNumber, Uid};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Run;
use super::outputs::{is_version, names_of};
use crate::runtime::process::directory::{DataDirectory, create_private};

/// Beyond this, the oldest files are forgotten.
const MAX_ENTRIES: usize = 10_000;
/// How many writers of a folder are named.
const MAX_OTHER_RUNS: usize = 10;
/// A folder without runs is forgotten after this time.
const MAX_AGE: Duration = Duration::from_secs(90 * 86_400);

/// Held while a ledger is changed.
static UPDATING: Mutex<()> = Mutex::new(());

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// By their paths in the folder.
    entries: BTreeMap<PathBuf, Entry>,
    /// When the last run has ended.
    pub(super) last_end_ns: i64,
    /// The last run that has written anything, and its files that have no copy.
    not_kept: Option<(Uid, String, Vec<Output>)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) job: Uid,
    name: String,
    /// Missing in the entries of version 0.6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    number: Option<RunNumber>,
    size: u64,
    modified_ns: i64,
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

/// Returns the path of one of the agent's files about a folder.
pub(super) fn file_of(data: &DataDirectory, folder: &Path, extension: &str) -> PathBuf {
    let name = Digest::of(folder.as_os_str().as_encoded_bytes()).digits();
    data.in_place().join(name).with_extension(extension)
}

impl Ledger {
    /// A ledger that a crash has damaged starts anew.
    pub(super) fn read(data: &DataDirectory, folder: &Path) -> io::Result<Self> {
        create_private(&data.in_place())?;
        let bytes = muster_disk::read_optional(&file_of(data, folder, "json"))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
    }

    /// Returns the entry for the present version of a file, by its absolute path.
    pub(super) fn current_entry(&self, folder: &Path, path: &Path) -> Option<&Entry> {
        let entry = self.entries.get(path.strip_prefix(folder).ok()?)?;
        is_version(path, entry.size, entry.modified_ns).then_some(entry)
    }

    /// Returns an entry of each other run that has written a file at or below a relative path.
    pub(super) fn other_runs(&self, job: &Uid, folder: &Path, path: &Path) -> Vec<&Entry> {
        let below = self.entries.range(path.to_owned()..).take_while(|it| it.0.starts_with(path));
        let mut found: Vec<&Entry> = Vec::new();
        for (path, entry) in below.filter(|(_, entry)| entry.job != *job) {
            if found.len() < MAX_OTHER_RUNS && found.iter().all(|known| known.job != entry.job) {
                found.extend(self.current_entry(folder, &folder.join(path)));
            }
        }
        found
    }

    /// Names the only copies of the previous run's files before a new run starts.
    pub(super) fn warning_for(&self, run: &Run) -> Option<String> {
        let (_, name, outputs) = self.not_kept.as_ref().filter(|(job, ..)| *job != run.job)?;
        let exists = |it: &&Output| run.folder.join(&it.path).exists();
        let names = names_of(outputs.iter().filter(exists))?;
        Some(format!(
            "this run may overwrite {names} of the last run of {name}, and Muster has no copy; \
             `--workspace private` gives a run a folder of its own"
        ))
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
        let mut ledger = Self::read(data, &run.folder)?;
        ledger.last_end_ns = ledger.last_end_ns.max(ended_ns);
        if !outputs.is_empty() {
            ledger.not_kept = Some((run.job.clone(), run.name.clone(), not_kept));
        }
        for output in outputs.iter().filter(|it| it.writer.is_own() && it.files.is_none()) {
            let Output { size, modified_ns, writer, .. } = *output;
            let entry = Entry {
                job: run.job.clone(),
                name: run.name.clone(),
                number: run.number,
                size,
                modified_ns,
                writer,
            };
            ledger.entries.insert(output.path.clone().into(), entry);
        }

        let mut times: Vec<i64> = ledger.entries.values().map(|it| it.modified_ns).collect();
        times.sort_unstable();
        if let Some(oldest) = times.iter().nth_back(MAX_ENTRIES) {
            ledger.entries.retain(|_, entry| entry.modified_ns > *oldest);
        }
        remove_expired(&data.in_place());
        let file = file_of(data, &run.folder, "json");
        write_atomic_private(&file, &serde_json::to_vec(&ledger)?, Durability::Buffered)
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
