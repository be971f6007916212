//! A handle to a stored image, and the image's configuration.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

/// An image in the store. It is not removed while this value exists.
#[derive(Debug)]
pub struct Image {
    /// The digest of the image's manifest for this machine's platform.
    pub digest: Digest,
    /// The layer directories for overlayfs, lowest first.
    pub layers: Vec<PathBuf>,
    pub configuration: Configuration,
    pub(crate) lock: PathBuf,
    pub(crate) _lease: File,
}

impl Image {
    /// Returns the image's lock file. The image is not removed while any process holds a shared
    /// flock(2) on it. A process that outlives this value must take the lock before the value
    /// is dropped.
    pub fn lock(&self) -> &Path {
        &self.lock
    }
}

/// The settings that an image specifies for its process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Configuration {
    /// The program and arguments that precede the command.
    #[serde(deserialize_with = "or_empty")]
    pub entrypoint: Vec<String>,
    /// The command, or the entry point's arguments.
    #[serde(rename = "Cmd", deserialize_with = "or_empty")]
    pub command: Vec<String>,
    /// Environment variables as `NAME=value`.
    #[serde(rename = "Env", deserialize_with = "or_empty")]
    pub environment: Vec<String>,
    /// The working directory; empty for `/`.
    #[serde(rename = "WorkingDir", deserialize_with = "or_empty")]
    pub working_directory: String,
    /// `user`, `uid`, and either with `:group` or `:gid`; empty for root.
    #[serde(deserialize_with = "or_empty")]
    pub user: String,
    /// The directories that the image declares as volumes.
    #[serde(deserialize_with = "volume_names")]
    pub volumes: Vec<String>,
    /// The signal that stops the process, if it is not SIGTERM.
    pub stop_signal: Option<String>,
}

/// Reads volumes from an image's configuration (the keys of an object) or from the store's record
/// (a list).
fn volume_names<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Names {
        List(Vec<String>),
        Object(BTreeMap<String, IgnoredAny>),
    }
    Ok(match Option::deserialize(deserializer)? {
        Some(Names::List(names)) => names,
        Some(Names::Object(names)) => names.into_keys().collect(),
        None => Vec::new(),
    })
}

/// Deserializes null as an empty value, because any optional field of an image may be null.
pub(crate) fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}
