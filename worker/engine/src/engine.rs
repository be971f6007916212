//! Finding an engine and connecting to it.

use std::error::Error as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bollard::errors::Error as ApiError;
use bollard::{API_DEFAULT_VERSION, Docker};
use muster_shim::Failure;

/// How long the engine may take for one answer, in seconds. A pull answers all the time.
const PATIENCE: u64 = 120;

/// The sockets at which engines listen: what the variables of the agent name, those of its own user, the machine's.
pub fn sockets(variables: &[(String, String)]) -> Vec<PathBuf> {
    let variable = |name: &str| {
        let found = variables.iter().find(|(have, _)| have == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    };
    let named = ["CONTAINER_HOST", "DOCKER_HOST"].into_iter().filter_map(variable);
    let named = named.filter_map(|address| address.strip_prefix("unix://")).map(PathBuf::from);
    let user = rustix::process::geteuid();
    let own = variable("XDG_RUNTIME_DIR")
        .map_or_else(|| format!("/run/user/{user}").into(), PathBuf::from);
    let own = (!user.is_root()).then(|| [own.join("podman/podman.sock"), own.join("docker.sock")]);
    let machines = ["/run/podman/podman.sock", "/run/docker.sock"].map(PathBuf::from);
    named.chain(own.into_iter().flatten()).chain(machines).collect()
}

/// Whether somebody listens at a socket, who may be asked.
pub fn listens(socket: &Path) -> bool {
    std::os::unix::net::UnixStream::connect(socket).is_ok()
}

/// A connection to an engine.
#[derive(Debug)]
pub struct Engine {
    pub(crate) api: Docker,
    /// Whom containers must run as, as `uid:gid`: an engine that is root must not make an agent root that is not.
    pub(crate) user: Option<String>,
    pub(crate) socket: PathBuf,
    pub(crate) is_podman: bool,
}

impl Engine {
    /// Connects to the engine that listens there.
    pub async fn connect(socket: &Path) -> Result<Self, Failure> {
        let silent = |error: &ApiError| {
            Failure::passing(format!(
                "the container engine at {} does not answer: {}; start it, such as with systemctl start podman.socket",
                socket.display(),
                plain(error)
            ))
        };
        let address = socket.to_string_lossy();
        let api = Docker::connect_with_socket(&address, PATIENCE, API_DEFAULT_VERSION)
            .map_err(|error| silent(&error))?;
        let api = api.negotiate_version().await.map_err(|error| silent(&error))?;
        let version = api.version().await.map_err(|error| silent(&error))?;
        let mut parts = version.components.iter().flatten();
        let is_podman = parts.any(|part| part.name.contains("Podman"));
        let own = rustix::process::geteuid();
        let owner = socket.metadata().map_or(0, |found| found.uid());
        let user = (!own.is_root() && owner != own.as_raw())
            .then(|| format!("{own}:{}", rustix::process::getegid()));
        Ok(Self { api, user, socket: socket.to_owned(), is_podman })
    }
}

/// An error in the engine's own words.
pub(crate) fn plain(error: &ApiError) -> String {
    match error {
        ApiError::DockerResponseServerError { message, .. } => message.trim().to_owned(),
        ApiError::DockerStreamError { error } => error.trim().to_owned(),
        other => {
            let mut text = other.to_string();
            let mut source = other.source();
            while let Some(cause) = source {
                text = cause.to_string();
                source = cause.source();
            }
            text
        }
    }
}

pub(crate) fn is_missing(error: &ApiError) -> bool {
    matches!(error, ApiError::DockerResponseServerError { status_code: 404, .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_variable_names_comes_first() {
        let variables = [("DOCKER_HOST", "tcp://a:1"), ("CONTAINER_HOST", "unix:///a/b.sock")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let sockets = sockets(&variables);
        assert_eq!(sockets.first(), Some(&PathBuf::from("/a/b.sock")));
        assert_eq!(sockets.last(), Some(&PathBuf::from("/run/docker.sock")));
    }
}
