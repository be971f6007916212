//! Detects how GPUs and network cards are connected: NVLink through NVML, and the rest through
//! sysfs. Unreadable devices are omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use muster_model::{GpuLinks, Nic, PciPlace, Topology, Transport};
use nvml_wrapper::Device;
use nvml_wrapper::enum_wrappers::device::{P2pCapabilitiesIndex, P2pStatus};

use super::gpu::{self, Gpu};

/// Returns the topology of these GPUs and of all network cards.
pub fn topology(gpus: &[Gpu], sysfs: &Path) -> Topology {
    let interfaces = entries(&sysfs.join("class/net"));
    let mut nics: Vec<Nic> = interfaces.iter().filter_map(|folder| interface(folder)).collect();
    for device in entries(&sysfs.join("class/infiniband")) {
        nics.extend(entries(&device.join("ports")).iter().filter_map(|port| rdma(&device, port)));
    }
    Topology { gpus: gpu_links(gpus, sysfs), nics }
}

fn gpu_links(gpus: &[Gpu], sysfs: &Path) -> Vec<GpuLinks> {
    let Some(library) = gpus.first().and_then(|_| gpu::load_nvml()) else { return Vec::new() };
    let card = |gpu: &Gpu| Some((gpu.card, library.device_by_index(gpu.card).ok()?));
    let cards: BTreeMap<u32, Device<'_>> = gpus.iter().filter_map(card).collect();
    let card_links = |index: &u32| {
        let is_linked = |other: &u32| {
            let status = || cards[index].p2p_status(&cards[other], P2pCapabilitiesIndex::NvLink);
            other != index && matches!(status(), Ok(P2pStatus::Ok))
        };
        let pci = cards[index].pci_info().ok().map(|pci| {
            let address = format!("{:04x}:{:02x}:{:02x}.0", pci.domain, pci.bus, pci.device);
            let found = pci_place(&sysfs.join("bus/pci/devices").join(&address));
            PciPlace { address, ..found.unwrap_or_default() }
        });
        let nvlink = cards.keys().copied().filter(is_linked).collect();
        GpuLinks { index: *index, pci: pci.unwrap_or_default(), nvlink }
    };
    cards.keys().map(card_links).collect()
}

fn interface(folder: &Path) -> Option<Nic> {
    if read_text(folder, "operstate")? != "up" {
        return None;
    }
    Some(Nic {
        name: file_name(folder),
        transport: Transport::Socket,
        mbps: read_number(folder, "speed"),
        pci: pci_place(&folder.join("device"))?,
    })
}

fn rdma(device: &Path, port: &Path) -> Option<Nic> {
    // After a boot, a port with a link waits in INIT and ARMED until the subnet manager sets it up.
    if !matches!(&*read_text(port, "state")?, "2: INIT" | "3: ARMED" | "4: ACTIVE") {
        return None;
    }
    Some(Nic {
        name: format!("{}:{}", file_name(device), file_name(port)),
        transport: match &*read_text(port, "link_layer")? {
            "InfiniBand" => Transport::InfiniBand,
            "Ethernet" => Transport::RoCE,
            _ if is_efa(device) => Transport::Efa,
            _ => return None,
        },
        // Such as `400 Gb/sec (4X NDR)`.
        mbps: read_number(port, "rate").and_then(|gigabits| gigabits.checked_mul(1000)),
        pci: pci_place(&device.join("device"))?,
    })
}

/// Whether an adapter in `class/infiniband` is an EFA, whose link layer is "Unknown".
pub(super) fn is_efa(adapter: &Path) -> bool {
    fs::read_link(adapter.join("device/driver")).is_ok_and(|driver| file_name(&driver) == "efa")
}

/// Locates a device on the PCI bus, or returns `None` if it is not a PCI device. The canonical
/// sysfs path of a device contains all bridges above it.
fn pci_place(link: &Path) -> Option<PciPlace> {
    let path = link.canonicalize().ok()?;
    let mut chain = path
        .ancestors()
        .filter(|ancestor| file_name(ancestor).matches([':', '.']).eq([":", ":", "."]));
    let device = chain.next()?;
    Some(PciPlace {
        address: file_name(device),
        root_port: chain.last().map(file_name),
        numa: read_number(device, "numa_node"),
    })
}

pub(super) fn entries(folder: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

pub(super) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub(super) fn read_text(folder: &Path, file: &str) -> Option<String> {
    Some(fs::read_to_string(folder.join(file)).ok()?.trim().to_owned())
}

/// Parses the first word of a file. The kernel writes -1 for unknown values, which yields `None`.
fn read_number(folder: &Path, file: &str) -> Option<u32> {
    read_text(folder, file)?.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_port_without_a_link_layer_is_listed_only_if_it_is_an_efa() {
        let sysfs = tempfile::tempdir().unwrap();
        for (name, bus, driver) in [("rdmap16s0", 10, "efa"), ("usnic_0", 11, "enic")] {
            let device = sysfs.path().join(format!("devices/pci0000:00/0000:{bus}:00.0"));
            let adapter = sysfs.path().join("class/infiniband").join(name);
            fs::create_dir_all(&device).unwrap();
            fs::create_dir_all(adapter.join("ports/1")).unwrap();
            symlink(format!("../drivers/{driver}"), device.join("driver")).unwrap();
            symlink(device, adapter.join("device")).unwrap();
            for (file, text) in [("state", "4: ACTIVE"), ("link_layer", "Unknown"), ("rate", "100")]
            {
                fs::write(adapter.join("ports/1").join(file), text).unwrap();
            }
        }

        let nics = topology(&[], sysfs.path()).nics;
        let found: Vec<_> = nics.iter().map(|nic| (&*nic.name, nic.transport, nic.mbps)).collect();
        assert_eq!(found, [("rdmap16s0:1", Transport::Efa, Some(100_000))]);
    }
}
