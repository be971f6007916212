//! The messages between the agent and `muster fetch-model`. Each is one line of JSON.

use std::path::PathBuf;

use muster_blobs::Digest;
use serde::{Deserialize, Serialize};

use crate::format::Format;
use crate::settings::Settings;

/// The first line of the child's standard input, which keeps credentials out of its arguments.
#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    /// Answered with a [`Listing`].
    List(Remote),
    /// Answered with the [`Listing`] of what was downloaded.
    Download { remote: Remote, to: Destination },
    /// Copies a local file or folder, or unpacks a local archive.
    Copy { path: PathBuf, to: Destination },
    /// Unpacks the tar archive that follows on standard input.
    Receive { to: Destination },
    /// Answered with a [`crate::inspect::Inspection`]. Without a format, the files decide.
    Inspect { path: PathBuf, format: Option<Format> },
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Remote {
    pub(crate) uri: String,
    pub(crate) settings: Settings,
    /// Whether the weights of other frameworks are left out of a hub's repository.
    pub(crate) is_for_transformers: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Destination {
    /// An empty folder.
    pub(crate) folder: PathBuf,
    /// How much may be written to it.
    pub(crate) max_bytes: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// Changes with the files. `None` if the server gives no way to tell.
    pub(crate) version: Option<Digest>,
    /// Zero if unknown.
    pub(crate) bytes: u64,
}

/// A line of the child's standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report<T> {
    Progress { done: u64, total: u64 },
    Done(T),
    Failed(String),
}
