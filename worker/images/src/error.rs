//! Why an image could not be had. Each is one sentence that ends with what to do next.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use thiserror::Error;

/// Why an image could not be had.
#[derive(Debug, Error)]
pub enum Error {
    /// Not a reference.
    #[error("{text:?} names no image: {problem}; write it as registry/repository:tag")]
    Reference {
        /// As it was given.
        text: String,
        /// What is wrong.
        problem: String,
    },
    /// A path that begins nowhere.
    #[error("nobody knows in which directory {} is; write the whole path", path.display())]
    Relative {
        /// The path.
        path: PathBuf,
    },
    /// The registry does not know it.
    #[error("{registry} has no image {image}; check its name and tag")]
    Unknown {
        /// The image.
        image: String,
        /// Who was asked.
        registry: String,
    },
    /// The registry does not hand it out.
    #[error("{registry} refuses {image} {}", if *known { "to the login that was given; check the login and what it may read" } else { "without a login; check the image's name, or log in (docker login, podman login, imagePullSecrets)" })]
    Login {
        /// The image.
        image: String,
        /// Who was asked.
        registry: String,
        /// Whether there was a login.
        known: bool,
    },
    /// Not for this machine.
    #[error("{image} is not made for {wanted} but for {}; use an image for {wanted}, or nodes of another architecture", found.join(", "))]
    Architecture {
        /// The image.
        image: String,
        /// This machine's.
        wanted: &'static str,
        /// What there is.
        found: Vec<String>,
    },
    /// What came is not what was asked for, twice.
    #[error("{origin} twice sent something else than {digest}; push or save the image again")]
    Damaged {
        /// Who sent it.
        origin: String,
        /// What was asked for.
        digest: Digest,
    },
    /// The image cannot be used as it is.
    #[error("{image} cannot be used: {problem}; build and push it again")]
    Invalid {
        /// The image, or its layer.
        image: String,
        /// What is wrong.
        problem: String,
    },
    /// Too large for the disk, as is known before anything is fetched.
    #[error("{image} needs about {} MB and {} has {} MB free; free some space, use a smaller image, or choose another folder", needed / 1_000_000, folder.display(), free / 1_000_000)]
    TooLarge {
        /// The image.
        image: String,
        /// The store.
        folder: PathBuf,
        /// Bytes for layers that are not there yet.
        needed: u64,
        /// Bytes that may be written.
        free: u64,
    },
    /// The disk has become full.
    #[error("the disk of {} is full; free some space, or choose another folder", folder.display())]
    Full {
        /// The store.
        folder: PathBuf,
    },
    /// The registry wants fewer requests.
    #[error("{}; try again later, log in for a higher limit, or use a mirror", self.summary())]
    Busy {
        /// Who was asked.
        registry: String,
        /// As long as it asks to wait.
        after: Option<u64>,
    },
    /// The registry does not answer, or not as one.
    #[error(
        "{}; check its name, the network and proxy of this machine, or try again later", self.summary()
    )]
    Unreachable {
        /// Who was asked.
        registry: String,
        /// What happened.
        problem: String,
    },
    /// Its certificate is not trusted.
    #[error(
        "the certificate of {registry} is not trusted: {problem}; add its authority to those of this machine"
    )]
    Certificate {
        /// Who was asked.
        registry: String,
        /// What is wrong with it.
        problem: String,
    },
    /// A file with authorities that has none.
    #[error("{} holds no certificate in PEM format; correct the file, or leave it away", file.display())]
    Authority {
        /// The file.
        file: PathBuf,
    },
    /// A file or folder that is no image.
    #[error("{} holds no image that can be used: {problem}; write one with docker save or podman save", path.display())]
    Archive {
        /// The archive.
        path: PathBuf,
        /// What is wrong.
        problem: String,
    },
    /// The caller gave up.
    #[error("fetching the image was given up")]
    GivenUp,
    /// The image was removed before the caller could use it.
    #[error("the image was removed while it was pulled; pull it again")]
    Gone,
    /// The file system said no.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

impl Error {
    /// Whether a retry fails in the same way unless somebody changes the job or the image.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        !matches!(
            self,
            Self::TooLarge { .. }
                | Self::Full { .. }
                | Self::Busy { .. }
                | Self::Unreachable { .. }
                | Self::GivenUp
                | Self::Gone
                | Self::Io { .. }
        )
    }

    /// The message without advice for the user, for errors that are still being retried.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::Busy { registry, after } => {
                let wait = after.map(|seconds| format!(" and asks to wait {seconds} seconds"));
                format!("{registry} answers too many requests already{}", wait.unwrap_or_default())
            }
            Self::Unreachable { registry, problem } => {
                format!("{registry} does not answer as a registry should: {problem}")
            }
            other => other.to_string(),
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full { folder: path },
            _ => Self::Io { action, path, source },
        }
    }
}
