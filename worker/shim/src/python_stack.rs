//! Reads the stack of a Python's main thread from outside. The process is not interrupted, and may
//! be stopped or hold the interpreter lock. No variable of the program is read.

use std::path::Path;
use std::thread::{self, JoinHandle};
use std::{fmt, io, panic};

use muster_agent_core::training::sanitize_text;
use muster_health::Place;

/// Returns the frames of a process's main thread, innermost first. The shim binary supplies it, so
/// that this crate stays small. It runs in the shim's own process, because Yama lets only the
/// ancestors of a process read its memory.
pub type StackReader = fn(pid: i32) -> Result<Vec<Frame>, Box<dyn std::error::Error>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the node does not let Muster read the process's memory (kernel.yama.ptrace_scope)")]
    Refused,
    #[error("its stack cannot be read: {0}")]
    Unreadable(String),
}

/// A call in the stack of a Python.
#[derive(Debug, Clone)]
pub struct Frame {
    pub(crate) function: String,
    path: String,
    line: i32,
}

impl Frame {
    /// Makes the texts safe to show.
    pub fn new(function: &str, path: &str, line: i32) -> Self {
        Self { function: sanitize_text(function), path: sanitize_text(path), line }
    }

    /// Folders are left out, because they differ between nodes.
    pub(crate) fn file(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Whether it is the code with which a standby or a fork server has started the program.
    pub(crate) fn is_starter(&self) -> bool {
        self.path.contains("/_muster_hooks/standby/program.py") || self.file().starts_with("_warm_")
    }

    fn is_installed(&self) -> bool {
        let folders = ["/site-packages/", "/dist-packages/", "/training/muster/", "/_muster_"];
        folders.iter().any(|folder| self.path.contains(folder))
    }

    pub(crate) fn is_standard_library(&self) -> bool {
        let folders = ["/lib/python3", "/lib64/python3", "<frozen "];
        !self.is_installed() && folders.iter().any(|folder| self.path.contains(folder))
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}:{})", self.function, self.file(), self.line)
    }
}

/// Returns the frames, innermost first. It can block for as long as the process's file system does.
pub(crate) fn read(reader: StackReader, pid: i32) -> Result<Vec<Frame>, Error> {
    // This needs the same permission as reading does.
    let memory = std::fs::File::open(Path::new("/proc").join(pid.to_string()).join("mem"));
    if memory.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return Err(Error::Refused);
    }

    // One process with unexpected memory must not keep the others from being read.
    let frames = panic::catch_unwind(|| reader(pid));
    let frames = frames.unwrap_or_else(|_| Err("its memory has an unknown layout".into()));
    frames.map_err(|error| Error::Unreadable(sanitize_text(&error.to_string())))
}

/// A [`read`] in another thread.
#[derive(Debug)]
pub(crate) struct Reading(Option<JoinHandle<Result<Vec<Frame>, Error>>>);

impl Reading {
    pub(crate) fn start(reader: StackReader, pid: i32) -> Self {
        Self(thread::Builder::new().spawn(move || read(reader, pid)).ok())
    }

    /// Returns the frames once, when they have been read.
    pub(crate) fn take(&mut self) -> Option<Vec<Frame>> {
        self.0.take_if(|thread| thread.is_finished())?.join().ok()?.ok()
    }
}

/// Returns the innermost line of the user's code, or the innermost of all if there is none.
pub(crate) fn place(frames: &[Frame]) -> Option<Place> {
    let is_own = |frame: &Frame| !frame.is_installed() && !frame.is_standard_library();
    let index = frames.iter().position(is_own).unwrap_or(0);
    let frame = frames.get(index)?;
    Some(Place {
        line: format!("{}:{}", frame.file(), frame.line),
        call: frames[..index].last().map(|called| called.function.clone()),
        is_loading: frames.iter().any(|frame| frame.path.ends_with("/utils/data/dataloader.py")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_of_the_reader_is_an_error() {
        let result = read(|_| panic!("out of bounds"), std::process::id().cast_signed());
        assert!(matches!(result, Err(Error::Unreadable(_))), "{result:?}");
    }
}
