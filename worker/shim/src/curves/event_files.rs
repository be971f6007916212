//! Finds and follows the TensorBoard event files that a replica writes.
//!
//! A thread does all the work, because the files may be on a network file system, and the shim's
//! main loop must never wait for one.

mod owners;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use muster_agent_core::training::sanitize_text;
use muster_model::curves::Axis;
use muster_model::curves::vocabulary::QUALIFIERS;

use super::{Measurement, Source};
use crate::machine::cgroup::Groups;
use crate::metrics::{EventFile, Scalar};
use crate::mounts;
use owners::Owners;

/// Processes are sampled more often at first, so that a short program is seen.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MIN_SEARCH_INTERVAL: Duration = Duration::from_secs(2);
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// Both intervals are this fraction of the replica's age.
const POLLS_PER_AGE: u32 = 10;
const MAX_SEARCH_DURATION: Duration = Duration::from_millis(200);
/// The replica's exit waits for a search, so one lasts at most this fraction of its age.
const SEARCHES_PER_AGE: u32 = 100;
const MAX_FILES: usize = 256;
const MAX_TAGS: usize = 10_000;
const VALUES_PER_BATCH: usize = 8192;
const CHANNEL_CAPACITY: usize = 16;

/// Where the thread looks.
#[derive(Debug)]
pub(crate) struct SearchScope {
    /// The main container's mount namespace, if it has one.
    pub(crate) namespace: Option<OwnedFd>,
    /// Folders to search, besides those that the processes work in or name as arguments.
    pub(crate) folders: Vec<PathBuf>,
    /// A folder whose new event files are all the job's. No other is searched then.
    pub(crate) own_folder: Option<PathBuf>,
    pub(crate) groups: Groups,
    pub(crate) started: SystemTime,
}

/// What the thread has found.
#[derive(Debug)]
pub(crate) enum Finding {
    Values(Vec<(String, Measurement)>),
    Notice(String),
}

/// The handle of the thread.
#[derive(Debug)]
pub(crate) struct EventFileWatcher {
    /// When this is dropped, the thread reads the files for the last time and ends.
    running: Sender<()>,
    findings: Receiver<Finding>,
}

impl EventFileWatcher {
    pub(crate) fn start(scope: SearchScope) -> io::Result<Self> {
        let (running, ended) = mpsc::channel();
        let (sender, findings) = mpsc::sync_channel(CHANNEL_CAPACITY);
        thread::Builder::new().name("event-files".into()).spawn(move || {
            watch(&scope, &ended, sender);
        })?;
        Ok(Self { running, findings })
    }

    /// Returns what has been found, without waiting.
    pub(crate) fn take(&self) -> impl Iterator<Item = Finding> {
        self.findings.try_iter().take(CHANNEL_CAPACITY)
    }

