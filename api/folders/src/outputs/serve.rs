//! A node's answers to the questions of readers.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

use muster_blobs::Digest;
use muster_outputs::versions::Kind;
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_question::Operation;
use rustix::io::Errno;

use super::wire::{
    decode_location, decode_path, encode_entry, encode_fence, encode_path, write_message,
};
use super::with_path;
use super::workspace::{Selection, Workspace};
use crate::tree::{self, Writer};

/// The length of a digest in an answer.
pub(super) const DIGEST_BYTES: usize = 32;

/// What a node knows of the files that a run has written in the user's folders.
#[derive(Debug, Default)]
pub struct RunFiles {
    /// The absolute path that is read in place of the one that was asked for.
    pub source: Option<PathBuf>,
    /// The absolute paths of single files, by their places. They belong to a listing of all
    /// outputs, or are all that is read of the directory `source`.
    pub in_place: BTreeMap<PathBuf, PathBuf>,
    /// What the reader is told about their writers.
    pub header: wire::OutputsHeader,
}

/// Writes the answer to a question. Blocks, and must run with the job's rights.
///
/// # Errors
/// If the question is invalid, a directory cannot be read, or the reader is gone.
pub fn answer(
    workspace: &Workspace,
    question: wire::OutputsQuestion,
    output: &mut impl Write,
) -> io::Result<()> {
    answer_for_run(workspace, question, RunFiles::default(), output)
}

/// Like [`answer`], with the files of a run.
///
/// # Errors
/// As [`answer`].
pub fn answer_for_run(
    workspace: &Workspace,
    question: wire::OutputsQuestion,
    run: RunFiles,
    output: &mut impl Write,
) -> io::Result<()> {
    let operation = Operation::try_from(question.operation);
    let operation = operation.map_err(|_| io::Error::other(tree::Error::OtherVersion))?;
    let path = question.path.map(decode_path);
    let selection = match &run.source {
        Some(source) => workspace.select_source(source)?,
        None => workspace.select(path.as_deref())?,
    };
    let mut selection = selection.with_files_in_place(run.in_place);
    if operation == Operation::ReadAll {
        selection = selection.require_all();
    }

    let files = question.files.into_iter().map(|file| selection.open(&decode_location(file)?));
    match operation {
        Operation::List => {
            write_message(output, &header(workspace, &selection, run.header))?;
            selection.scan(&mut |location, found| {
                write_message(output, &encode_entry(&location, found))
            })?;
        }
        Operation::Digest => {
            for file in files {
                let digest = file.and_then(Digest::of_reader).map(|digest| digest.to_bytes());
                // The reader then asks for the file itself, and learns what is wrong with it.
                output.write_all(&digest.unwrap_or_else(|_| vec![0; DIGEST_BYTES]))?;
            }
        }
        Operation::Remove => return Err(io::Error::other("these files can only be read")),
        Operation::Written => return Err(io::Error::other("these are not the files of a run")),
        Operation::Read => return Writer::with(output, |writer| writer.write_chosen(files)),
        Operation::ReadAll if !selection.is_found() => {
            let path = workspace.folder.join(path.unwrap_or_default());
            return Err(with_path(&path)(Errno::NOENT.into()));
        }
        Operation::ReadAll => return Writer::with(output, |writer| write_all(&selection, writer)),
    }
    output.flush()
}

/// Adds everything that is selected, or fails.
fn write_all(selection: &Selection<'_>, writer: &mut Writer<impl Write>) -> io::Result<()> {
    selection.scan(&mut |location, found| {
        let path = location.shown();
        let source = selection.absolute(&location)?;
        let entry = match found.version.kind {
            Kind::Deleted => return Ok(()),
            Kind::File { .. } => return writer.add_file(&path, selection.open(&location)),
            _ if found.is_closed => Err(Errno::ACCESS.into()),
            _ => source.symlink_metadata().and_then(|it| tree::Entry::of(&path, &source, &it)),
        };
        let entry = entry.map_err(with_path(&source))?;
        entry.map_or(Ok(()), |entry| writer.add(&entry, &mut io::empty()))
    })
}

fn header(
    workspace: &Workspace,
    selection: &Selection<'_>,
    run: wire::OutputsHeader,
) -> wire::OutputsHeader {
    let mut header = wire::OutputsHeader {
        is_found: selection.is_found(),
        now_ns: Some(super::scan::current_time()),
        resolved: selection.resolved().as_deref().map(encode_path),
        ..run
    };
    if let Some(copy) = &workspace.copy {
        header.has_copy = true;
        header.writer.clone_from(&copy.history.node);
        header.last_start = copy.history.last_start.map(encode_fence);
        for (name, generation) in &copy.absorbed {
            let generation = generation.0;
            header.absorbed.push(wire::AbsorbedNode { name: name.clone(), generation });
        }
    }
    header
}
