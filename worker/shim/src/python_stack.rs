//! Reads the stack of a Python's main thread from outside. The process is not interrupted, and may
//! be stopped or hold the interpreter lock. No variable of the program is read.

use std::path::Path;
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use muster_agent_core::training::sanitize_text;
use muster_health::Place;
use py_spy::config::LockingStrategy;
use py_spy::{Config, PythonSpy};

/// A read fails if the stack changes meanwhile.
const ATTEMPTS: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the node does not let Muster read the process's memory (kernel.yama.ptrace_scope)")]
    Refused,
    #[error("its stack cannot be read: {0}")]
    Unreadable(String),
}

#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub(crate) function: String,
    path: String,
    line: i32,
}

impl Frame {
    /// Folders are left out, because they differ between nodes.
    pub(crate) fn file(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Whether it is the code with which a standby or a fork server has started the program.
    pub(crate) fn is_starter(&self) -> bool {
        self.path.contains("/_muster_standby/program.py") || self.file().starts_with("_warm_")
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
pub(crate) fn read(pid: i32) -> Result<Vec<Frame>, Error> {
    // This needs the same permission as reading does.
    let memory = std::fs::File::open(Path::new("/proc").join(pid.to_string()).join("mem"));
    if memory.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return Err(Error::Refused);
    }

    let config = Config {
        blocking: LockingStrategy::NonBlocking,
        full_filenames: true,
        collect_thread_names: false,
        ..Config::default()
    };
    let unreadable =
        |error: &dyn fmt::Display| Error::Unreadable(sanitize_text(&error.to_string()));
    let mut spy = PythonSpy::new(pid, &config).map_err(|error| unreadable(&error))?;
    let mut threads = spy.get_stack_traces();
    for _ in 1..ATTEMPTS {
        threads = threads.or_else(|_| spy.get_stack_traces());
    }

    // Python lists the newest thread first.
    let main = threads.map_err(|error| unreadable(&error))?.pop();
    let frames = main.into_iter().flat_map(|thread| thread.frames).map(|frame| Frame {
        // Without its class, as in the module's answers.
        function: sanitize_text(frame.name.rsplit('.').next().unwrap_or_default()),
        path: sanitize_text(&frame.filename),
        line: frame.line,
    });
    Ok(frames.collect())
}

/// A [`read`] in another thread.
#[derive(Debug)]
pub(crate) struct Reading(Option<JoinHandle<Result<Vec<Frame>, Error>>>);

impl Reading {
    pub(crate) fn start(pid: i32) -> Self {
        Self(thread::Builder::new().spawn(move || read(pid)).ok())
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