    /// Passes on the rest, once the replica's processes have ended.
    pub(crate) fn finish(self, mut handle: impl FnMut(Finding)) {
        const MAX_SILENCE: Duration = Duration::from_secs(3);
        const MAX_WAIT: Duration = Duration::from_secs(20);

        drop(self.running);
        let until = Instant::now() + MAX_WAIT;
        while Instant::now() < until {
            match self.findings.recv_timeout(MAX_SILENCE) {
                Ok(finding) => handle(finding),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        let text = "its curves may lack their last points: reading its event files took too long";
        handle(Finding::Notice(text.into()));
    }
}

fn watch(scope: &SearchScope, ended: &Receiver<()>, findings: SyncSender<Finding>) {
    let began = Instant::now();
    let mut owners = Owners::new(scope.started);
    let mut follower = Follower::new(findings);
    let mut next_search = began;
    let mut is_last = false;
    loop {
        owners.sample(&scope.groups);
        let pause = began.elapsed() / POLLS_PER_AGE;
        let should_search = is_last || Instant::now() >= next_search;
        if should_search {
            next_search = Instant::now() + pause.clamp(MIN_SEARCH_INTERVAL, MAX_SEARCH_INTERVAL);
        }

        if should_search || !follower.files.is_empty() {
            let work = || {
                if should_search {
                    follower.add(find_files(scope, &owners, began.elapsed()));
                }
                follower.read(is_last);
            };
            let read = mounts::within(scope.namespace.as_ref().map(OwnedFd::as_fd), work);
            // An earlier failure is retried at the next poll.
            if is_last && let Err(error) = read {
                let text = format!(
                    "its curves may lack their last points: its event files cannot be read: {error}"
                );
                let _ = follower.findings.send(Finding::Notice(text));
            }
        }

        if is_last {
            return;
        }
        let waited = ended.recv_timeout(pause.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
        is_last = waited != Err(RecvTimeoutError::Timeout);
    }
}

fn find_files(scope: &SearchScope, owners: &Owners, age: Duration) -> BTreeSet<PathBuf> {
    if let Some(folder) = &scope.own_folder {
        let mut files = search::event_files([folder], MAX_SEARCH_DURATION);
        files.retain(|path| owners.is_modified_since_start(path));
        return files;
    }
    let duration = MAX_SEARCH_DURATION.min(age / SEARCHES_PER_AGE);
    let mut files = search::event_files(owners.folders().chain(&scope.folders), duration);
    files.retain(|path| owners.has_created(path));
    files.extend(owners.opened_files().cloned());
    files
}

/// Reads the files that were found.
struct Follower {
    /// In the order in which they were found.
    files: Vec<(PathBuf, EventFile)>,
    /// What precedes the tags of each folder. It does not change once the folder has been read.
    prefixes: BTreeMap<PathBuf, String>,
    /// The folder of the first file with each prefixed tag.
    tag_folders: BTreeMap<String, PathBuf>,
    has_too_many_files: bool,
    has_negative_step: bool,
    has_shared_tag: bool,
    findings: SyncSender<Finding>,
}

impl Follower {
    fn new(findings: SyncSender<Finding>) -> Self {
        Self {
            files: Vec::new(),
            prefixes: BTreeMap::new(),
            tag_folders: BTreeMap::new(),
            has_too_many_files: false,
            has_negative_step: false,
            has_shared_tag: false,
            findings,
        }
    }

    fn add(&mut self, paths: BTreeSet<PathBuf>) {
        for path in paths {
            // One file can have several paths, through links and mounts. Its name is unique only
            // together with its folder, because that of tensorboardX has no process id.
            let is_known = |(known, _): &(PathBuf, EventFile)| {
                known.file_name() == path.file_name() && search::is_same_file(known, &path)
            };
            if self.files.iter().any(is_known) {
                continue;
            }
            if self.files.len() < MAX_FILES {
                self.files.push((path, EventFile::default()));
            } else if !std::mem::replace(&mut self.has_too_many_files, true) {
                let text = format!("only its first {MAX_FILES} event files are read for curves");
                let _ = self.findings.send(Finding::Notice(text));
            }
        }
    }

    fn read(&mut self, is_last: bool) {
        let Self {
            files, prefixes, tag_folders, has_negative_step, has_shared_tag, findings, ..
        } = self;
        let folders: BTreeSet<PathBuf> =
            files.iter().map(|(path, _)| path.parent().unwrap_or(path).to_owned()).collect();
        // Sending fails only once the shim no longer waits.
        let send = |finding| drop(findings.send(finding));
        for (path, file) in files {
            let folder = path.parent().unwrap_or(path);
            let prefix =
                prefixes.entry(folder.to_owned()).or_insert_with(|| prefix_of(folder, &folders));
            let mut values = Vec::new();
            let damage = file.read(path, is_last, |Scalar { tag, step, at, value }| {
                let tag = format!("{prefix}{tag}");
                let name = curve_name(tag_folders, folder, &tag);
                if let Some(first) = tag_folders.get(&tag)
                    && first.as_os_str() != folder.as_os_str()
                    && !std::mem::replace(has_shared_tag, true)
                {
                    let text = format!(
                        "several folders use the tag {tag:?}: that curve is from {}, and the \
                         others get a prefix",
                        first.display()
                    );
                    send(Finding::Notice(sanitize_text(&text)));
                }
                if step.is_none() && !std::mem::replace(has_negative_step, true) {
                    let text = format!(
                        "{name:?} has a negative step, so its values are numbered from 1, as are \
                         those of any other such curve; use steps of 0 or more"
                    );
                    send(Finding::Notice(text));
                }

                let position = step.map(|step| (Axis::Step, step));
                let measurement = Measurement { source: Source::EventFile, position, at, value };
                values.push((name, measurement));
                if values.len() == VALUES_PER_BATCH {
                    send(Finding::Values(std::mem::take(&mut values)));
                }
            });
            if !values.is_empty() {
                send(Finding::Values(values));
            }
            if let Some(damage) = damage {
                let text = format!("the event file {} {damage}", path.display());
                send(Finding::Notice(sanitize_text(&text)));
            }
        }
    }
}

/// Returns what precedes the tags of `folder`, given all `folders` with event files of the replica.
///
/// `add_scalars` writes each series to a folder below that of its writer, and Keras writes to
/// `train` and `validation`. Siblings do not count, because they can appear much later.
fn prefix_of(folder: &Path, folders: &BTreeSet<PathBuf>) -> String {
    let outermost = folder.ancestors().skip(1).filter(|above| folders.contains(*above)).last();
    if let Some(below) = outermost.and_then(|above| folder.strip_prefix(above).ok()) {
        return format!("{}/", below.display());
    }

    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if QUALIFIERS.contains(&name) { format!("{name}/") } else { String::new() }
}

/// Returns the tag, preceded by its folder if another folder has used it first.
fn curve_name(tag_folders: &mut BTreeMap<String, PathBuf>, folder: &Path, tag: &str) -> String {
    let Some(first) = tag_folders.get(tag) else {
        if tag_folders.len() < MAX_TAGS {
            tag_folders.insert(tag.to_owned(), folder.to_owned());
        }
        return sanitize_text(tag);
    };
    if first.as_os_str() == folder.as_os_str() {
        return sanitize_text(tag);
    }

    let shared = first.iter().zip(folder).take_while(|(a, b)| a == b).count();
    let own: PathBuf = folder.iter().skip(shared.min(folder.iter().count() - 1)).collect();
    sanitize_text(&format!("{}/{tag}", own.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_does_not_depend_on_the_siblings_of_a_folder() {
        let cases = [
            ("/run", ""),
            ("/run/loss_train", "loss_train/"),
            ("/run/loss/test", "loss/test/"),
            ("/keras/train", "train/"),
            ("/keras/validation", "validation/"),
            ("/other/version_0", ""),
        ];
        let all = BTreeSet::from(cases.map(|(folder, _)| PathBuf::from(folder)));
        for (folder, expected) in cases {
            let alone = BTreeSet::from(["/run", folder].map(PathBuf::from));
            assert_eq!(prefix_of(Path::new(folder), &alone), expected);
            assert_eq!(prefix_of(Path::new(folder), &all), expected);
        }
    }

    #[test]
    fn negative_steps_cause_one_notice() {
        // A record without checksums: the tag `a` has the value 1 at step -1.
        let mut record = vec![23, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 16];
        record.extend([255; 9]);
        record.extend([1, 42, 10, 10, 8, 10, 1, b'a', 21, 0, 0, 128, 63, 0, 0, 0, 0]);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tfevents.1");
        std::fs::write(&path, record.repeat(2)).unwrap();

        let (sender, findings) = mpsc::sync_channel(CHANNEL_CAPACITY);
        let mut follower = Follower::new(sender);
        follower.add(BTreeSet::from([path]));
        follower.read(true);

        let findings: Vec<Finding> = findings.try_iter().collect();
        let [Finding::Notice(text), Finding::Values(values)] = &findings[..] else {
            panic!("{findings:?}")
        };
        assert!(text.contains("\"a\" has a negative step"), "{text}");
        assert_eq!(values.len(), 2);
    }

    #[test]
    fn a_tag_in_several_folders_gets_a_curve_for_each() {
        let mut folders = BTreeMap::new();
        let names = ["/a/1/train", "/a/1/validation", "/a/2/train", "/a/1", "/a/1/train"]
            .map(|folder| curve_name(&mut folders, Path::new(folder), "loss"));
        assert_eq!(names, ["loss", "validation/loss", "2/train/loss", "1/loss", "loss"]);
    }
}
