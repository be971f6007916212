//! Fetches a Python that the machine lacks, with uv, into the store.
//!
//! uv knows where builds of Python are, checks their digests, and moves one into place when it is whole. Many nodes
//! reach nothing but a package index, so a failure is no error, and is remembered for a while.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::build::Ground;
use crate::error::Error;
use crate::interpreter::Interpreter;
use crate::lock::BuildLock;
use crate::progress::{Phase, Reporter};
use crate::tool::Tool;
use crate::uv::{Finder, Unavailable};
use crate::version::{PythonMinor, PythonWish};

const LIMIT: Duration = Duration::from_secs(600);
/// How long after a failure the same version is not tried again.
const PAUSE: Duration = Duration::from_secs(3600);

/// Where the Pythons of a store are.
pub(crate) fn folder(root: &Path) -> PathBuf {
    root.join(".tools/python")
}

/// Answers whether the Python is there now. `other` is one of the machine, with which uv can be fetched.
pub(crate) fn fetch(
    wish: Option<&PythonWish>,
    other: Option<&Interpreter>,
    ground: &Ground<'_>,
    reporter: &mut Reporter<'_>,
) -> Result<bool, Error> {
    let is_too_old = match wish {
        Some(PythonWish::Exactly(minor)) => *minor < PythonMinor::OLDEST,
        Some(PythonWish::Between { below: Some(below), .. }) => *below <= PythonMinor::OLDEST,
        _ => false,
    };
    if is_too_old
        || matches!(
            ground.machine.text("UV_PYTHON_DOWNLOADS"),
            Some("never" | "manual" | "false" | "0")
        )
    {
        return Ok(false);
    }
    let wanted = wish.map_or_else(|| "3".to_owned(), ToString::to_string);
    let folder = folder(ground.root);
    let failure = folder.join(format!(".failed-{wanted}"));
    let has_failed = || {
        let when = fs::metadata(&failure).and_then(|file| file.modified());
        when.is_ok_and(|when| when.elapsed().is_ok_and(|age| age < PAUSE))
    };
    if has_failed() {
        return Ok(false);
    }
    fs::create_dir_all(&folder).map_err(Error::io("create", &folder))?;
    let lock = BuildLock::acquire(&folder.join(".fetching"), ground.cancel, reporter)?;
    if has_failed() {
        return Ok(false);
    }
    let installed = install(&wanted, other, ground, &lock, reporter)?;
    if let Err(problem) = &installed {
        tracing::warn!(wanted, %problem, "Python cannot be fetched");
        // Without the note it is tried again.
        let _ = fs::write(&failure, problem.to_string());
    }
    Ok(installed.is_ok())
}

/// The inner error says why it did not work.
fn install(
    wanted: &str,
    other: Option<&Interpreter>,
    ground: &Ground<'_>,
    lock: &BuildLock,
    reporter: &mut Reporter<'_>,
) -> Result<Result<(), Unavailable>, Error> {
    let tools = ground.root.join(".tools");
    let finder = Finder { machine: ground.machine, cancel: ground.cancel, folder: &tools };
    let uv = match (finder.find()?, other.filter(|other| other.has_venv)) {
        (Some(uv), _) => uv,
        (None, Some(other)) => match finder.fetch(other, reporter)? {
            Ok(uv) => uv,
            Err(problem) => return Ok(Err(problem)),
        },
        (None, None) => return Ok(Err(Unavailable::NotInstalled)),
    };
    reporter.phase(Phase::FetchingPython(wanted.to_owned()));
    let mut variables = ground.for_uv();
    variables.insert("UV_PYTHON_INSTALL_DIR".into(), folder(ground.root).into());
    // No links in the user's own folder of programs.
    variables.insert("UV_PYTHON_INSTALL_BIN".into(), "0".into());
    // A firewall that drops packets must not hold the job up for minutes.
    for (name, value) in [("UV_HTTP_TIMEOUT", "10"), ("UV_HTTP_RETRIES", "0")] {
        variables.entry(name.into()).or_insert(value.into());
    }
    let ended = Tool {
        program: &uv.program,
        arguments: ["python", "install", wanted].map(Into::into).to_vec(),
        variables: &variables,
        folder: &tools,
        cancel: ground.cancel,
        lock: Some(lock),
        limit: Some(LIMIT),
    }
    .run(&mut |_| reporter.tick())?;
    Ok(if ended.success() {
        Ok(())
    } else {
        Err(Unavailable::CommandFailed { command: "uv python install", output: ended.output })
    })
}
