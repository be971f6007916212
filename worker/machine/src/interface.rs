//! The network interfaces that ranks use.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use muster_model::Topology;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use tracing::warn;

/// The variables that select the network interface for gloo, torch's RPC, and the launchers of
/// MPICH and Intel MPI.
const INTERFACE_VARIABLES: [&str; 4] =
    ["GLOO_SOCKET_IFNAME", "TP_SOCKET_IFNAME", "HYDRA_IFACE", "I_MPI_HYDRA_IFACE"];

/// An IP address of a network interface.
#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) interface: String,
    pub(super) address: IpAddr,
    /// Whether the interface is a network card, bond or VLAN, and not a bridge or tunnel.
    is_physical: bool,
}

impl Assignment {
    fn new(entry: InterfaceAddress) -> Option<Self> {
        let address = entry.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let v6 = address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip()));
        let folder = Path::new("/sys/class/net").join(&entry.interface_name);
        let kind = fs::read_to_string(folder.join("uevent")).unwrap_or_default();
        let is_physical = folder.join("device").exists()
            || kind.contains("DEVTYPE=bond")
            || kind.contains("DEVTYPE=vlan");
        Some(Self { interface: entry.interface_name, address: v4.or(v6)?, is_physical })
    }

    /// Whether other nodes may be able to reach the address.
    pub(super) fn is_routable(&self) -> bool {
        match self.address {
            IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
            IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
        }
    }
}

/// Returns the addresses of all interfaces.
pub(super) fn assignments() -> Vec<Assignment> {
    getifaddrs().into_iter().flatten().filter_map(Assignment::new).collect()
}

/// The variables that tell ranks which networks to use, on the node with this address.
pub fn network_variables(address: &str, topology: &Topology) -> Vec<(&'static str, String)> {
    let mut variables = socket_variables(address, &assignments(), topology.has_rdma());
    variables.extend(topology.nccl_ib_hca().map(|ports| ("NCCL_IB_HCA", ports)));
    variables
}

/// Returns the variables that name the interface of the node's address.
///
/// Without them, gloo resolves the host name, which yields 127.0.1.1 on Debian. NCCL takes the
/// first interface that it finds, which may be a bridge, a tunnel or the link to a BMC. NCCL is
/// left to choose only if its data goes over sockets and another network might be faster.
fn socket_variables(
    address: &str,
    assignments: &[Assignment],
    has_rdma: bool,
) -> Vec<(&'static str, String)> {
    let Some(interface) = interface_of(address, assignments) else { return Vec::new() };
    let mut variables = Vec::from(INTERFACE_VARIABLES.map(|name| (name, interface.to_owned())));
    let is_other_network = |other: &Assignment| {
        other.interface != interface && other.is_physical && other.is_routable()
    };
    if has_rdma || !assignments.iter().any(is_other_network) {
        // NCCL takes a name as a prefix unless it begins with `=`.
        variables.push(("NCCL_SOCKET_IFNAME", format!("={interface}")));
    }
    variables
}

/// Returns the interface that has this address, unless ranks could not be reached through its name.
fn interface_of<'a>(address: &str, assignments: &'a [Assignment]) -> Option<&'a str> {
    let address = address.parse::<IpAddr>().ok().filter(|address| !address.is_loopback())?;
    let interface = &assignments.iter().find(|other| other.address == address)?.interface;
    // Gloo and NCCL announce the first address of the interface that they are given.
    let first = assignments.iter().find(|other| other.interface == *interface)?;
    if first.address == address {
        return Some(interface);
    }
    if !first.is_routable() {
        warn!(%address, %interface, first = %first.address, "the node's address is not the first \
            of its interface, so the interface is not given to ranks; set GLOO_SOCKET_IFNAME and \
            NCCL_SOCKET_IFNAME for the agent");
        return None;
    }
    warn!(%address, %interface, first = %first.address, "ranks announce the first address of the \
        node's interface; other nodes must be able to reach it");
    Some(interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the interfaces for gloo and NCCL of the node 10.1.0.5, given pairs of
    /// `NAME=ADDRESS`.
    fn selected(interfaces: &str, has_rdma: bool) -> String {
        let assignment = |pair: &str| {
            let (name, address) = pair.split_once('=').unwrap();
            let is_physical = !["lo", "docker0"].contains(&name);
            Assignment { interface: name.into(), address: address.parse().unwrap(), is_physical }
        };
        let assignments: Vec<_> = interfaces.split(' ').map(assignment).collect();
        let variables = socket_variables("10.1.0.5", &assignments, has_rdma).into_iter();
        let wanted = variables.filter(|(name, _)| name.starts_with(['G', 'N']));
        wanted.map(|(_, value)| value).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn nccl_chooses_only_among_routable_networks_without_rdma() {
        assert_eq!(selected("docker0=172.17.0.1 eth0=10.1.0.5", false), "eth0 =eth0");
        assert_eq!(selected("enxbmc=169.254.3.1 bond0=10.1.0.5", false), "bond0 =bond0");
        assert_eq!(selected("eth0=10.1.0.5 ib0=fe80::1", false), "eth0 =eth0");
        assert_eq!(selected("eth0=10.1.0.5 eth1=10.2.0.5", false), "eth0");
        assert_eq!(selected("eth0=10.1.0.5 ib0=10.2.0.5", true), "eth0 =eth0");
    }

    #[test]
    fn an_interface_whose_first_address_is_unreachable_is_not_named() {
        assert_eq!(selected("lo=127.0.0.1 lo=10.1.0.5", true), "");
        assert_eq!(selected("eth0=169.254.0.1 eth0=10.1.0.5", false), "");
        assert_eq!(selected("eth0=10.1.0.4 eth0=10.1.0.5", false), "eth0 =eth0");
    }

    #[test]
    fn only_the_addresses_of_this_machine_have_an_interface() {
        let all: Vec<_> = getifaddrs().unwrap().filter_map(Assignment::new).collect();
        assert!(all.iter().any(|assignment| assignment.address.is_loopback()));
        for address in ["127.0.0.1", "192.0.2.1", "host"] {
            assert_eq!(interface_of(address, &all), None);
        }
    }
}
