//! Decides what a run in the user's folder has read and written, from the journal of its Python
//! processes and from the times of the files (ADR 88).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use muster_model::observation::{OtherRuns, Output, Writer};
use serde::{Deserialize, Serialize};

/// The observer writes no more to a journal of this size.
pub const MAX_JOURNAL_BYTES: usize = 4 << 20;
/// From this size on, it notes only the files of the project.
const MAX_BYTES_WITH_OUTSIDE: usize = MAX_JOURNAL_BYTES / 2;
/// The kernel's clock for files lags by up to one tick.
pub const FILE_CLOCK_LAG_NS: i64 = 10_000_000;
/// The clock of a file server may be ahead of the node's.
const MAX_SKEW_NS: i64 = 2_000_000_000;

/// The files that the Python processes of a run have opened, by their absolute paths.
#[derive(Debug, Clone, Default)]
pub struct Journal {
    /// Whether a Python was observed, and the journal has had room for all that it opened.
    pub is_complete: bool,
    /// Whether it has had no room for all that was written outside the project.
    pub lacks_outside: bool,
    /// Whether the program is Python itself. A script may start another Python that is unobserved.
    pub sees_all_imports: bool,
    /// The different versions that were read before the run wrote the file itself.
    reads: BTreeMap<PathBuf, Vec<Version>>,
    writes: BTreeMap<PathBuf, Write>,
    closings: BTreeMap<PathBuf, Closings>,
    /// The files of which a process has read so many that it has stopped noting them.
    data: BTreeMap<PathBuf, BTreeSet<DataFiles>>,
}

/// The files of one type at one depth below a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct DataFiles {
    /// The number of folders in between.
    depth: usize,
    extension: OsString,
}

/// The last time at which a file was opened for writing, or got its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    time_ns: i64,
    keeps_content: bool,
}

#[derive(Debug, Clone, Default)]
struct Closings {
    /// How often the file was opened for writing without a record of its closing.
    unmatched: i64,
    latest: Option<Closed>,
}

/// A file as it was when the run closed it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Closed {
    pub modified_ns: i64,
    pub size: u64,
    /// Its last few bytes.
    pub end: Vec<u8>,
}

/// A version of a source file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Version {
    /// As it was when the run started.
    AtStart,
    /// As it is in the observer's copy of this name.
    Copy(String),
}

/// What a source file is to a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Code {
        version: Version,
        is_certain: bool,
    },
    /// The run has overwritten it without reading it.
    OwnOutput,
    /// An earlier run has written it, and this one has not read it.
    EarlierOutput,
}

/// Another run that was active at the same time.
#[derive(Debug, Clone)]
pub struct Rival {
    pub started_ns: i64,
    /// `None` while it runs.
    pub ended_ns: Option<i64>,
    pub journal: Journal,
    /// The directories in which it may have written more than its journal says.
    pub places: Vec<PathBuf>,
}

/// What is known about the start and the end of a run.
#[derive(Debug, Clone, Copy)]
pub struct Lifetime {
    pub started_ns: i64,
    /// Set if no agent was running when it ended.
    pub unseen_exit_ns: Option<i64>,
    /// Whether its replica was lost, so that the time of its end is unknown.
    pub is_lost: bool,
}

/// A file that may have been modified during a run.
#[derive(Debug, Clone, Copy)]
pub struct Modified<'a> {
    pub path: &'a Path,
    pub modified_ns: i64,
    /// The time of its last change of status. `None` unless it is a regular file.
    pub changed_ns: Option<i64>,
    /// See [`Journal::writer_of`].
    pub is_editable: bool,
    /// Whether an earlier generation of the run has a copy of it.
    pub has_kept_copy: bool,
}

impl Journal {
    /// Reads records of the form `KIND DETAIL PATH`, each ended by a zero byte. A program can
    /// damage its own journal, which then counts as incomplete.
    pub fn parse(bytes: &[u8]) -> Self {
        let is_complete = !bytes.is_empty() && bytes.len() < MAX_JOURNAL_BYTES;
        let lacks_outside = bytes.len() >= MAX_BYTES_WITH_OUTSIDE;
        let mut journal = Self { is_complete, lacks_outside, ..Self::default() };
        // A process may be in the middle of the last record.
        for record in bytes.split_inclusive(|byte| *byte == 0) {
            if let Some(record) = record.strip_suffix(&[0]) {
                journal.is_complete &= journal.add(record).is_some();
            }
        }
        journal
    }

