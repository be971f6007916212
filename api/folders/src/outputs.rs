//! The outputs of jobs: one scan, one listing and one transfer.
//!
//! A node [scans](Scan) its [`Workspace`], and [answers](answer) questions about it. Every reader
//! asks the nodes of a job through a [`Holder`] each, gets a [`Listing`], and then downloads it or
//! streams it as one tree. The decisions are those of `muster-outputs`.

mod ask;
mod download;
mod listing;
mod relay;
mod scan;
mod serve;
#[cfg(test)]
mod tests;
mod wire;
mod workspace;

use std::io;
use std::path::Path;

pub use ask::{Answer, DIGEST_TIMEOUT, Holder, Node, SEARCH_TIMEOUT, read_all};
pub use download::{Download, Downloaded};
pub use listing::{JobNodes, Listing, MAX_ENTRIES_PER_NODE, Row, some_paths};
pub use muster_outputs::in_place::{Custody, Entry};
pub use muster_outputs::versions::Kind;
pub use muster_outputs::{
    Area, Output, RESTART_COPIES, Rivals, TMP_FOLDER, UserFile, UserFileKind,
};
pub use scan::{CopyRecords, Found, Scan, current_time, modification_time, status_time};
pub use serve::{RunFiles, answer, answer_for_run};
pub use workspace::{START_LINK, Selection, Workspace};

use crate::tree;
pub use crate::tree::is_downloaded;

/// Why the outputs of a job cannot be listed or copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} does not exist in the job's working directory")]
    NotFound(String),
    #[error("{}", describe(.0))]
    Incomplete(Vec<Gap>),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Something that a listing or a download lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    #[error("the files of {replica} on node {node} cannot be read: {reason}")]
    Node { node: String, replica: String, reason: String },
    #[error("{path} on node {node} cannot be read: {reason}")]
    File { node: String, path: String, reason: String },
}

const MAX_GAPS_SHOWN: usize = 5;

fn describe(gaps: &[Gap]) -> String {
    let mut parts: Vec<String> = gaps.iter().take(MAX_GAPS_SHOWN).map(Gap::to_string).collect();
    if gaps.len() > MAX_GAPS_SHOWN {
        parts.push(format!("and {} more", gaps.len() - MAX_GAPS_SHOWN));
    }
    parts.join("; ")
}

/// Returns a function that puts a path before an error.
pub fn with_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        if path.is_empty() {
            return error;
        }
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    }
}

/// Like [`Path::join`], but an empty `path` adds no slash, which would follow a link.
pub(crate) fn join(base: &Path, path: &Path) -> std::path::PathBuf {
    if path.as_os_str().is_empty() { base.to_owned() } else { base.join(path) }
}

/// Returns the entry of a directory or a link, which its listing describes completely.
fn entry_without_content(output: &Output, place: &Path) -> Option<tree::Entry> {
    let kind = match &output.kind {
        Kind::Directory => tree::Kind::Directory,
        Kind::Link(target) => tree::Kind::Link(target.into()),
        _ => return None,
    };
    Some(tree::Entry::new(place.to_owned(), kind, output.mode))
}
