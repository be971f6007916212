//! An image that is there, for as long as somebody holds it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

/// An image that is there. It stays at least as long as this value.
#[derive(Debug)]
pub struct Image {
    /// The digest of its manifest for this machine.
    pub digest: Digest,
    /// The folders of its layers for overlayfs, the lowest first.
    pub layers: Vec<PathBuf>,
    /// What it says about its program.
    pub configuration: Configuration,
    pub(crate) lock: PathBuf,
    pub(crate) _lease: File,
}

impl Image {
    /// The file that keeps the image: it is not removed while a process holds this file's flock(2), shared. Whoever is to
    /// use the image longer than this value lives takes it before the value is dropped.
    #[must_use]
    pub fn lock(&self) -> &Path {
        &self.lock
    }
}

/// What an image says about its program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Configuration {
    /// Before the command.
    #[serde(deserialize_with = "or_empty")]
    pub entrypoint: Vec<String>,
    /// The command, or the entry point's arguments.
    #[serde(rename = "Cmd", deserialize_with = "or_empty")]
    pub command: Vec<String>,
    /// `NAME=value`.
    #[serde(rename = "Env", deserialize_with = "or_empty")]
    pub environment: Vec<String>,
    /// The working directory; empty for `/`.
    #[serde(rename = "WorkingDir")]
    pub working_directory: String,
    /// `user`, `uid`, and either with `:group` or `:gid`; empty for root.
    pub user: String,
    /// Directories that it wants to have.
    #[serde(deserialize_with = "names")]
    pub volumes: Vec<String>,
    /// The signal that ends it, where that is not SIGTERM.
    pub stop_signal: Option<String>,
}

/// Volumes are written as an object whose values say nothing, and noted here as a list.
fn names<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Names {
        Noted(Vec<String>),
        Written(BTreeMap<String, IgnoredAny>),
    }
    Ok(match Option::deserialize(deserializer)? {
        Some(Names::Noted(names)) => names,
        Some(Names::Written(names)) => names.into_keys().collect(),
        None => Vec::new(),
    })
}

/// Go writes empty lists as null.
fn or_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