    fn add(&mut self, record: &[u8]) -> Option<()> {
        let mut fields = record.splitn(3, |byte| *byte == b' ');
        let kind = fields.next()?;
        let detail = str::from_utf8(fields.next()?).ok()?;
        let path = Path::new(OsStr::from_bytes(fields.next()?));
        match kind {
            b"start" => {}
            b"read" if self.written(path).is_some() => {}
            b"read" => {
                let is_name = detail.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
                let version = match detail {
                    "" => Version::AtStart,
                    name if is_name => Version::Copy(name.to_owned()),
                    _ => return None,
                };
                let versions = self.reads.entry(path.to_owned()).or_default();
                if !versions.contains(&version) {
                    versions.push(version);
                }
            }
            b"data" => {
                let (depth, extension) = detail.split_once('.').unwrap_or((detail, ""));
                let files = DataFiles { depth: depth.parse().ok()?, extension: extension.into() };
                self.data.entry(path.to_owned()).or_default().insert(files);
            }
            b"write" | b"append" => {
                // The run may have read what it overwrites.
                if self.is_data(path) && !self.has_written(path) {
                    self.reads.entry(path.to_owned()).or_insert_with(|| vec![Version::AtStart]);
                }
                let write =
                    Write { time_ns: detail.parse().ok()?, keeps_content: kind != b"write" };
                self.writes.insert(path.to_owned(), write);
                self.closings.entry(path.to_owned()).or_default().unmatched += 1;
            }
            b"reopen" => self.closings.entry(path.to_owned()).or_default().unmatched += 1,
            b"close" => {
                let mut fields = detail.split(',');
                let closed = Closed {
                    modified_ns: fields.next()?.parse().ok()?,
                    size: fields.next()?.parse().ok()?,
                    end: hex::decode(fields.next()?).ok()?,
                };
                let closings = self.closings.entry(path.to_owned()).or_default();
                closings.unmatched -= 1;
                closings.latest = closings.latest.take().max(Some(closed));
            }
            _ => return None,
        }
        Some(())
    }

    /// A file is also written when its directory is renamed.
    fn written(&self, path: &Path) -> Option<Write> {
        path.ancestors().filter_map(|it| self.writes.get(it).copied()).max()
    }

    fn is_data(&self, path: &Path) -> bool {
        let extension = path.extension().unwrap_or_default();
        path.ancestors().skip(1).enumerate().any(|(depth, folder)| {
            let mut files = self.data.get(folder).into_iter().flatten();
            files.any(|it| it.depth == depth && it.extension == extension)
        })
    }

    /// Whether the run has read a file, or the data set to which it belongs.
    pub fn has_read(&self, path: &Path) -> bool {
        self.reads.contains_key(path) || self.is_data(path) && !self.has_written(path)
    }

    pub fn has_written(&self, path: &Path) -> bool {
        self.written(path).is_some()
    }

    /// Returns a file as the run has left it, if no process of the run can have changed it since.
    pub fn closed(&self, path: &Path) -> Option<&Closed> {
        let closings = self.closings.get(path).filter(|it| it.unmatched == 0)?;
        let has_same_directory = self.written(path) == self.writes.get(path).copied();
        let is_known = self.is_complete && !self.lacks_outside && has_same_directory;
        if is_known { closings.latest.as_ref() } else { None }
    }

    pub fn written_paths(&self) -> impl Iterator<Item = &Path> {
        self.writes.keys().map(PathBuf::as_path)
    }

    /// Forgets the writes that are not `is_real`, such as those that went to an overlay.
    pub fn retain_writes(&mut self, is_real: impl Fn(&Path) -> bool) {
        self.writes.retain(|path, _| is_real(path));
    }

    /// Returns the Python modules that were read as they were at the start.
    pub fn modules_read(&self) -> impl Iterator<Item = &Path> {
        let unchanged = self.reads.iter().filter(|(_, it)| **it == [Version::AtStart]);
        unchanged.map(|(path, _)| path.as_path()).filter(|path| is_module(path))
    }

    /// Returns the files that were changed during the run, and read after that.
    pub fn read_after_change(&self) -> impl Iterator<Item = &Path> {
        let changed = self.reads.iter().filter(|(_, it)| **it != [Version::AtStart]);
        changed.map(|(path, _)| path.as_path())
    }

