//! Sends files that ranks wrote to the coordinator as a tar archive.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use muster_folders::List;
use muster_model::Namespace;
use muster_proto::v1 as wire;
use muster_proto::v1::call_output::Body as Output;
use rustix::fs::SeekFrom;
use tar::{Builder, Header};
use tokio::sync::mpsc;

use super::logs;
use super::sent_folders::SentFolders;
use super::step_folders::StepFolders;
use crate::runtime::{LogQuery, Runtime, WorkingFolder};

const MESSAGE_BYTES: usize = 256 << 10;
/// The name in the archive for what a job wrote next to its copy of the folder, as with `../out`.
pub const PARENT_FOLDER: &str = "parent-folder";
/// The name in the archive for what replicas left in their private `/tmp`. It comes last, and has a
/// folder for each replica.
pub const TMP_FOLDER: &str = "private-tmp";
/// The path that asks for those files alone.
pub const TMP_PATH: &str = "/tmp";

/// Sends files of the folder in which a replica runs, or ran.
pub(super) async fn send(
    call: wire::FilesCall,
    runtime: Arc<dyn Runtime>,
    folders: SentFolders,
    steps: StepFolders,
    outputs: mpsc::Sender<Output>,
) -> io::Result<()> {
    let mut wanted = call.files.unwrap_or_default();
    let query = logs::query(call.job_uid, &call.replica, call.generation);
    let kept_tmp = runtime.kept_tmp(&query.job)?;
    let folder = match call.claims_of {
        Some(namespace) => {
            let namespace = Namespace::new(namespace).map_err(io::Error::other)?;
            runtime.claims_folder(&query, &namespace)?
        }
        None if wanted.in_trial_folder => runtime.trial_folder(&query)?,
        None => match &call.step_folder {
            Some(step_folder) => steps.for_download(step_folder, &*runtime)?,
            None => {
                let directory = Path::new(&wanted.directory);
                let own = runtime.working_folder(&query, directory).map_err(io::Error::other)?;
                if let Ok(inside) = Path::new(&wanted.path).strip_prefix(TMP_PATH)
                    && !wanted.written
                {
                    let path = tmp_of_replica(&*runtime, &query)?;
                    wanted.path = inside.display().to_string();
                    WorkingFolder { path, sent: None, ..own }
                } else if directory == Path::new("/") && !wanted.written {
                    // The path is absolute, also if the job runs in a copy of its folder.
                    WorkingFolder { path: directory.to_owned(), sent: None, ..own }
                } else {
                    own
                }
            }
        },
    };
    let archiving = tokio::task::spawn_blocking(move || {
        let sent = folder.sent.as_ref().and_then(|name| folders.list(name));
        // Another node offers these, and may have changed them since.
        let received = if wanted.written && folder.sent.is_some() {
            runtime.received_files(&query.job)?
        } else {
            BTreeSet::new()
        };
        let write = || {
            write_archive(&folder, sent.as_ref(), &received, kept_tmp.as_deref(), &wanted, &outputs)
        };
        muster_privileges::access_files(folder.rights.as_ref(), write)?
    });
    archiving.await?
}

/// Returns the folder with what one replica left in its private `/tmp`.
fn tmp_of_replica(runtime: &dyn Runtime, query: &LogQuery) -> io::Result<PathBuf> {
    let name = &query.short_name;
    // The kept files would be those of an earlier generation.
    if runtime.is_running(query) {
        return Err(io::Error::other(format!(
            "{name} is still running; until it ends, read its /tmp with `muster exec JOB -- tar \
             -cf - PATH`"
        )));
    }
    match runtime.kept_tmp(&query.job)?.map(|kept| kept.join(name)) {
        Some(folder) if folder.try_exists()? => Ok(folder),
        _ => Err(io::Error::other(format!(
            "no files of {name} were kept from /tmp; Muster keeps what a program of `muster run` \
             leaves in a private /tmp, apart from caches"
        ))),
    }
}

