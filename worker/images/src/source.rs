//! The sources that an image can be pulled from.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::error::Error;
use crate::reference::Reference;

/// An image in a registry, or in an archive on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    Registry(Reference),
    /// The output of `docker save` or `podman save`, or an OCI layout, as a tar file or directory.
    Archive {
        path: PathBuf,
        /// Selects an image if the archive has several.
        name: Option<String>,
    },
}

impl Source {
    /// Resolves a relative archive path against `directory`. Fails if the path is relative and
    /// there is no directory.
    pub fn resolve_relative_to(self, directory: Option<&Path>) -> Result<Self, Error> {
        match (self, directory) {
            (Self::Archive { path, name }, Some(directory)) => {
                Ok(Self::Archive { path: directory.join(path), name })
            }
            (Self::Archive { path, .. }, None) if path.is_relative() => {
                Err(Error::Relative { path })
            }
            (source, _) => Ok(source),
        }
    }
}

impl FromStr for Source {
    type Err = Error;

    /// Parses a registry reference, or a path that starts with `/` or `./`. A path may have one of
    /// Podman's prefixes (`docker-archive:`, `oci-archive:`, `oci:`) and a `:NAME` suffix.
    fn from_str(text: &str) -> Result<Self, Error> {
        let prefixes = ["docker-archive:", "oci-archive:", "oci:"];
        let without_prefix = prefixes.iter().find_map(|prefix| text.strip_prefix(prefix));
        let location = without_prefix.unwrap_or(text);
        if without_prefix.is_none() && !location.starts_with(['/', '.']) {
            return text.parse().map(Self::Registry);
        }
        let (path, name) = match location.split_once(':') {
            Some((path, name)) if !Path::new(location).exists() => (path, Some(name.to_owned())),
            _ => (location, None),
        };
        Ok(Self::Archive { path: path.into(), name })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Registry(reference) => reference.fmt(f),
            Self::Archive { path, name: Some(name) } => write!(f, "{}:{name}", path.display()),
            Self::Archive { path, name: None } => path.display().fmt(f),
        }
    }
}