    /// Decides about a file that was among the sources when the run started.
    pub fn role_of(&self, path: &Path, is_earlier_output: bool, has_changed: bool) -> Role {
        let code = |version, is_certain| Role::Code { version, is_certain };
        match self.reads.get(path).map(Vec::as_slice) {
            Some([first, later @ ..]) => {
                let has_all_reads = self.is_complete && !self.is_data(path);
                code(first.clone(), later.is_empty() && (has_all_reads || !has_changed))
            }
            _ if !self.is_complete => code(Version::AtStart, !has_changed),
            _ if self.written(path).is_some() => Role::OwnOutput,
            _ if is_earlier_output && !self.is_data(path) => Role::EarlierOutput,
            // Native code and other programs read files unobserved.
            _ => code(Version::AtStart, !has_changed || self.sees_all_imports && is_module(path)),
        }
    }

    /// Decides whether a file is an output of the run, and who has written it. `is_in_ledger`
    /// tells whether its present version is listed as the output of an earlier run.
    pub fn attribute(
        &self,
        file: &Modified<'_>,
        run: Lifetime,
        rivals: &[Rival],
        is_in_ledger: impl FnOnce() -> bool,
    ) -> Option<Writer> {
        let is_own = self.has_written(file.path);
        let earliest_ns = run.started_ns - FILE_CLOCK_LAG_NS;
        let written_ns = match file.changed_ns {
            // A copy may have the time of its original.
            Some(changed_ns) if is_own && file.modified_ns < earliest_ns => changed_ns,
            _ => file.modified_ns,
        };
        // A run that has just ended may have written it within the same tick of the clock.
        if written_ns < earliest_ns || (written_ns < run.started_ns && is_in_ledger()) {
            return None;
        }

        let is_later = run.unseen_exit_ns.is_some_and(|exit| written_ns > exit + MAX_SKEW_NS);
        // Anybody may have written since a replica was lost, and its own copy must not go.
        if !is_own && (is_later || (run.is_lost && file.has_kept_copy)) {
            return None;
        }
        let writer = self.writer_of(file.path, written_ns, file.is_editable, rivals)?;
        Some(if is_later { Writer::Contested } else { writer })
    }

    /// Decides who has written a file that was modified during the run. `is_editable` is whether
    /// it is a source that no run has written. Returns `None` if it is no output of the run.
    pub fn writer_of(
        &self,
        path: &Path,
        modified_ns: i64,
        is_editable: bool,
        rivals: &[Rival],
    ) -> Option<Writer> {
        let was_running = |rival: &&Rival| {
            rival.started_ns <= modified_ns && rival.ended_ns.is_none_or(|end| modified_ns <= end)
        };
        let reaches = |rival: &&Rival| {
            rival.places.iter().any(|it| path.starts_with(it)) || rival.journal.has_written(path)
        };
        let rivals: Vec<&Journal> =
            rivals.iter().filter(was_running).filter(reaches).map(|it| &it.journal).collect();
        let theirs = rivals.iter().filter_map(|journal| journal.written(path)).max();

        match (self.written(path), theirs) {
            (Some(own), Some(theirs)) if theirs > own && !theirs.keeps_content => {
                Some(Writer::Contested)
            }
            (Some(_), None) if rivals.iter().all(|it| it.is_complete) => Some(Writer::Observed),
            (None, Some(_)) if self.is_complete => None,
            (None, None) if is_editable && (is_module(path) || self.has_read(path)) => None,
            (None, None) if rivals.is_empty() && !is_editable => Some(Writer::OnlyRun),
            _ => Some(Writer::Unknown),
        }
    }
}

fn is_module(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "py")
}

/// Reduces outputs to `limit` entries. The largest files stay, and folders stand for the others.
pub fn summarize(outputs: Vec<Output>, limit: usize) -> Vec<Output> {
    summarize_with_last(outputs, limit, |_| false)
}

/// Like [`summarize`], but a file for which `is_last` holds stays only if all others do.
pub fn summarize_with_last(
    mut outputs: Vec<Output>,
    limit: usize,
    is_last: impl Fn(&Output) -> bool,
) -> Vec<Output> {
    if outputs.len() > limit {
        outputs
            .sort_by_cached_key(|it| (it.files.is_some(), is_last(it), std::cmp::Reverse(it.size)));
        let rest = outputs.split_off(limit / 2);
        let mut groups = group(&rest, |output| match output.path.split_once('/') {
            Some(("", _)) if output.files.is_none() => {
                Path::new(&output.path).parent().and_then(Path::to_str).unwrap_or("/")
            }
            Some(("", _)) => &output.path,
            Some((folder, _)) => folder,
            None if output.files.is_some() => &output.path,
            None => "",
        });
        if outputs.len() + groups.len() > limit {
            groups = group(&rest, |it| if it.path.starts_with('/') { "/" } else { "" });
        }
        outputs.extend(groups);
    }
    outputs.sort_by(|a, b| a.path.cmp(&b.path));
    outputs
}

