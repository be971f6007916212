//! Checks the network interfaces and the RDMA ports.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use super::{Check, Finding};
use crate::interface::assignments;
use crate::topology::{entries, file_name, read_text};

const INTERFACES: Check = Check("interfaces");
const INFINIBAND: Check = Check("infiniband");

pub(super) fn check_interfaces() -> Vec<Finding> {
    let assignments = assignments();
    let routable = assignments.iter().filter(|assignment| assignment.is_routable());
    let addresses: Vec<String> = routable
        .map(|assignment| format!("{} {}", assignment.interface, assignment.address))
        .collect();
    let mut findings = vec![if addresses.is_empty() {
        INTERFACES.warning(
            "no interface has an address that other machines can reach",
            "Configure a network if this machine is to join others.",
        )
    } else {
        INTERFACES.ok(addresses.join(", "))
    }];
    let names: BTreeSet<&str> = assignments.iter().map(|other| other.interface.as_str()).collect();
    for variable in ["GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"] {
        let value = std::env::var(variable).unwrap_or_default();
        if !value.is_empty() && !selects_interface(variable, &value, &names) {
            findings.push(INTERFACES.problem(
                format!("{variable}={value} does not match the interfaces that have an address"),
                "Correct the variable, or unset it so that the agent chooses the interface.",
            ));
        }
    }
    findings
}

/// Gloo needs every listed name. NCCL needs one match of a list of prefixes, which begins with `=`
/// for exact names and with `^` for exclusions.
fn selects_interface(variable: &str, value: &str, names: &BTreeSet<&str>) -> bool {
    if variable.starts_with("GLOO") {
        return value.split(',').all(|name| names.contains(name));
    }
    let list = value.trim_start_matches('^');
    let is_exclusion = value.starts_with('^');
    let is_exact = list.starts_with('=');
    names.iter().any(|name| {
        let matches = |entry: &str| if is_exact { *name == entry } else { name.starts_with(entry) };
        list.trim_start_matches('=').split(',').any(matches) != is_exclusion
    })
}

/// A port of an InfiniBand or RoCE adapter.
#[derive(Debug)]
pub(super) struct RdmaPort {
    name: String,
    /// Such as `4: ACTIVE`.
    state: String,
    rate: String,
    /// The device files through which programs use the adapter.
    device_files: Vec<PathBuf>,
}

impl RdmaPort {
    pub(super) fn is_active(&self) -> bool {
        self.state == "4: ACTIVE"
    }
}

pub(super) fn rdma_ports(sysfs: &Path) -> Vec<RdmaPort> {
    let mut ports = Vec::new();
    for device in entries(&sysfs.join("class/infiniband")) {
        let verbs = entries(&device.join("device/infiniband_verbs"));
        let device_file = |entry: &PathBuf| Path::new("/dev/infiniband").join(file_name(entry));
        ports.extend(entries(&device.join("ports")).iter().map(|port| RdmaPort {
            name: format!("{}:{}", file_name(&device), file_name(port)),
            state: read_text(port, "state").unwrap_or_default(),
            rate: read_text(port, "rate").unwrap_or_default(),
            device_files: verbs.iter().map(device_file).collect(),
        }));
    }
    ports
}

pub(super) fn check_rdma(ports: &[RdmaPort]) -> Vec<Finding> {
    if ports.is_empty() {
        return vec![INFINIBAND.skipped("this machine has no InfiniBand or RoCE adapter")];
    }
    let mut findings: Vec<Finding> = ports.iter().map(check_port).collect();
    if ports.iter().any(RdmaPort::is_active)
        && let Err(error) = muster_nccl::load_verbs()
    {
        findings.push(INFINIBAND.warning(
            format!("libibverbs cannot be loaded ({error}), so NCCL uses slower sockets"),
            "Install it (Debian and Ubuntu: libibverbs1 and ibverbs-providers), also in the images \
             that jobs run in.",
        ));
    }
    findings
}

/// These are warnings, because NCCL falls back to sockets.
fn check_port(port: &RdmaPort) -> Finding {
    let RdmaPort { name, state, rate, device_files } = port;
    let opens = |file: &PathBuf| File::options().read(true).write(true).open(file).is_ok();
    match state.as_str() {
        "2: INIT" | "3: ARMED" => INFINIBAND.warning(
            format!("{name} has a link, but no subnet manager has set it up"),
            "Start a subnet manager, such as opensm, on the switch or on one machine.",
        ),
        _ if !port.is_active() => INFINIBAND
            .warning(format!("{name} has no link"), "Check its cable, unless the port is unused."),
        _ if !device_files.iter().any(opens) => INFINIBAND.warning(
            format!("{name} is active, but this user cannot open its file in /dev/infiniband"),
            "Install rdma-core and load the module ib_uverbs. Until then NCCL uses slower sockets.",
        ),
        _ => INFINIBAND.ok(format!("{name} is active at {rate}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_variables_are_read_as_gloo_and_nccl_read_them() {
        let names = BTreeSet::from(["eth0", "ib0"]);
        let nccl = |value| selects_interface("NCCL_SOCKET_IFNAME", value, &names);
        assert!(["eth", "=ib0", "en,ib", "^docker", "^=eth0"].into_iter().all(nccl));
        assert!(!["en", "=eth", "^eth,ib"].into_iter().any(nccl));
        let gloo = |value| selects_interface("GLOO_SOCKET_IFNAME", value, &names);
        assert!(gloo("eth0,ib0") && !gloo("eth") && !gloo("eth0,eth1"));
    }
}
