//! Tells the event files of this replica from those of other jobs in the same folder.
//!
//! PyTorch and TensorFlow put the time, the host and the process id into a file's name.
//! tensorboardX leaves out the process id, but keeps the file open.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::search::is_event_file;
use crate::machine::cgroup::Groups;
use crate::machine::processes;
use crate::spawn::MIN_DISTINCT_PID;

/// How long a process may have lived after it was last seen.
const UNSEEN_SECONDS: u64 = 3;
/// Files are searched for more often than this, so an older process has none left to find.
const REMEMBERED_SECONDS: u64 = 600;
const MAX_FOLDERS: usize = 16;
const MAX_OPENED_FILES: usize = 1024;
/// Limit for the descriptors that are inspected in each process.
const MAX_DESCRIPTORS: usize = 256;

/// What is known about the replica's processes.
pub(super) struct Owners {
    host: String,
    /// In seconds since the Unix epoch, like all times here.
    started: u64,
    /// When each process was last seen, by the id that it has in its own namespace.
    last_seen: BTreeMap<u32, u64>,
    /// The working directories of the processes, and the absolute paths among their arguments.
    folders: BTreeSet<PathBuf>,
    arguments: BTreeSet<PathBuf>,
    opened_files: BTreeSet<PathBuf>,
}

impl Owners {
    pub(super) fn new(started: SystemTime) -> Self {
        Self {
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            started: seconds(started),
            last_seen: BTreeMap::new(),
            folders: BTreeSet::new(),
            arguments: BTreeSet::new(),
            opened_files: BTreeSet::new(),
        }
    }

    /// Inspects the processes that run now. Those of a warm start are only found in the cgroups.
    pub(super) fn sample(&mut self, groups: &Groups) {
        let descendants = processes::sample_descendants(std::process::id().cast_signed());
        let pids = descendants.iter().map(|process| process.pid).chain(groups.members());
        let pids: BTreeSet<i32> = pids.map(|pid| pid.as_raw_pid()).collect();

        let now = seconds(SystemTime::now());
        self.last_seen.retain(|_, seen| *seen + REMEMBERED_SECONDS > now);
        for pid in pids {
            let process = PathBuf::from(format!("/proc/{pid}"));
            if let Some(own_id) = distinct_id(&process) {
                self.last_seen.insert(own_id, now);
            }
            self.note_folders(&process);
            self.note_opened_files(&process);
        }
    }

    fn note_folders(&mut self, process: &Path) {
        if self.folders.len() < MAX_FOLDERS {
            self.folders.extend(fs::read_link(process.join("cwd")));
        }
        let command = fs::read(process.join("cmdline")).unwrap_or_default();
        for word in command.split(|byte| matches!(byte, 0 | b'=')).skip(1) {
            if word.starts_with(b"/") && word.len() > 1 && self.arguments.len() < MAX_FOLDERS {
                self.arguments.insert(OsStr::from_bytes(word).into());
            }
        }
    }

    fn note_opened_files(&mut self, process: &Path) {
        let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        for descriptor in descriptors.take(MAX_DESCRIPTORS) {
            // The link has the permissions with which the file was opened.
            if let Ok(file) = fs::read_link(descriptor.path())
                && is_event_file(&file)
                && descriptor.metadata().is_ok_and(|link| link.permissions().mode() & 0o200 != 0)
                && self.opened_files.len() < MAX_OPENED_FILES
            {
                self.opened_files.insert(file);
            }
        }
    }

    pub(super) fn folders(&self) -> impl Iterator<Item = &PathBuf> {
        self.folders.iter().chain(&self.arguments)
    }

    /// The event files that a process had open for writing, except those of earlier trainings,
    /// which it has only downloaded or copied.
    pub(super) fn opened_files(&self) -> impl Iterator<Item = &PathBuf> {
        let is_new =
            |file: &&PathBuf| split_name(file).is_none_or(|(time, _)| time >= self.started);
        self.opened_files.iter().filter(is_new)
    }

    /// Whether the name of an event file shows that a process of the replica has created it.
    pub(super) fn has_created(&self, file: &Path) -> bool {
        let check = || {
            let (time, rest) = split_name(file)?;
            let (pid, _) = rest.strip_prefix(&self.host)?.strip_prefix('.')?.split_once('.')?;
            let last_seen = self.last_seen.get(&pid.parse().ok()?)?;
            Some((self.started..=last_seen + UNSEEN_SECONDS).contains(&time))
        };
        check() == Some(true)
    }

    pub(super) fn is_modified_since_start(&self, file: &Path) -> bool {
        let modified = fs::metadata(file).and_then(|metadata| metadata.modified());
        modified.is_ok_and(|at| seconds(at) >= self.started)
    }
}

/// Returns the time in the name of an event file, and what follows it.
fn split_name(file: &Path) -> Option<(u64, &str)> {
    let (_, rest) = file.file_name()?.to_str()?.split_once("tfevents.")?;
    let (time, rest) = rest.split_once('.')?;
    Some((time.parse().ok()?, rest))
}

/// Returns the id that a process sees as its own, unless other jobs are likely to use it, too.
fn distinct_id(process: &Path) -> Option<u32> {
    let status = fs::read(process.join("status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
    let ids: Vec<&str> = field("NSpid:").or_else(|| field("Pid:"))?.split_whitespace().collect();
    let own_id = ids.last()?.parse().ok()?;
    (ids.len() == 1 || own_id >= MIN_DISTINCT_PID).then_some(own_id)
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downloaded_file_of_an_earlier_training_is_not_read() {
        let [old, new] = [999, 1000].map(|time| PathBuf::from(format!("tfevents.{time}.gpu1")));
        let opened_files = [old, new.clone()].into();
        let owners = Owners { started: 1000, opened_files, ..Owners::new(UNIX_EPOCH) };
        assert_eq!(Vec::from_iter(owners.opened_files()), [&new]);
    }

    #[test]
    fn a_file_needs_the_host_a_process_and_a_time_of_the_replica() {
        let last_seen = [(4242, 1100)].into();
        let host = "gpu1.example".into();
        let owners = Owners { host, started: 1000, last_seen, ..Owners::new(UNIX_EPOCH) };
        for (name, is_own) in [
            ("1050.gpu1.example.4242.0", true),
            ("1050.gpu1.example.4242.3.v2", true),
            ("1050.gpu1.example.4243.0", false),
            ("1050.gpu2.example.4242.0", false),
            ("0999.gpu1.example.4242.0", false),
            ("1200.gpu1.example.4242.0", false),
            ("1050.gpu1.example", false),
        ] {
            let path = PathBuf::from(format!("/runs/events.out.tfevents.{name}"));
            assert_eq!(owners.has_created(&path), is_own, "{name}");
        }
    }

    #[test]
    fn the_host_is_the_one_that_programs_see() {
        let output = std::process::Command::new("uname").arg("-n").output().unwrap();
        assert_eq!(Owners::new(UNIX_EPOCH).host, String::from_utf8_lossy(&output.stdout).trim());
    }
}