/// Archives the wanted files of a folder. `sent` lists the files that were sent to the node with
/// the job, and the `received` files are left out. Blocks.
fn write_archive(
    folder: &WorkingFolder,
    sent: Option<&List>,
    received: &BTreeSet<PathBuf>,
    kept_tmp: Option<&Path>,
    wanted: &wire::FilesWanted,
    outputs: &mpsc::Sender<Output>,
) -> io::Result<()> {
    let mut archive =
        Builder::new(MessageWriter { bytes: Vec::with_capacity(MESSAGE_BYTES), outputs });
    archive.follow_symlinks(false);
    if !wanted.written || wanted.path != TMP_PATH {
        append_folder(&mut archive, folder, sent, received, wanted)?;
    }
    if let Some(kept_tmp) = kept_tmp
        && wanted.written
    {
        append(&mut archive, kept_tmp, &Path::new(&wanted.name).join(TMP_FOLDER), &|_| true)?;
    }
    archive.into_inner()?.flush()
}

fn append_folder(
    archive: &mut Builder<MessageWriter<'_>>,
    folder: &WorkingFolder,
    sent: Option<&List>,
    received: &BTreeSet<PathBuf>,
    wanted: &wire::FilesWanted,
) -> io::Result<()> {
    let path = Path::new(&wanted.path);
    if path
        .components()
        .any(|component| !matches!(component, Component::Normal(_) | Component::CurDir))
    {
        return Err(io::Error::other(format!(
            "{} must be a path in the folder that the job runs in; for other files run `muster \
             exec JOB -- tar -cf - PATH`",
            wanted.path
        )));
    }

    let source = folder.path.join(path);
    // If the path is a symbolic link, archive its target.
    let source = fs::canonicalize(&source)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", source.display())))?;
    let sent = if wanted.written { sent } else { None };
    append(archive, &source, Path::new(&wanted.name), &|file| {
        let inside = file.strip_prefix(&source).unwrap_or(file);
        !received.contains(file) && sent.is_none_or(|sent| !sent.has(inside, file))
    })?;

    // The list of sent files may have been evicted, so it does not tell whether this is a copy.
    if wanted.written && folder.sent.is_some() {
        let name = Path::new(&wanted.name).join(PARENT_FOLDER);
        append_siblings(archive, &folder.path, &name, &|file| !received.contains(file))?;
    }
    Ok(())
}

/// Adds everything next to a job's copy of its folder. The copy's parent belongs to the job alone,
/// and is deleted with it.
fn append_siblings(
    archive: &mut Builder<MessageWriter<'_>>,
    copy: &Path,
    name: &Path,
    is_wanted: &dyn Fn(&Path) -> bool,
) -> io::Result<()> {
    let Some(parent) = copy.parent() else { return Ok(()) };
    if fs::read_dir(parent)?.nth(1).is_none() {
        return Ok(());
    }
    archive.append_dir(name, parent)?;
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        if entry.path() != copy {
            append(archive, &entry.path(), &name.join(entry.file_name()), is_wanted)?;
        }
    }
    Ok(())
}

/// Adds a file or directory to the archive as `name`, skipping files that are not wanted.
fn append(
    archive: &mut Builder<MessageWriter<'_>>,
    path: &Path,
    name: &Path,
    is_wanted: &dyn Fn(&Path) -> bool,
) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        if metadata.is_file() && is_wanted(path) {
            append_file(archive, path, name).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })?;
        } else if metadata.is_symlink() && is_wanted(path) {
            archive.append_path_with_name(path, name)?;
        }
        return Ok(());
    }

    if is_wanted(path) {
        archive.append_dir(name, path)?;
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?.file_name();
        // Python regenerates this directory.
        if entry == OsStr::new("__pycache__") {
            continue;
        }
        match append(archive, &path.join(&entry), &name.join(&entry), is_wanted) {
            // A running program may delete its files at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            added => added?,
        }
    }

    Ok(())
}

