//! The commands that a Slurm job's script has run, by which a later attempt finds their runs.
//!
//! A command continues only a run with exactly its program, folder and `--env`. The script's other
//! variables may contain a date or a port, so they only decide among several such runs. They may
//! also contain a learning rate, in a loop that skips finished runs. So a run that has ended is
//! only continued if its variables are equal, or are known to change by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use muster_folders::Digest;
use muster_model::RunNumber;
use muster_slurm::{JobDirectory, variables};
use serde::{Deserialize, Serialize};

use super::session::Session;
use crate::exit::Failure;

const FILE_NAME: &str = "commands.jsonl";
const LOCK_FILE: &str = "submission.lock";
/// The length of a variable's digest. It tells values apart, and is too short to reveal one.
const VALUE_DIGITS: usize = 4;

/// One command in one attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The digest of what must be equal.
    command: String,
    /// Tells equal commands of a script apart. A command has the slot of the one that it continues.
    slot: usize,
    restarts: u32,
    variables: BTreeMap<String, String>,
    /// The variables in spite of which the command has continued a run.
    pub(crate) changed: Vec<String>,
    /// The run, such as `train@1`.
    pub(crate) run: String,
}

impl Entry {
    /// Returns the names of the variables whose values differ.
    pub(crate) fn differing_variables<'e>(&'e self, other: &'e Self) -> Vec<&'e str> {
        let names: BTreeSet<_> = self.variables.keys().chain(other.variables.keys()).collect();
        let differs = |name: &&String| self.variables.get(*name) != other.variables.get(*name);
        names.into_iter().filter(differs).map(String::as_str).collect()
    }
}

/// The commands of all attempts, the oldest first.
#[derive(Debug)]
pub(crate) struct Ledger {
    path: PathBuf,
    entries: Vec<Entry>,
}

impl Ledger {
    pub(crate) fn read(directory: &JobDirectory) -> io::Result<Self> {
        let path = directory.path.join(FILE_NAME);
        let mut entries = Vec::new();
        if let Some(bytes) = muster_disk::read_optional(&path)? {
            // A line that a lost node has cut off belongs to a run that had only just started.
            let lines = bytes.split(|byte| *byte == b'\n');
            entries.extend(lines.filter_map(|line| serde_json::from_slice(line).ok()));
        }
        Ok(Self { path, entries })
    }

    /// Reads the ledger for a submission. Other commands wait until the file is dropped.
    pub(crate) fn lock(session: &Session) -> Result<(Self, File), Failure> {
        let lock = session.lock(LOCK_FILE)?;
        Ok((Self::read(&session.directory)?, lock))
    }

    /// Whether a command has submitted a job of this name, which may have the number of a run.
    pub(crate) fn has_run(&self, name: &str) -> bool {
        let (name, _) = RunNumber::split(name);
        self.entries.iter().any(|entry| RunNumber::split(&entry.run).0 == name)
    }

    /// Whether a variable has changed while a command stayed the same.
    pub(crate) fn is_volatile(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.changed.iter().any(|changed| changed == name))
    }

    /// Returns the entry for a new command, without its run, and the one that it continues.
    pub(crate) fn next(&self, session: &Session, command: &str) -> (Entry, Option<&Entry>) {
        let digest = |text: &str, digits| Digest::of(text.as_bytes()).digits()[..digits].to_owned();
        let own = session.variables.iter().filter(|(name, _)| !variables::is_set_by_slurm(name));
        self.place(Entry {
            command: digest(command, 32),
            slot: self.entries.len(),
            restarts: session.allocation.restarts,
            variables: own
                .map(|(name, value)| (name.clone(), digest(value, VALUE_DIGITS)))
                .collect(),
            changed: Vec::new(),
            run: String::new(),
        })
    }

    fn place(&self, new: Entry) -> (Entry, Option<&Entry>) {
        let equal = self.entries.iter().filter(|entry| entry.command == new.command);
        let latest: BTreeMap<usize, &Entry> = equal.map(|entry| (entry.slot, entry)).collect();
        let open = latest.into_values().filter(|entry| entry.restarts < new.restarts);
        let earlier = open.min_by_key(|entry| entry.differing_variables(&new).len());
        let slot = earlier.map_or(new.slot, |earlier| earlier.slot);
        (Entry { slot, ..new }, earlier)
    }

    /// Adds an entry to the file.
    pub(crate) fn append(&self, entry: &Entry) -> io::Result<()> {
        let mut file = File::options().create(true).append(true).open(&self.path)?;
        file.write_all(format!("\n{}", serde_json::to_string(entry)?).as_bytes())?;
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs commands such as `train 1`, whose number is a variable. Returns the runs that they use.
    fn attempt(ledger: &mut Ledger, restarts: u32, lines: &[&str]) -> Vec<String> {
        let mut runs = Vec::new();
        for line in lines {
            let (command, value) = line.split_once(' ').unwrap();
            let slot = ledger.entries.len();
            let variables = BTreeMap::from([("SEED".to_owned(), value.to_owned())]);
            let new = Entry {
                command: command.into(),
                slot,
                restarts,
                variables,
                changed: Vec::new(),
                run: String::new(),
            };
            let (entry, earlier) = ledger.place(new);
            let run = earlier.map_or_else(|| format!("r{slot}"), |earlier| earlier.run.clone());
            runs.push(run.clone());
            ledger.entries.push(Entry { run, ..entry });
        }
        runs
    }

    fn empty() -> Ledger {
        Ledger { path: PathBuf::new(), entries: Vec::new() }
    }

    #[test]
    fn equal_commands_continue_their_runs_in_order() {
        let ledger = &mut empty();
        assert_eq!(attempt(ledger, 0, &["a 1", "a 1"]), ["r0", "r1"]);
        assert_eq!(attempt(ledger, 1, &["a 2"]), ["r0"]);
        assert_eq!(attempt(ledger, 2, &["b 3", "a 3", "a 3", "a 3"]), ["r3", "r0", "r1", "r6"]);
    }

    #[test]
    fn commands_that_start_at_once_are_told_apart_by_their_variables() {
        let ledger = &mut empty();
        assert_eq!(attempt(ledger, 0, &["a 1", "a 2"]), ["r0", "r1"]);
        assert_eq!(attempt(ledger, 1, &["a 2", "a 1"]), ["r1", "r0"]);
    }
}
