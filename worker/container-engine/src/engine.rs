//! Finding an engine and connecting to it.

use std::error::Error as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bollard::errors::Error as ApiError;
use bollard::{API_DEFAULT_VERSION, Docker};
use muster_shim::Failure;

/// The timeout for one response. A pull is not limited by it, because it streams progress.
const REQUEST_TIMEOUT_SECS: u64 = 120;

/// Returns the candidate engine sockets: those named by the agent's variables, then the user's,
/// then the system's.
pub fn sockets(variables: &[(String, String)]) -> Vec<PathBuf> {
    let variable = |name: &str| {
        let found = variables.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    };
    let named = ["CONTAINER_HOST", "DOCKER_HOST"].into_iter().filter_map(variable);
    let named = named.filter_map(|address| address.strip_prefix("unix://")).map(PathBuf::from);
    let user = rustix::process::geteuid();
    let runtime_dir = variable("XDG_RUNTIME_DIR")
        .map_or_else(|| format!("/run/user/{user}").into(), PathBuf::from);
    let user_sockets = (!user.is_root())
        .then(|| [runtime_dir.join("podman/podman.sock"), runtime_dir.join("docker.sock")]);
    let system = ["/run/podman/podman.sock", "/run/docker.sock"].map(PathBuf::from);
    named.chain(user_sockets.into_iter().flatten()).chain(system).collect()
}

/// Whether `socket` accepts a connection from this process.
pub fn is_listening(socket: &Path) -> bool {
    std::os::unix::net::UnixStream::connect(socket).is_ok()
}

/// A connection to an engine.
#[derive(Debug)]
pub struct Engine {
    pub(crate) api: Docker,
    /// The `uid:gid` that containers must run as, so that a root engine does not give root to a
    /// non-root agent.
    pub(crate) user: Option<String>,
    pub(crate) socket: PathBuf,
}

impl Engine {
    /// Connects to the engine at `socket`.
    pub async fn connect(socket: &Path) -> Result<Self, Failure> {
        let address = socket.to_string_lossy();
        let api = Docker::connect_with_socket(&address, REQUEST_TIMEOUT_SECS, API_DEFAULT_VERSION)
            .map_err(|error| no_answer(socket, &error))?;
        let api = api.negotiate_version().await.map_err(|error| no_answer(socket, &error))?;
        let own_uid = rustix::process::geteuid();
        let owner = socket.metadata().map_or(0, |found| found.uid());
        let user = (!own_uid.is_root() && owner != own_uid.as_raw())
            .then(|| format!("{own_uid}:{}", rustix::process::getegid()));
        Ok(Self { api, user, socket: socket.to_owned() })
    }

    /// Only asked where it matters, because Podman is slow to report its version.
    pub(crate) async fn is_podman(&self) -> Result<bool, Failure> {
        let version = self.api.version().await.map_err(|error| no_answer(&self.socket, &error))?;
        Ok(version.components.iter().flatten().any(|part| part.name.contains("Podman")))
    }
}

fn no_answer(socket: &Path, error: &ApiError) -> Failure {
    Failure::transient(format!(
        "the container engine at {} does not answer: {}; start it, such as with systemctl start \
         podman.socket",
        socket.display(),
        error_message(error)
    ))
}

/// Returns the engine's own message of an error, or else its root cause.
pub(crate) fn error_message(error: &ApiError) -> String {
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
