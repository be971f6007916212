//! The network interfaces that ranks use.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use muster_model::Topology;
use nix::ifaddrs::getifaddrs;

/// The variables that select the network interface for gloo, torch's RPC, and the launchers of
/// MPICH and Intel MPI.
const INTERFACE_VARIABLES: [&str; 4] =
    ["GLOO_SOCKET_IFNAME", "TP_SOCKET_IFNAME", "HYDRA_IFACE", "I_MPI_HYDRA_IFACE"];

/// The variables that tell ranks which networks to use, on the node with this address.
pub(crate) fn network_variables(address: &str, topology: &Topology) -> Vec<(&'static str, String)> {
    let mut variables = Vec::from_iter(topology.nccl_ib_hca().map(|ports| ("NCCL_IB_HCA", ports)));
    if let Some(interface) = interface_of(address) {
        variables.extend(INTERFACE_VARIABLES.map(|name| (name, interface.clone())));
        if is_only_network(&interface) {
            // NCCL takes a name as a prefix unless it begins with `=`.
            variables.push(("NCCL_SOCKET_IFNAME", format!("={interface}")));
        }
    }
    variables
}

/// Returns the name of the interface with this address, or `None` for loopback and unknown
/// addresses.
///
/// Gloo finds its own address by resolving the host name. Where that yields 127.0.1.1, as on
/// Debian, ranks on different machines cannot connect. With `GLOO_SOCKET_IFNAME` it uses the
/// interface's address instead.
fn interface_of(address: &str) -> Option<String> {
    let address: IpAddr = address.parse().ok()?;
    if address.is_loopback() {
        return None;
    }
    let has_address = |interface: &nix::ifaddrs::InterfaceAddress| {
        let assigned = interface.address.as_ref();
        let v4 = assigned.and_then(|assigned| Some(IpAddr::V4(assigned.as_sockaddr_in()?.ip())));
        let v6 = assigned.and_then(|assigned| Some(IpAddr::V6(assigned.as_sockaddr_in6()?.ip())));
        v4.or(v6) == Some(address)
    };
    getifaddrs().ok()?.find(has_address).map(|interface| interface.interface_name)
}

/// Whether no other network card, bond or VLAN has an address. In that case NCCL is pinned to this
/// interface, because it might otherwise pick a bridge or tunnel that other nodes cannot reach.
/// With several networks NCCL chooses, because another one may be faster.
fn is_only_network(node_interface: &str) -> bool {
    let is_network = |name: &str| {
        let folder = Path::new("/sys/class/net").join(name);
        let kind = fs::read_to_string(folder.join("uevent")).unwrap_or_default();
        folder.join("device").exists()
            || kind.contains("DEVTYPE=bond")
            || kind.contains("DEVTYPE=vlan")
    };
    let is_other = |interface: nix::ifaddrs::InterfaceAddress| {
        let has_address = interface.address.is_some_and(|address| address.as_link_addr().is_none());
        has_address
            && interface.interface_name != node_interface
            && is_network(&interface.interface_name)
    };
    getifaddrs().is_ok_and(|mut interfaces| !interfaces.any(is_other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_needs_no_interface_and_an_address_of_nobody_has_none() {
        assert_eq!(interface_of("127.0.0.1"), None);
        assert_eq!(interface_of("192.0.2.1"), None);
        assert_eq!(interface_of("host"), None);
    }

    #[test]
    fn each_address_of_this_machine_has_an_interface() {
        for interface in getifaddrs().unwrap() {
            let Some(address) =
                interface.address.and_then(|assigned| Some(assigned.as_sockaddr_in()?.ip()))
            else {
                continue;
            };
            if !address.is_loopback() {
                assert!(interface_of(&address.to_string()).is_some(), "{address}");
            }
        }
    }
}
