//! The hosts file of a replica: that of the machine, followed by the names of the gang's replicas.
//!
//! It is mounted over `/etc/hosts` in the containers' mount namespace; the machine's own file is never changed. It is
//! mounted while the replica is prepared, and gets its names when the generation opens, because addresses are final only
//! then.
//!
//! Every replica has it: a program may use `HOSTNAME`, or construct names that the manifest does not contain, and a
//! namespace costs less than a millisecond. An agent that is not root needs a user namespace for it, in which `sudo` and
//! `ssh` do not work. It makes one only if the manifest names a replica.

use std::fs::{self, Permissions};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_agent_core::launch;
use muster_model::GenerationContext;

use crate::failure::Failure;
use crate::mounts::{HostsFile, Need};
use crate::record::{HOSTS, Launch};

/// Where programs expect it.
pub(super) const PATH: &str = "/etc/hosts";

/// The content for a machine without a hosts file.
const LOCALHOST: &str = "127.0.0.1 localhost\n::1 localhost\n";

/// The name of the service to which Katib's Python package sends metrics.
const METRICS: &str = "katib-db-manager.kubeflow katib-db-manager.kubeflow.svc \
    katib-db-manager.kubeflow.svc.cluster.local";

/// Makes the file without the names of replicas; `None` for a replica without names that does not send metrics.
pub(super) fn prepare(
    launch: &Launch,
    directory: &Path,
    metrics: Option<Ipv4Addr>,
) -> Result<Option<HostsFile>, Failure> {
    let named = launch::mentioned(&launch.spec);
    if launch.spec.naming.is_empty() && metrics.is_none() {
        return Ok(None);
    }
    write(launch, directory, metrics, "").map_err(failed)?;
    Ok(Some(HostsFile {
        path: directory.join(HOSTS),
        need: if named.is_some() || metrics.is_some() { Need::Required } else { Need::Preferred },
    }))
}

/// Writes the names when the generation opens, if there is a file.
pub(super) fn write_names(
    launch: &Launch,
    directory: &Path,
    opened: &GenerationContext,
    metrics: Option<Ipv4Addr>,
) -> Result<(), Failure> {
    if !directory.join(HOSTS).exists() {
        return Ok(());
    }
    let names = launch::hosts(&launch.spec, &launch.node.address, opened);
    write(launch, directory, metrics, &format!("\n# {}\n{names}", launch.spec.job)).map_err(failed)
}

/// A notice for the job's owner when the manifest names replicas and their names do not resolve. Only the first replica of
/// each role reports it.
pub(super) fn missing_notice(
    launch: &Launch,
    metrics: Option<Ipv4Addr>,
    why: &str,
) -> Option<String> {
    if metrics.is_some() {
        return Some(format!(
            "the program cannot send its metrics, because katib-db-manager.kubeflow does not resolve on node {}: {why}; let \
             it print them, run the agent as root, or allow user namespaces on the node",
            launch.node.name
        ));
    }
    let name = launch::mentioned(&launch.spec).filter(|_| launch.spec.index_in_role == 0)?;
    Some(format!(
        "the manifest names {name}, which does not resolve on node {}: {why}; use the addresses in the \
         environment (such as MASTER_ADDR), run the agent as root, or allow user namespaces on the node",
        launch.node.name
    ))
}

/// Writes it in place, not by renaming another file: a mount keeps showing the file that was mounted.
fn write(
    launch: &Launch,
    directory: &Path,
    metrics: Option<Ipv4Addr>,
    names: &str,
) -> io::Result<()> {
    let path = directory.join(HOSTS);
    let of_machine = fs::read_to_string(PATH).unwrap_or_else(|_| LOCALHOST.into());
    let own = own_name(&launch.node.address).unwrap_or_default();
    let metrics = metrics.map(|address| format!("{address} {METRICS}\n")).unwrap_or_default();
    fs::write(&path, format!("{own}{}\n{metrics}{names}", of_machine.trim_end()))?;
    fs::set_permissions(&path, Permissions::from_mode(0o644))
}

/// The machine's own name with the address by which other nodes reach it. Many machines have it at 127.0.1.1, and programs
/// that tell others their address by it (Paddle's launcher, JAX on CPUs, torch's RPC) would not meet.
fn own_name(address: &str) -> Option<String> {
    let address: IpAddr = address.parse().ok()?;
    let name = machine_name()?;
    (!address.is_loopback()).then(|| format!("{address} {name}\n"))
}

fn machine_name() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

/// Sets `HOSTNAME` unless the manifest does. Scripts use it as an address, so it is the replica's name only where that resolves.
pub(super) fn announce(environment: &mut Vec<(String, String)>, launch: &Launch, resolves: bool) {
    if launch::value_of(environment, "HOSTNAME").is_none() {
        let name = if resolves { Some(launch.spec.name.clone()) } else { machine_name() };
        environment.extend(name.map(|name| ("HOSTNAME".to_owned(), name)));
    }
}

fn failed(error: io::Error) -> Failure {
    Failure::passing(format!("cannot write the replica's hosts file: {error}"))
}