/// Adds a file with the size that it has now. The tar crate would copy a growing file to its end,
/// and the receiver would take the excess for the next header.
fn append_file(archive: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<()> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let size = metadata.len();
    let is_sparse = rustix::fs::seek(&file, SeekFrom::Hole(0)).is_ok_and(|hole| hole < size);
    file.rewind()?;

    let has_shrunk = if is_sparse {
        // Here the tar crate copies only the regions that it has listed in the header.
        archive.append_file(name, &mut file)?;
        file.metadata()?.len() < size
    } else {
        let mut header = Header::new_gnu();
        header.set_metadata(&metadata);
        let mut content = file.take(size);
        archive.append_data(&mut header, name, &mut content)?;
        content.limit() > 0
    };
    if has_shrunk {
        return Err(io::Error::other("it shrank while it was copied; try again"));
    }
    Ok(())
}

/// A writer that buffers bytes and sends them as call messages.
struct MessageWriter<'t> {
    bytes: Vec<u8>,
    outputs: &'t mpsc::Sender<Output>,
}

impl Write for MessageWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        if self.bytes.len() >= MESSAGE_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.bytes.is_empty() {
            return Ok(());
        }
        let data = std::mem::replace(&mut self.bytes, Vec::with_capacity(MESSAGE_BYTES));
        let sent = self.outputs.blocking_send(Output::Data(data.into()));
        sent.map_err(|_| io::Error::other("the caller has cancelled the download"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes the size of a file as soon as its header is written.
    struct Resizing {
        file: File,
        size: u64,
        bytes: Vec<u8>,
    }

    impl Write for Resizing {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.file.set_len(self.size)?;
            self.bytes.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Archives a file twice, and returns the sizes that a receiver gets.
    fn received_sizes(size: u64, later_size: u64) -> io::Result<Vec<u64>> {
        let (mut file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.write_all(&[b'x'; 1000]).unwrap();
        file.set_len(size).unwrap();
        let mut archive = Builder::new(Resizing { file, size: later_size, bytes: Vec::new() });
        append_file(&mut archive, &path, Path::new("first"))?;
        append_file(&mut archive, &path, Path::new("second"))?;

        let bytes = archive.into_inner().unwrap().bytes;
        let mut archive = tar::Archive::new(&bytes[..]);
        archive.entries()?.map(|entry| io::copy(&mut entry?, &mut io::sink())).collect()
    }

    #[test]
    fn a_file_that_grows_harms_no_other_and_one_that_shrinks_is_an_error() {
        // The larger file has a hole.
        for size in [1000, 1_000_000] {
            assert_eq!(received_sizes(size, size + 2048).unwrap(), [size, size + 2048]);
            let error = received_sizes(size, 10).unwrap_err();
            assert!(error.to_string().contains("shrank"), "{error}");
        }
    }

    #[test]
    fn files_next_to_a_copy_are_archived_after_its_list_was_evicted() {
        let job = tempfile::tempdir().unwrap();
        let folder = WorkingFolder {
            path: job.path().join("copy"),
            sent: Some("evicted".into()),
            rights: None,
        };
        fs::create_dir(&folder.path).unwrap();
        fs::write(job.path().join("model.pt"), "weights").unwrap();
        let wanted = wire::FilesWanted { name: "out".into(), written: true, ..Default::default() };
        let (outputs, mut received) = mpsc::channel(4);

        write_archive(&folder, None, &BTreeSet::new(), None, &wanted, &outputs).unwrap();

        let Ok(Output::Data(bytes)) = received.try_recv() else { panic!("no data was sent") };
        let mut archive = tar::Archive::new(&bytes[..]);
        let mut entries = archive.entries().unwrap().map(Result::unwrap);
        let expected = Path::new("out/parent-folder/model.pt");
        assert!(entries.any(|entry| entry.path().unwrap() == expected));
    }
}
