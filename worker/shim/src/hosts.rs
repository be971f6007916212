//! The hosts file of a replica: the host's entries, followed by the names of the gang's replicas.
//!
//! It is mounted over `/etc/hosts` in the containers' mount namespace, so the host's file never
//! changes. It is mounted while the replica is prepared. The names are added when the generation
//! opens, because only then are the addresses final.
//!
//! Every replica gets the file, because a program may use `HOSTNAME` or construct names that are
//! not in the manifest, and a namespace costs less than a millisecond. A non-root agent needs a
//! user namespace for it, in which `sudo` and `ssh` do not work. It creates one only if the
//! job depends on the file.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::LazyLock;

use muster_agent_core::launch;
use muster_model::GenerationContext;

use crate::failure::Failure;
use crate::machine::rights::how_to_allow_mounts;
use crate::mounts::{HostsFile, Need};
use crate::record::{HOSTS_FILE, Launch};

pub(super) const HOSTS_PATH: &str = "/etc/hosts";

/// The content for a machine without a hosts file.
const DEFAULT_HOSTS: &str = "127.0.0.1 localhost\n::1 localhost\n";

/// The host names of the service to which Katib's Python package sends metrics.
const KATIB_HOST_NAMES: &str = "katib-db-manager.kubeflow katib-db-manager.kubeflow.svc \
    katib-db-manager.kubeflow.svc.cluster.local";

/// Creates the file, still without replica names. Returns `None` if the replica has no names and
/// does not push metrics.
pub(super) fn prepare(
    launch: &Launch,
    directory: &Path,
    metrics: Option<Ipv4Addr>,
) -> Result<Option<HostsFile>, Failure> {
    let named = launch::mentioned_replica(&launch.spec);
    if launch.spec.naming.is_empty() && metrics.is_none() {
        return Ok(None);
    }
    write(launch, directory, metrics, "").map_err(write_failure)?;
    let is_required = named.is_some() || metrics.is_some() || advertises_host_name(launch);
    Ok(Some(HostsFile {
        path: directory.join(HOSTS_FILE),
        need: if is_required { Need::Required } else { Need::Preferred },
    }))
}

/// Writes the names when the generation opens, if there is a file.
pub(super) fn write_names(
    launch: &Launch,
    directory: &Path,
    opened: &GenerationContext,
    metrics: Option<Ipv4Addr>,
) -> Result<(), Failure> {
    if !directory.join(HOSTS_FILE).exists() {
        return Ok(());
    }
    let names = launch::hosts(&launch.spec, &launch.node.address, opened);
    write(launch, directory, metrics, &format!("{}{names}", names_header(launch)))
        .map_err(write_failure)
}

fn names_header(launch: &Launch) -> String {
    format!("\n# {}\n", launch.spec.job)
}

/// Returns a notice for the job's owner if host names that the job needs do not resolve. Replica
/// names are reported only by the first replica of each role.
pub(super) fn missing_notice(
    launch: &Launch,
    metrics: Option<Ipv4Addr>,
    reason: &str,
) -> Option<String> {
    if metrics.is_some() {
        return Some(format!(
            "the program cannot send its metrics, because katib-db-manager.kubeflow does not \
             resolve on node {}: {reason}; let it print them, or {}",
            launch.node.name,
            how_to_allow_mounts()
        ));
    }
    let name = launch::mentioned_replica(&launch.spec)?;
    if launch.spec.index_in_role != 0 {
        return None;
    }
    Some(format!(
        "the manifest names {name}, which does not resolve on node {}: {reason}; use the addresses \
         in the environment (such as MASTER_ADDR), or {}",
        launch.node.name,
        how_to_allow_mounts()
    ))
}

/// Writes the file in place. A rename would not work, because a bind mount keeps the old inode.
fn write(
    launch: &Launch,
    directory: &Path,
    metrics: Option<Ipv4Addr>,
    names: &str,
) -> io::Result<()> {
    let path = directory.join(HOSTS_FILE);
    let bytes = muster_disk::read_optional(Path::new(HOSTS_PATH))?;
    let host_entries = bytes.as_deref().map_or(DEFAULT_HOSTS.into(), String::from_utf8_lossy);
    // A shim that shares its containers' mount namespace reads its own file here.
    let host_entries = host_entries.split(&names_header(launch)).next().unwrap_or_default();
    let host_entries = match routable_address(launch) {
        Some(address) => with_only_address(host_entries, machine_name(), address),
        None => host_entries.to_owned(),
    };
    let metrics =
        metrics.map(|address| format!("{address} {KATIB_HOST_NAMES}\n")).unwrap_or_default();
    let text = format!("{}\n{metrics}{names}", host_entries.trim_end());
    // ext4 writes a file to the disk at once if it was truncated to nothing and written again.
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.set_permissions(Permissions::from_mode(0o644))
}

fn routable_address(launch: &Launch) -> Option<IpAddr> {
    launch.node.address.parse().ok().filter(|address: &IpAddr| !address.is_loopback())
}

/// Maps the host name to the node's address. Many hosts map it to 127.0.1.1, which breaks programs
/// that advertise the address of their host name (Paddle's launcher, JAX on CPUs, torch RPC). The
/// other entries lose the name, because `getaddrinfo` collects all addresses and sorts them.
fn with_only_address(entries: &str, name: &str, address: IpAddr) -> String {
    if name == "localhost" {
        return entries.to_owned();
    }

    let mut text = format!("{address} {name}\n");
    for line in entries.lines() {
        let entry = line.split_once('#').map_or(line, |(entry, _)| entry);
        let (own, others): (Vec<&str>, Vec<&str>) =
            entry.split_whitespace().partition(|word| word.eq_ignore_ascii_case(name));
        if own.is_empty() {
            text += &format!("{line}\n");
        } else if let ["127.0.1.1", aliases @ ..] = &others[..]
            && !aliases.is_empty()
        {
            text += &format!("{address} {}\n", aliases.join(" "));
        } else if others.len() > 1 {
            text += &format!("{}\n", others.join(" "));
        }
    }
    text
}

/// Whether ranks on other nodes connect to the address of this machine's name.
fn advertises_host_name(launch: &Launch) -> bool {
    launch.spec.role.advertises_host_name() && launch.spec.gang_size > 1 && !launch.spec.only_node
}

/// Returns the machine's host name. It is read once, because the shim may then take another one.
pub(super) fn machine_name() -> &'static str {
    static NAME: LazyLock<String> =
        LazyLock::new(|| rustix::system::uname().nodename().to_string_lossy().into_owned());
    &NAME
}

/// Sets `HOSTNAME` unless the manifest does. Scripts use it as an address, so it is the replica's
/// name only where that resolves.
pub(super) fn set_hostname(
    environment: &mut Vec<(String, String)>,
    launch: &Launch,
    resolves: bool,
) {
    if launch::value_of(environment, "HOSTNAME").is_none() {
        let name = if resolves { launch.spec.name.as_str() } else { machine_name() };
        environment.push(("HOSTNAME".to_owned(), name.to_owned()));
    }
}

fn write_failure(error: io::Error) -> Failure {
    Failure::transient(format!("cannot write the replica's hosts file: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_name_keeps_no_other_address() {
        let entries = "127.0.0.1\tlocalhost GPU\n127.0.1.1 gpu # own\n10.0.0.2\tgpu-2 # gpu\n";
        let expected = "10.0.0.1 gpu\n127.0.0.1 localhost\n10.0.0.2\tgpu-2 # gpu\n";
        for entries in [entries, expected] {
            assert_eq!(with_only_address(entries, "gpu", [10, 0, 0, 1].into()), expected);
        }
    }
}
