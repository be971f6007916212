//! The machine that uses a data directory, which other machines may mount, as with a shared home.
//!
//! A directory belongs to a machine only while that holds a lock in it (ADR 84).

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_disk::{DATA_MARKER, Durability, write_reserved};
use muster_host::paths::is_shared_file_system;
use muster_host::replica::SHIMS_LOCK;
use muster_model::ErrorCode;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{DirectoryLock, Endpoint, has_agent};
use crate::exit::Failure;
use crate::node_paths::AGENT_DIRECTORY;

const HOST_FILE: &str = "host.json";
/// The folder beside the default directory that has those of further machines.
const HOSTS_FOLDER: &str = "muster-hosts";

#[derive(Debug, Serialize, Deserialize)]
struct Host {
    name: String,
    /// The boot and the network namespace, which identify a machine that has been renamed.
    boot: String,
    network: PathBuf,
    /// Whether this machine reaches the directory over the network, unlike its file server.
    is_remote: bool,
}

impl Host {
    fn own(data: &Path) -> io::Result<Self> {
        Ok(Self {
            name: own_name(),
            boot: muster_disk::boot_id()?,
            network: fs::read_link("/proc/self/ns/net")?,
            is_remote: is_shared_file_system(data),
        })
    }
}

pub(crate) fn own_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Records that this machine has locked a directory, and marks it so that no run takes its files
/// for outputs. A full disk must not stop its daemon.
pub fn record(data: &Path) {
    let write = || {
        let host = serde_json::to_vec(&Host::own(data)?)?;
        write_reserved(&data.join(HOST_FILE), &host, Durability::Buffered)
    };
    if let Err(error) = write() {
        warn!(%error, "this machine cannot be recorded as the user of the data directory");
    }

    let marker = data.join(DATA_MARKER);
    if let Err(error) = File::options().create(true).append(true).mode(0o600).open(&marker) {
        warn!(%error, path = %marker.display(), "the data directory cannot be marked");
    }
}

/// Creates the file that the shims of an agent lock.
pub(super) fn create_shims_lock(data: &Path) -> io::Result<()> {
    let path = data.join(AGENT_DIRECTORY).join(SHIMS_LOCK);
    File::options().create(true).append(true).mode(0o600).open(path).map(drop)
}

fn has_shims(data: &Path) -> bool {
    // NFS grants an exclusive lock only to a writer.
    let file = File::options().write(true).open(data.join(AGENT_DIRECTORY).join(SHIMS_LOCK));
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Returns the machine that last used a directory, if that is recorded.
fn last_host(data: &Path) -> Option<Host> {
    serde_json::from_slice(&fs::read(data.join(HOST_FILE)).ok()?).ok()
}

/// Returns the host name under which a daemon last used a directory.
pub fn last_name(data: &Path) -> Option<String> {
    Some(last_host(data)?.name)
}

/// Returns the machine that last used a directory, if that is another one.
fn other_host(data: &Path) -> Option<Host> {
    let recorded = last_host(data)?;
    let own = Host::own(data).ok()?;
    let is_renamed = recorded.boot == own.boot && recorded.network == own.network;
    (recorded.name != own.name && !is_renamed).then_some(recorded)
}

/// Returns the name of the machine that last used a directory, if that is another one.
pub(crate) fn other_name(data: &Path) -> Option<String> {
    Some(other_host(data)?.name)
}

/// Returns the name of another machine whose daemon or ranks use a directory.
fn other_user(data: &Path) -> Option<String> {
    let name = other_name(data)?;
    (DirectoryLock::is_held(data) || has_agent(data) || has_shims(data)).then_some(name)
}

/// Returns the directory for an agent that joins under this machine's name. It must not take the
/// identity of a node that is only rebooting.
pub fn directory_for_joining(data: PathBuf) -> PathBuf {
    // Of the machines that start at once, all but one fail here, and then find its record.
    if !data.join(AGENT_DIRECTORY).exists() {
        let _ = record_if_first(&data);
    }
    // On a local disk, another name is an earlier one of this machine.
    if other_host(&data).is_some_and(|other| other.is_remote || is_shared_file_system(&data)) {
        own_directory(&data)
    } else {
        data
    }
}

fn record_if_first(data: &Path) -> io::Result<()> {
    muster_disk::create_private_dir(data)?;
    let file = tempfile::NamedTempFile::new_in(data)?;
    fs::write(&file, serde_json::to_vec(&Host::own(data)?)?)?;
    file.persist_noclobber(data.join(HOST_FILE))?;
    Ok(())
}

/// Refuses a directory that another machine uses.
pub(crate) fn require_local(data: &Path) -> Result<(), Failure> {
    let Some(name) = other_user(data) else { return Ok(()) };
    let message = format!(
        "Muster or its jobs on the machine {name} use {}; run this command there, or give this \
         machine its own --data-dir",
        data.display()
    );
    Err(Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message))
}

fn own_directory(default: &Path) -> PathBuf {
    default.with_file_name(HOSTS_FOLDER).join(own_name())
}

/// Whether a directory in a home is named after this machine, also by `muster nodes add`.
pub(crate) fn is_own_directory(data: &Path) -> bool {
    let name = own_name();
    data.ends_with(format!("{HOSTS_FOLDER}/{name}"))
        || data.ends_with(format!("muster-nodes/{name}/data"))
}

/// Returns the directory for this machine's daemons.
pub(crate) fn daemon_directory(default: PathBuf) -> PathBuf {
    let own = own_directory(&default);
    if own.join(HOST_FILE).exists() || other_user(&default).is_some() { own } else { default }
}

/// Returns the directory for this machine's clients. Unless the machine has had a coordinator of
/// its own, they use the address and the credentials of one that they can reach on another.
pub(crate) fn client_directory(default: PathBuf, names_server: bool) -> PathBuf {
    let own = daemon_directory(default.clone());
    if own == default || own.join("coordinator").exists() {
        return own;
    }
    let is_reachable = Endpoint::read(&default).is_some_and(|it| !it.is_loopback());
    if is_reachable || names_server { default } else { own }
}

/// Calls `start` in the directory that `choose` returns. Tries again if another machine with the
/// same home has taken that directory meanwhile.
pub fn start_in_directory<T>(
    choose: impl Fn() -> Result<PathBuf, Failure>,
    start: impl Fn(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    loop {
        let data = choose()?;
        let result = start(&data);
        if result.is_ok() || choose()? == data {
            return result;
        }
    }
}
