//! Unpacks a layer in a process that can reach nothing but the layer's directory.

use std::fs;
use std::io::{self, Read, Write as _};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};
use serde::{Deserialize, Serialize};

use crate::compression::BUFFER_BYTES;
use crate::unpack::{self as in_process, UnpackError, Unpacked};

const MAX_REPORT_BYTES: u64 = 64 << 20;

/// The worker's result, which it writes as JSON once its input has ended.
#[derive(Serialize, Deserialize)]
enum Report {
    Unpacked(Unpacked),
    Unreadable(String),
    Invalid(String),
    WriteFailed { path: String, errno: Option<i32>, message: String },
}

/// Unpacks a layer, which may be compressed, into an empty directory.
pub(crate) fn unpack(layer: impl Read, directory: &Path) -> Result<Unpacked, UnpackError> {
    let failed = |error| UnpackError::Write(PathBuf::new(), error);
    match supervise(layer, directory).map_err(failed)? {
        Report::Unpacked(mut unpacked) => {
            let is_inside = |part: Component<'_>| matches!(part, Component::Normal(_));
            unpacked.implied.retain(|path| path.components().all(is_inside));
            trust_opaque_marks(directory).map_err(failed)?;
            Ok(unpacked)
        }
        Report::Unreadable(message) => Err(UnpackError::Read(io::Error::other(message))),
        Report::Invalid(problem) => Err(UnpackError::Invalid(problem)),
        Report::WriteFailed { path, errno, message } => {
            let error =
                errno.map_or_else(|| io::Error::other(message), io::Error::from_raw_os_error);
            Err(UnpackError::Write(path.into(), error))
        }
    }
}

fn supervise(layer: impl Read, directory: &Path) -> io::Result<Report> {
    let mut worker = super::command("unpack").arg(directory).spawn()?;
    let pipes = worker.stdin.take().zip(worker.stdout.take());
    let exchange = || {
        let (mut input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        io::copy(&mut io::BufReader::with_capacity(BUFFER_BYTES, layer), &mut input)?;
        drop(input);
        Ok(serde_json::from_reader(io::BufReader::new(output.take(MAX_REPORT_BYTES)))?)
    };
    let report = exchange();
    // The directory must not change any more when root looks at it.
    worker.kill()?;
    worker.wait()?;
    report
}

/// Copies the marks of opaque directories to the attribute that the worker may not set.
fn trust_opaque_marks(root: &Path) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        if lgetxattr(&directory, "user.overlay.opaque", &mut [0; 1][..]).is_ok() {
            lsetxattr(&directory, "trusted.overlay.opaque", b"y", XattrFlags::empty())?;
        }
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    Ok(())
}

/// The worker's side.
pub(super) fn run(directory: &Path) -> io::Result<()> {
    muster_privileges::workers::confine_to_directory(directory)?;
    let report = match in_process::unpack(io::stdin().lock(), Path::new("/")) {
        Ok(unpacked) => Report::Unpacked(unpacked),
        Err(UnpackError::Read(error)) => Report::Unreadable(error.to_string()),
        Err(UnpackError::Invalid(problem)) => Report::Invalid(problem),
        Err(UnpackError::Write(path, error)) => Report::WriteFailed {
            path: path.display().to_string(),
            errno: error.raw_os_error(),
            message: error.to_string(),
        },
    };
    // The agent reads the report only after it has written everything.
    io::copy(&mut io::stdin().lock(), &mut io::sink())?;
    let mut output = io::stdout().lock();
    output.write_all(&serde_json::to_vec(&report)?)?;
    output.flush()
}
