//! Logs the folders that a job deletes in its copy, for the other nodes that have a part of them.
//!
//! A folder that cannot be watched is not logged, so that the other nodes keep their files.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::UNIX_EPOCH;

use muster_model::{Fence, LaunchSpec};
use muster_outputs::{Class, DELETIONS_DIR, Deletion};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::pipe::{PipeFlags, pipe_with};

/// The kernel's limit is shared with the other programs of the account.
const MAX_WATCHES: usize = 2000;
const MAX_LINES: usize = 20_000;

/// Watches until it is dropped.
#[derive(Debug)]
pub(crate) struct Deletions {
    stop: Option<OwnedFd>,
    thread: Option<JoinHandle<()>>,
}

struct Watcher {
    /// The parent of the copy.
    root: PathBuf,
    fence: Fence,
    inotify: OwnedFd,
    folders: HashMap<i32, PathBuf>,
    log: File,
    lines: usize,
}

impl Deletions {
    /// Returns `None` unless the agent has asked for the log.
    pub(crate) fn watch(spec: &LaunchSpec) -> Option<Self> {
        spec.role.pod.options().folder()?;
        let root = Path::new(spec.submit_dir.as_deref()?).parent()?;
        Self::start(root, spec.fence, &spec.short_name).ok()
    }

    fn start(root: &Path, fence: Fence, replica: &str) -> io::Result<Self> {
        let mut watcher = Watcher {
            log: File::create(root.join(DELETIONS_DIR).join(format!("{replica}-{fence}")))?,
            root: root.to_owned(),
            fence,
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
            folders: HashMap::new(),
            lines: 0,
        };
        watcher.add(PathBuf::new());
        let (stopped, stop) = pipe_with(PipeFlags::CLOEXEC)?;
        let thread = thread::Builder::new().spawn(move || watcher.run(&stopped))?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Deletions {
    fn drop(&mut self) {
        // A byte, because a child that has not started its program yet may also hold the pipe.
        let _ = self.stop.take().map(|stop| rustix::io::write(stop, b"."));
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Watcher {
    fn run(mut self, stopped: &OwnedFd) {
        loop {
            let mut watched = [stopped, &self.inotify].map(|fd| PollFd::new(fd, PollFlags::IN));
            let _ = poll(&mut watched, None);
            let is_stopped = !watched[0].revents().is_empty();
            for (path, flags) in self.read_events() {
                self.handle(path, flags);
            }
            if is_stopped {
                return;
            }
        }
    }

    /// Returns the events about directories.
    fn read_events(&mut self) -> Vec<(PathBuf, ReadFlags)> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut events = Vec::new();
        while let Ok(event) = reader.next() {
            if event.events().contains(ReadFlags::IGNORED) {
                self.folders.remove(&event.wd());
            } else if event.events().contains(ReadFlags::ISDIR)
                && let Some((folder, name)) = self.folders.get(&event.wd()).zip(event.file_name())
            {
                events.push((folder.join(OsStr::from_bytes(name.to_bytes())), event.events()));
            }
        }
        events
    }

    fn handle(&mut self, path: PathBuf, flags: ReadFlags) {
        if flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            return self.add(path);
        }
        let time = match Class::of_directory(path.file_name().unwrap_or_default(), |_| false) {
            // The module renames a checkpoint to delete it, and does so on each node of the gang.
            Class::Checkpoint => Deletion::AT_START,
            Class::Ordinary if flags.contains(ReadFlags::DELETE) => {
                let now = UNIX_EPOCH.elapsed().unwrap_or_default();
                i64::try_from(now.as_nanos()).unwrap_or(Deletion::AT_START)
            }
            _ => return,
        };
        if self.lines < MAX_LINES
            && let Ok(line) = serde_json::to_string(&Deletion { path, fence: self.fence, time })
        {
            self.lines += 1;
            let _ = self.log.write_all((line + "\n").as_bytes());
        }
    }

    /// Watches a directory and those in it, the outer ones first.
    fn add(&mut self, top: PathBuf) {
        let flags = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let flags = flags | WatchFlags::ONLYDIR | WatchFlags::DONT_FOLLOW;
        let mut pending = VecDeque::from([top]);
        while self.folders.len() < MAX_WATCHES
            && let Some(path) = pending.pop_front()
        {
            let absolute = self.root.join(&path);
            let name = path.file_name().unwrap_or_default();
            if !Class::of_directory(name, |marker| absolute.join(marker).exists()).is_merged() {
                continue;
            }
            let Ok(watch) = inotify::add_watch(&self.inotify, &absolute, flags) else { continue };
            for entry in fs::read_dir(&absolute).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    pending.push_back(path.join(entry.file_name()));
                }
            }
            self.folders.insert(watch, path);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{Attempt, Generation};

    use super::*;

    #[test]
    fn deleted_folders_and_discarded_checkpoints_are_logged_but_no_other_renames() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for path in [DELETIONS_DIR, "copy/old", "copy/new", "copy/step-00000002-g1"] {
            fs::create_dir_all(root.join(path)).unwrap();
        }
        let fence = Fence { attempt: Attempt(1), generation: Generation(2) };
        let deletions = Deletions::start(root, fence, "worker-0").unwrap();
        fs::remove_dir(root.join("copy/old")).unwrap();
        fs::rename(root.join("copy/new"), root.join("copy/done")).unwrap();
        fs::rename(root.join("copy/step-00000002-g1"), root.join("copy/.unused-step-2")).unwrap();
        drop(deletions);

        let log = fs::read_to_string(root.join(DELETIONS_DIR).join(format!("worker-0-{fence}")));
        let parse = |line| serde_json::from_str::<Deletion>(line).unwrap();
        let logged: Vec<_> = log.as_ref().unwrap().lines().map(parse).collect();
        let logged: Vec<_> =
            logged.iter().map(|it| (it.path.to_str().unwrap(), it.time > 1)).collect();
        assert_eq!(logged, [("copy/old", true), ("copy/step-00000002-g1", false)]);
    }
}
