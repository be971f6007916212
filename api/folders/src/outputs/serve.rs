//! A node's answers to the questions of readers.

use std::io::{self, Write};

use muster_blobs::Digest;
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_question::Operation;

use super::wire::{
    decode_location, decode_path, encode_entry, encode_fence, encode_path, write_message,
};
use super::workspace::{Selection, Workspace};
use crate::tree;

/// The length of a digest in an answer.
pub(super) const DIGEST_BYTES: usize = 32;

/// Writes the answer to a question. Blocks, and must run with the job's rights.
///
/// # Errors
/// If the question is invalid, a directory cannot be read, or the reader is gone.
pub fn answer(
    workspace: &Workspace,
    question: wire::OutputsQuestion,
    output: &mut impl Write,
) -> io::Result<()> {
    answer_for_run(workspace, question, wire::OutputsHeader::default(), output)
}

/// Like [`answer`]. A listing gets the warning and the other runs of `run`.
///
/// # Errors
/// As [`answer`].
pub fn answer_for_run(
    workspace: &Workspace,
    question: wire::OutputsQuestion,
    run: wire::OutputsHeader,
    output: &mut impl Write,
) -> io::Result<()> {
    let operation = Operation::try_from(question.operation).map_err(|_| {
        io::Error::other("the agent of this node does not know this question; upgrade it")
    })?;
    let path = question.path.map(decode_path);
    let selection = workspace.select(path.as_deref())?;

    let files = question.files.into_iter().map(|file| selection.open(&decode_location(file)?));
    match operation {
        Operation::List => {
            let wire::OutputsHeader { warning, other_runs, has_no_own_files, .. } = run;
            write_message(
                output,
                &wire::OutputsHeader {
                    warning,
                    other_runs,
                    has_no_own_files,
                    ..header(workspace, &selection)
                },
            )?;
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
        Operation::Read => {
            for file in files {
                tree::write_file(output, file)?;
            }
        }
    }
    output.flush()
}

fn header(workspace: &Workspace, selection: &Selection<'_>) -> wire::OutputsHeader {
    let mut header = wire::OutputsHeader {
        is_found: selection.is_found(),
        now_ns: Some(super::scan::current_time()),
        resolved: selection.resolved().as_deref().map(encode_path),
        ..wire::OutputsHeader::default()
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
