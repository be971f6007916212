//! How the GPUs and network cards of a node are connected.

use serde::{Deserialize, Serialize};

/// The devices that an agent discovered at startup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Topology {
    /// The physical GPUs, whether or not they are partitioned.
    pub gpus: Vec<GpuLinks>,
    /// Ports of network cards that have a link.
    pub nics: Vec<Nic>,
}

/// The position of a device in the PCI hierarchy, as far as the machine reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PciPlace {
    /// Such as `0000:19:00.0`.
    pub address: String,
    /// The topmost bridge above the device. Devices that share it communicate without the CPU.
    pub root_port: Option<String>,
    /// Its NUMA node.
    pub numa: Option<u32>,
}

/// The connections of a GPU.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuLinks {
    /// The card's index.
    pub index: u32,
    pub pci: PciPlace,
    /// The cards that it reaches by NVLink, directly or through a switch.
    pub nvlink: Vec<u32>,
}

/// A port of a network card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// The interface, or `DEVICE:PORT` for RDMA.
    pub name: String,
    pub transport: Transport,
    /// Its speed in megabits a second.
    pub mbps: Option<u32>,
    pub pci: PciPlace,
}

/// The transport that a network port uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// TCP sockets.
    Socket,
    /// RDMA over InfiniBand.
    InfiniBand,
    /// RDMA over Ethernet.
    RoCE,
    /// The Elastic Fabric Adapter of AWS.
    Efa,
}

impl Topology {
    /// Whether the node has a port for InfiniBand, RoCE or EFA.
    pub fn has_rdma(&self) -> bool {
        self.nics.iter().any(|nic| nic.transport != Transport::Socket)
    }

    /// Returns the distance between two GPUs. NVLink weighs most, then the NUMA node, then the PCIe
    /// switch.
    fn distance(&self, gpu_a: u32, gpu_b: u32) -> u32 {
        let find = |index| self.gpus.iter().find(|gpu| gpu.index == index);
        let shared = find(gpu_a).zip(find(gpu_b)).map(|(gpu_a, gpu_b)| {
            [
                gpu_a.nvlink.contains(&gpu_b.index),
                gpu_a.pci.numa.is_some() && gpu_a.pci.numa == gpu_b.pci.numa,
                gpu_a.pci.root_port.is_some() && gpu_a.pci.root_port == gpu_b.pci.root_port,
            ]
        });
        shared.unwrap_or_default().iter().fold(0, |sum, shared| 4 * sum + u32::from(!shared))
    }

    /// Chooses up to `count` free GPUs that are close to each other and to `near`. The result is in
    /// the order of `free`, and ties go to the earlier GPUs.
    pub fn closest(&self, free: &[u32], count: usize, near: &[u32]) -> Vec<u32> {
        if self.gpus.is_empty() || count == 0 || count >= free.len() {
            return free.iter().copied().take(count).collect();
        }
        let cost = |gpu: u32, chosen: &[u32]| -> u32 {
            near.iter().chain(chosen).map(|other| self.distance(gpu, *other)).sum()
        };
        let grown_from = |first: &u32| {
            let mut chosen = vec![*first];
            for _ in 1..count {
                let rest = free.iter().filter(|gpu| !chosen.contains(gpu));
                chosen.extend(rest.min_by_key(|gpu| cost(**gpu, &chosen)));
            }
            chosen
        };
        let total =
            |chosen: &Vec<u32>| (0..count).map(|at| cost(chosen[at], &chosen[..at])).sum::<u32>();
        let best = free.iter().map(grown_from).min_by_key(total).unwrap_or_default();
        free.iter().copied().filter(|gpu| best.contains(gpu)).collect()
    }

    /// `NCCL_IB_HCA` for a node with InfiniBand beside slower RoCE, which NCCL would mix. Elsewhere
    /// NCCL chooses. It excludes the RoCE ports, so that InfiniBand ports that come up later are
    /// used.
    pub fn nccl_ib_hca(&self) -> Option<String> {
        let nics_with = |transport| self.nics.iter().filter(move |nic| nic.transport == transport);
        let fastest = |transport| nics_with(transport).filter_map(|nic| nic.mbps).max();
        let names: Vec<&str> = nics_with(Transport::RoCE).map(|nic| &*nic.name).collect();
        (fastest(Transport::InfiniBand)? > fastest(Transport::RoCE)?)
            .then(|| format!("^={}", names.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nvlink_counts_first_then_numa_then_the_switch() {
        let gpu = |index: u32| GpuLinks {
            index,
            pci: PciPlace {
                address: String::new(),
                root_port: Some((index / 2).to_string()),
                numa: Some(index / 4),
            },
            nvlink: if index.is_multiple_of(7) { vec![7 - index] } else { Vec::new() },
        };
        let node = Topology { gpus: (0..8).map(gpu).collect(), nics: Vec::new() };
        assert_eq!(node.closest(&[0, 1, 7], 2, &[]), [0, 7]);
        assert_eq!(node.closest(&[3, 4, 6], 2, &[]), [4, 6]);
        assert_eq!(node.closest(&[1, 2, 3], 2, &[]), [2, 3]);
        assert_eq!(node.closest(&[1, 2, 5], 1, &[]), [1]);
        assert_eq!(node.closest(&[1, 2, 5], 1, &[4]), [5]);
        assert_eq!(node.closest(&[301, 300, 302], 2, &[]), [301, 300]);
    }

    #[test]
    fn nccl_is_held_to_infiniband_only_beside_slower_roce() {
        let nic = |transport, mbps| Nic {
            name: format!("{transport:?}:1"),
            transport,
            mbps: Some(mbps),
            pci: PciPlace::default(),
        };
        let beside = |other| {
            let nics = vec![nic(Transport::InfiniBand, 200), other];
            Topology { gpus: Vec::new(), nics }.nccl_ib_hca()
        };
        assert_eq!(beside(nic(Transport::RoCE, 100)).as_deref(), Some("^=RoCE:1"));
        assert_eq!(beside(nic(Transport::RoCE, 200)), None);
        assert_eq!(beside(nic(Transport::Socket, 100)), None);
    }
}