fn group(outputs: &[Output], folder_of: impl Fn(&Output) -> &str) -> Vec<Output> {
    let mut groups: BTreeMap<&str, Output> = BTreeMap::new();
    for output in outputs {
        let path = folder_of(output);
        let empty = || Output {
            path: path.to_owned(),
            files: Some(0),
            link: None,
            size: 0,
            ..output.clone()
        };
        let sum = groups.entry(path).or_insert_with(empty);
        sum.files = sum.files.map(|files| files + output.files.unwrap_or(1));
        sum.size += output.size;
        sum.modified_ns = sum.modified_ns.max(output.modified_ns);
        sum.writer = sum.writer.max(output.writer.min(Writer::Unknown));
        sum.is_kept &= output.is_kept;
    }
    groups.into_values().collect()
}

/// Where the bytes of an output are now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Custody {
    /// In its folder, and in a durable copy.
    Kept,
    /// In a durable copy. The original has changed or is gone.
    OnlyCopy,
    /// In its folder, from which it is being copied.
    Copying,
    /// In its folder, where a later run may overwrite it.
    OnlyFolder,
    Lost,
    /// Its node has not said.
    #[serde(other)]
    Unknown,
}

impl Custody {
    pub fn has_copy(self) -> bool {
        matches!(self, Self::Kept | Self::OnlyCopy)
    }
}

/// An entry of the list of a run's outputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    #[serde(flatten)]
    pub output: Output,
    pub custody: Custody,
}

impl Entry {
    /// Whether the deletion of the run, or the loss of its node, may take the last copy along.
    pub fn may_be_only_copy(&self) -> bool {
        self.custody == Custody::OnlyCopy || self.custody == Custody::Unknown && self.output.is_kept
    }
}

/// Like [`summarize`], with the limit for each kind of custody.
pub fn summarize_entries(entries: Vec<Entry>, limit: usize) -> Vec<Entry> {
    let mut groups: BTreeMap<Custody, Vec<Output>> = BTreeMap::new();
    for Entry { output, custody } in entries {
        groups.entry(custody).or_default().push(output);
    }
    let mut summary = Vec::new();
    for (custody, outputs) in groups {
        let outputs = summarize(outputs, limit).into_iter();
        summary.extend(outputs.map(|output| Entry { output, custody }));
    }
    summary.sort_by(|a, b| a.output.path.cmp(&b.output.path));
    summary
}

/// What a node finds at a path at which a run is not known to have written anything.
#[derive(Debug)]
pub struct Unwritten {
    /// Whether any file there was written after the run's end.
    pub has_later_files: bool,
    /// The other runs that have written the present version of a file there, for a message.
    pub other_runs: Vec<String>,
    /// Whether a file there changed while both this run and another one were in the folder.
    pub has_rival_files: bool,
}

/// What a reader is told about the files that it gets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("may have been written by another run or program while this run was active")]
    UnknownWriter,
    #[error("has files that were written after the run had ended")]
    LaterFiles,
    #[error("was changed after the run had ended, by a program that Muster has not observed")]
    LaterWriter,
    #[error("has files of other runs: {0}")]
    OtherRunsFiles(String),
    #[error("was not written by this run, but by {0}")]
    OtherRun(String),
    #[error("has changed since the run ended, so the run's own copy is used")]
    Copied,
    #[error("is taken without {0}, which the run has not written")]
    LeftOut(String),
    #[error(
        "is copied without {0}, which changed during the run; outside its folder, only what Python \
         opens counts as a run's output"
    )]
    Unobserved(String),
    #[error("is not among the files that the run is known to have written")]
    NotWritten,
}

/// Why a path is not read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("was not written by this run, but by {0}")]
    OtherRun(String),
    #[error(
        "was changed after the run had ended, and no copy was kept; without the run's number, you \
         get the present version"
    )]
    LaterWriter,
    #[error(
        "is not among the run's outputs, and another run was in the folder at the same time; \
         without the run's number, you get the present version"
    )]
    RivalWriter,
    #[error("was overwritten by another program before the run's node could copy it")]
    Contested,
    #[error("was overwritten or deleted after the run had ended, and no copy was kept")]
    Overwritten,
    #[error("has no outputs of the run; `muster describe RUN` lists those")]
    NoOutputs,
}

