//! Finds how GPUs and network cards are connected: NVLink by NVML, the rest in sysfs. What cannot be read is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use muster_model::{GpuLinks, Nic, PciPlace, Topology, Transport};
use nvml_wrapper::Device;
use nvml_wrapper::enum_wrappers::device::{P2pCapabilitiesIndex, P2pStatus};

use super::gpu::{self, Gpu};

/// Of these GPUs and of all network cards.
pub(crate) fn topology(gpus: &[Gpu], sysfs: &Path) -> Topology {
    let interfaces = entries(&sysfs.join("class/net"));
    let mut nics: Vec<Nic> = interfaces.iter().filter_map(|one| interface(one)).collect();
    for device in entries(&sysfs.join("class/infiniband")) {
        nics.extend(entries(&device.join("ports")).iter().filter_map(|port| rdma(&device, port)));
    }
    Topology { gpus: links(gpus, sysfs), nics }
}

fn links(gpus: &[Gpu], sysfs: &Path) -> Vec<GpuLinks> {
    let Some(library) = gpus.first().and_then(|_| gpu::open()) else { return Vec::new() };
    let card = |gpu: &Gpu| Some((gpu.card, library.device_by_index(gpu.card).ok()?));
    let cards: BTreeMap<u32, Device<'_>> = gpus.iter().filter_map(card).collect();
    let of_card = |index: &u32| {
        let is_linked = |other: &u32| {
            let status = || cards[index].p2p_status(&cards[other], P2pCapabilitiesIndex::NvLink);
            other != index && matches!(status(), Ok(P2pStatus::Ok))
        };
        let pci = cards[index].pci_info().ok().map(|pci| {
            let address = format!("{:04x}:{:02x}:{:02x}.0", pci.domain, pci.bus, pci.device);
            let found = place(&sysfs.join("bus/pci/devices").join(&address));
            PciPlace { address, ..found.unwrap_or_default() }
        });
        let nvlink = cards.keys().copied().filter(is_linked).collect();
        GpuLinks { index: *index, pci: pci.unwrap_or_default(), nvlink }
    };
    cards.keys().map(of_card).collect()
}

fn interface(folder: &Path) -> Option<Nic> {
    text(folder, "operstate").filter(|state| state == "up")?;
    Some(Nic {
        name: name(folder),
        transport: Transport::Socket,
        mbps: number(folder, "speed"),
        pci: place(&folder.join("device"))?,
    })
}

fn rdma(device: &Path, port: &Path) -> Option<Nic> {
    text(port, "state").filter(|state| state == "4: ACTIVE")?;
    Some(Nic {
        name: format!("{}:{}", name(device), name(port)),
        transport: match &*text(port, "link_layer")? {
            "InfiniBand" => Transport::InfiniBand,
            "Ethernet" => Transport::RoCE,
            _ => return None,
        },
        // Such as `400 Gb/sec (4X NDR)`.
        mbps: number(port, "rate").and_then(|gigabits| gigabits.checked_mul(1000)),
        pci: place(&device.join("device"))?,
    })
}

/// The real path of a device leads through all bridges above it. `None`: it is not on a PCI bus.
fn place(link: &Path) -> Option<PciPlace> {
    let path = link.canonicalize().ok()?;
    let mut chain =
        path.ancestors().filter(|one| name(one).matches([':', '.']).eq([":", ":", "."]));
    let own = chain.next()?;
    Some(PciPlace {
        address: name(own),
        root_port: chain.last().map(name),
        numa: number(own, "numa_node"),
    })
}

fn entries(folder: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn text(folder: &Path, file: &str) -> Option<String> {
    Some(fs::read_to_string(folder.join(file)).ok()?.trim().to_owned())
}

/// The first word of a file. The kernel writes -1 for what it does not know.
fn number(folder: &Path, file: &str) -> Option<u32> {
    text(folder, file)?.split(' ').next()?.parse().ok()
}
