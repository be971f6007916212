//! The messages between the agent and `muster fetch-model`. Each is one line of JSON.

use std::path::PathBuf;

use muster_blobs::Digest;
use serde::{Deserialize, Serialize};

use crate::content::Extent;
use crate::format::Format;
use crate::inspect::BaseWeights;
use crate::settings::Settings;

/// The first line of the child's standard input, which keeps credentials out of its arguments.
#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    /// Answered with a [`Listing`].
    List(Remote),
    /// Answered with the [`Listing`] of what was downloaded. The destination may hold the files of
    /// a failed download, whose listing had the version `partial`.
    Download { remote: Remote, to: Destination, partial: Option<Digest> },
    /// Answered with the [`crate::content::Content`] of a model.
    Digest(Extent),
    /// Answered with the names of the files and folders that a model's file needs beside it.
    Companions { path: PathBuf },
    /// Fails unless a folder has the weights that an adapter was trained on.
    CheckBase { folder: PathBuf, weights: BaseWeights },
    /// Copies a local file or folder, or unpacks a local archive. A working directory loses what
    /// is no part of a model.
    Copy { path: PathBuf, is_working_directory: bool, to: Destination },
    /// Unpacks the tree that follows on standard input.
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
    #[serde(default, skip_serializing_if = "Purpose::is_model")]
    pub(crate) purpose: Purpose,
    /// The commit or version number to fetch, in place of what the address selects now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resolved: Option<String>,
}

/// What files are fetched for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A server or an initializer reads them.
    #[default]
    Model,
    /// A job mounts them, so none may be added while they are downloaded.
    Mount,
    /// A user copies them to their own machine.
    Copy,
}

impl Purpose {
    fn is_model(&self) -> bool {
        *self == Self::Model
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) folder: PathBuf,
    /// How much may be written to it.
    pub(crate) max_bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// Changes with the files. `None` if the server gives no way to tell.
    pub(crate) version: Option<Digest>,
    /// Zero if unknown.
    pub(crate) bytes: u64,
    /// See [`Remote::resolved`]. `None` if the source keeps no versions.
    pub(crate) resolved: Option<String>,
}

/// A line of the child's standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report<T> {
    Progress {
        done: u64,
        total: u64,
    },
    Done(T),
    Failed(String),
    /// Precedes a failure that another attempt would repeat. The last line is always `Done` or
    /// `Failed`.
    Permanent,
}