impl Unwritten {
    /// Decides whether the present files are read. `name` is the policy of the run's name.
    ///
    /// # Errors
    /// If the name has a number, and the files may not be as the run has seen them.
    pub fn decide(&self, name: OtherRuns) -> Result<Doubt, Refusal> {
        let others = (!self.other_runs.is_empty()).then(|| self.other_runs.join(", "));
        match (others, name) {
            (Some(runs), OtherRuns::Refused) => Err(Refusal::OtherRun(runs)),
            (Some(runs), OtherRuns::Accepted) => Ok(Doubt::OtherRun(runs)),
            (None, OtherRuns::Refused) if self.has_later_files => Err(Refusal::LaterWriter),
            (None, OtherRuns::Accepted) if self.has_later_files => Ok(Doubt::LaterWriter),
            (None, OtherRuns::Refused) if self.has_rival_files => Err(Refusal::RivalWriter),
            (None, _) => Ok(Doubt::NotWritten),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_damage_to_a_journal_leaves_it_complete_or_names_a_path_as_a_copy() {
        let good = b"start  /\0read  /a b.py\0read 1-2 /c.json\0write 5 /d\0read  /d/e.json\0read";
        let journal = Journal::parse(good);
        assert!(journal.is_complete);
        assert_eq!(Vec::from_iter(journal.read_after_change()), [Path::new("/c.json")]);
        assert_eq!(journal.role_of("/d/e.json".as_ref(), false, true), Role::OwnOutput);

        for position in 0..good.len() {
            for byte in [0, b' ', b'/', b'.', 0xff] {
                let mut damaged = good.to_vec();
                damaged[position] = byte;
                for version in Journal::parse(&damaged).reads.into_values().flatten() {
                    assert!(!matches!(version, Version::Copy(name) if name.contains(['/', '.'])));
                }
            }
        }
        assert!(!Journal::parse(b"start  /\0write x /d\0").is_complete);
        assert!(!Journal::parse(b"").is_complete);
    }

    #[test]
    fn any_file_of_a_data_set_may_have_been_read() {
        let journal = Journal::parse(
            b"start  /\0write 1 /d/a/own.json\0data 1.json /d\0write 2 /d/a/b.json\0",
        );
        let role = |path: &str, has_changed| journal.role_of(path.as_ref(), true, has_changed);
        let code = |is_certain| Role::Code { version: Version::AtStart, is_certain };
        assert!(journal.is_complete && journal.has_read("/d/x/y.json".as_ref()));
        assert_eq!(role("/d/x/y.json", false), code(true));
        assert_eq!(role("/d/x/y.json", true), code(false));
        assert_eq!(role("/d/a/b.json", true), code(false));
        assert_eq!(role("/d/a/own.json", true), Role::OwnOutput);
        for other in ["/d/y.json", "/d/x/y.yaml", "/d/x/y/z.json"] {
            assert_eq!(role(other, false), Role::EarlierOutput);
        }
    }

    #[test]
    fn a_file_counts_as_closed_only_if_each_of_its_openings_has_ended() {
        let closed = |records: &str| {
            let journal = Journal::parse(format!("start  /\0{records}\0").as_bytes());
            journal.closed("/d/m".as_ref()).map(|it| (it.modified_ns, it.end.clone()))
        };
        let once = "write 1 /d/m\0close 2,1,ab /d/m";
        assert_eq!(closed(once), Some((2, vec![0xab])));
        assert_eq!(closed(&format!("write 1 /d/m\0{once}\0close 1,1,cd /d/m")), closed(once));
        for later in ["write 3 /d/m", "append 3 /d/m", "reopen  /d/m", "write 3 /d"] {
            assert_eq!(closed(&format!("{once}\0{later}")), None, "{later}");
        }
    }

    #[test]
    fn a_summary_covers_every_file_and_names_the_largest() {
        let file = |path: String, size| {
            let writer = Writer::Observed;
            Output { path, files: None, link: None, size, modified_ns: 1, writer, is_kept: true }
        };
        for folders in [1, 3, 500] {
            let samples = (0..500).map(|index| file(format!("{}/{index}", index % folders), 1));
            let all: Vec<Output> = samples.chain([file("z/model".into(), 9)]).collect();
            let summary = summarize(summarize(all.clone(), 100), 10);
            assert!(summary.len() <= 10 && summary.contains(&all[500]));
            assert_eq!(summary.iter().map(|it| it.files.unwrap_or(1)).sum::<u64>(), 501);
            assert!(all.iter().all(|it| summary.iter().any(|sum| sum.overlaps(it.path.as_ref()))));
        }
    }
}
