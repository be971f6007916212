//! NVIDIA GPUs, detected through NVML. The library is loaded at run time, so CUDA is not needed to
//! build or start the agent. A machine without the driver has no GPUs.

use std::collections::BTreeMap;

use muster_host::gpus::{Card, slice_number};
use muster_model::CudaVersion;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::structs::device::CudaComputeCapability;
use nvml_wrapper::{Device, Nvml};
use tracing::{info, warn};

use super::gpu_health::{Fault, check_card, check_fabric, clique_of};

/// One GPU, or one slice of a partitioned card (MIG).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gpu {
    /// The GPU's number on this machine: the card's index in bus order, or the result of
    /// `slice_number` for a slice.
    pub index: u32,
    /// The index of the physical card.
    pub card: u32,
    /// The model, such as `NVIDIA H200`.
    pub model: String,
    pub uuid: String,
    /// The memory in bytes, or 0 if the driver does not report it, as with unified memory.
    pub memory: u64,
    /// Whether the GPU predates Turing. CUDA 13 no longer supports such GPUs.
    pub is_before_turing: bool,
}

impl Gpu {
    /// Whether this is a MIG slice. CUDA identifies slices only by UUID.
    pub fn is_slice(&self) -> bool {
        self.index != self.card
    }
}

/// The file names of NVML. The unversioned name comes second because only development packages
/// install it.
const NVML_LIBRARIES: [&str; 2] = ["libnvidia-ml.so.1", "libnvidia-ml.so"];

/// The variable that restricts the agent to some of the machine's GPUs. Slurm sets it, for example.
const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";

/// Selects the GPUs named by a list of indices and UUIDs. As in CUDA, the first unknown entry ends
/// the list. The indices of `unusable` cards are known, and are skipped.
fn only_visible(gpus: Vec<Gpu>, unusable: &[u32], visible: &str) -> Vec<Gpu> {
    let find = |name: &str| {
        let is_match = |gpu: &&Gpu| match name.parse::<u32>() {
            Ok(index) => gpu.card == index,
            Err(_) => {
                ["GPU-", "MIG-"].iter().any(|kind| name.starts_with(kind))
                    && gpu.uuid.starts_with(name)
            }
        };
        gpus.iter().find(is_match).cloned()
    };
    let is_usable = |name: &&str| !name.parse().is_ok_and(|card: u32| unusable.contains(&card));
    visible.split(',').map(str::trim).filter(is_usable).map_while(find).collect()
}

/// The GPUs and the version that the NVIDIA driver reports.
#[derive(Debug, Default)]
pub(super) struct DetectedGpus {
    /// All GPUs, in the order of their indices.
    pub(super) gpus: Vec<Gpu>,
    /// The driver's version, such as `550.54.15`.
    pub(super) driver: Option<String>,
    pub(super) cuda: Option<CudaVersion>,
    /// Whether a card is unusable or in MIG mode, so that CUDA may not count it.
    pub(super) needs_uuids: bool,
}

/// Queries the driver, if one is installed.
pub(super) fn detect() -> DetectedGpus {
    let found = init_nvml().and_then(|library| Ok((read_cards(&library)?, library)));
    let (cards, library) = match found {
        Ok(found) => found,
        Err(NvmlError::LibloadingError(_)) => return DetectedGpus::default(),
        Err(error) => {
            warn!(%error, "the NVIDIA driver is installed but does not work; no GPU is offered \
                until it does");
            return DetectedGpus::default();
        }
    };

    let driver = library.sys_driver_version();
    if let Err(error) = &driver {
        warn!(%error, "the NVIDIA driver does not report its version");
    }

    let mut unusable = Vec::new();
    for (card, found) in (0..).zip(&cards) {
        match found {
            Ok(gpus) if !gpus.is_empty() => continue,
            Ok(_) => warn!(card, "a GPU is in MIG mode and has no slices; it is not offered"),
            Err(fault) => warn!(card, %fault, "a GPU is not offered"),
        }
        unusable.push(card);
    }

    let mut gpus = usable(cards);
    let needs_uuids = !unusable.is_empty() || gpus.iter().any(Gpu::is_slice);
    if let Ok(visible) = std::env::var(VISIBLE_DEVICES) {
        gpus = only_visible(gpus, &unusable, &visible);
        info!(gpus = gpus.len(), "only the GPUs in {VISIBLE_DEVICES}={visible} are offered");
    }

    let driver = driver.ok();
    let cuda = reported_cuda(&library).or_else(|| cuda_of_driver(driver.as_deref()?));
    DetectedGpus { gpus, driver, cuda, needs_uuids }
}

/// Asks CUDA's own library, so a compatibility package in the agent's `LD_LIBRARY_PATH` counts.
fn reported_cuda(library: &Nvml) -> Option<CudaVersion> {
    let number = u32::try_from(library.sys_cuda_driver_version().ok()?).ok()?;
    (number > 0).then_some(CudaVersion { major: number / 1000, minor: number % 1000 / 10 })
}

/// Serves an agent that cannot load CUDA's library, which its jobs may still find. The versions are
/// from table 2 of the CUDA Toolkit's release notes.
fn cuda_of_driver(driver: &str) -> Option<CudaVersion> {
    let major = match driver.trim().split('.').next()?.parse::<u32>().ok()? {
        580.. => 13,
        525.. => 12,
        450.. => 11,
        _ => 10,
    };
    Some(CudaVersion { major, minor: 0 })
}

/// Returns the GPUs of the healthy cards. While a card waits for the fabric there are none, so that
/// the cards of a board are offered together.
fn usable(cards: Vec<CardGpus>) -> Vec<Gpu> {
    if cards.iter().any(|card| matches!(card, Err(Fault::FabricPending))) {
        return Vec::new();
    }
    cards.into_iter().flatten().flatten().collect()
}

/// Returns the card of each GPU, or an empty map unless the driver reports a device file for all of
/// them.
pub(super) fn cards(gpus: &[Gpu]) -> BTreeMap<u32, Card> {
    let Some(library) = gpus.first().and_then(|_| load_nvml()) else { return BTreeMap::new() };
    let card = |gpu: &Gpu| {
        let minor = library.device_by_index(gpu.card)?.minor_number()?;
        Ok((gpu.index, Card { index: gpu.card, minor }))
    };
    gpus.iter().map(card).collect::<Result<_, NvmlError>>().unwrap_or_else(|error| {
        warn!(%error, "the driver does not name the device files of GPUs; they are not isolated, \
            and confined jobs cannot open any");
        BTreeMap::new()
    })
}

/// Returns the NVLink clique that all of these GPUs are in. Nodes with the same one share NVLink.
pub(super) fn clique(gpus: &[Gpu]) -> Option<String> {
    let library = gpus.first().and_then(|_| load_nvml())?;
    let mut cliques = gpus.iter().map(|gpu| clique_of(&library.device_by_index(gpu.card).ok()?));
    let first = cliques.next()??;
    cliques.all(|other| other.as_ref() == Some(&first)).then_some(first)
}

/// Whether a card shares NVLink with other nodes.
pub(super) fn is_in_clique() -> bool {
    let Some(library) = load_nvml() else { return false };
    let clique = |card: u32| clique_of(&library.device_by_index(card).ok()?);
    (0..library.device_count().unwrap_or(0)).any(|card| clique(card).is_some())
}

/// Returns the indices of the cards of whose memory more than a tenth is in use.
pub fn busy_cards() -> Vec<u32> {
    let Some(library) = load_nvml() else { return Vec::new() };
    let is_busy = |card: &u32| {
        let memory = library.device_by_index(*card).and_then(|device| device.memory_info());
        memory.is_ok_and(|memory| memory.used > memory.total / 10)
    };
    (0..library.device_count().unwrap_or(0)).filter(is_busy).collect()
}

/// The GPUs of one card, or why it cannot be used.
pub(super) type CardGpus = Result<Vec<Gpu>, Fault>;

pub(super) fn read_cards(library: &Nvml) -> Result<Vec<CardGpus>, NvmlError> {
    Ok((0..library.device_count()?).map(|card| read_card(library, card)).collect())
}

pub(super) fn init_nvml() -> Result<Nvml, NvmlError> {
    let init = |name: &str| Nvml::builder().lib_path(name.as_ref()).init();
    match init(NVML_LIBRARIES[0]) {
        Err(NvmlError::LibloadingError(_)) => init(NVML_LIBRARIES[1]),
        result => result,
    }
}

pub(super) fn load_nvml() -> Option<Nvml> {
    init_nvml().ok()
}

/// Describes a card, or its slices if it is in MIG mode.
pub(super) fn read_card(library: &Nvml, card: u32) -> CardGpus {
    let device = library.device_by_index(card)?;
    check_card(&device)?;
    check_fabric(&device)?;
    let before_turing =
        |capability: CudaComputeCapability| (capability.major, capability.minor) < (7, 5);
    let is_before_turing = device.cuda_compute_capability().is_ok_and(before_turing);
    let describe = |device: &Device<'_>, index: u32| {
        Ok::<_, Fault>(Gpu {
            index,
            card,
            model: device.name()?,
            uuid: device.uuid()?,
            memory: device.memory_info().map_or(0, |memory| memory.total),
            is_before_turing,
        })
    };
    if !is_in_mig_mode(&device) {
        return Ok(vec![describe(&device, card)?]);
    }
    slices(&device, card)?.iter().map(|(index, slice)| describe(slice, *index)).collect()
}

fn is_in_mig_mode(device: &Device<'_>) -> bool {
    // Cards without MIG support return an error here.
    device.mig_mode().is_ok_and(|mode| mode.current == 1)
}

/// Returns the handles of a card's MIG slices by their [`Gpu::index`].
pub(super) fn slices<'nvml>(
    device: &Device<'nvml>,
    card: u32,
) -> Result<BTreeMap<u32, Device<'nvml>>, NvmlError> {
    let count = if is_in_mig_mode(device) { device.mig_device_count()? } else { 0 };
    let handle = |slice: u32| match device.mig_device_by_index(slice) {
        // Slice indices may have gaps.
        Err(NvmlError::NotFound) => None,
        found => Some(found.map(|handle| (slice_number(card, slice), handle))),
    };
    (0..count).filter_map(handle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_a_driver_implies_one_of_cuda() {
        let drivers = ["580.65.06\n", "575.57.08", "535.183.01-grid", "470.82", "N/A"];
        let majors = drivers.map(|driver| cuda_of_driver(driver).map(|cuda| cuda.major));
        assert_eq!(majors, [Some(13), Some(12), Some(12), Some(11), None]);
    }

    #[test]
    fn the_agent_offers_what_it_was_given() {
        let mut gpus: Vec<Gpu> = (0..4)
            .map(|index| Gpu {
                index,
                card: index,
                model: "X".into(),
                uuid: format!("GPU-{index}abc"),
                memory: 0,
                is_before_turing: false,
            })
            .collect();
        let offered = |visible: &str| -> Vec<u32> {
            only_visible(gpus.clone(), &[8], visible).iter().map(|gpu| gpu.index).collect()
        };
        assert_eq!(offered("2,3"), [2, 3]);
        assert_eq!(offered("GPU-1, 0"), [1, 0]);
        assert_eq!(offered("1,9,2"), [1]);
        assert_eq!(offered("1,8,2"), [1, 2]);
        assert!(offered("").is_empty() && offered("-1").is_empty());
        for slice in 0..2 {
            let index = slice_number(4, slice);
            let uuid = format!("MIG-{slice}abc");
            gpus.push(Gpu { index, card: 4, uuid, ..gpus[0].clone() });
        }
        let offered = only_visible(gpus, &[], "MIG-1abc,4");
        let offered: Vec<u32> = offered.iter().map(|gpu| gpu.index).collect();
        assert_eq!(offered, [501, 500], "CUDA takes a divided card for its first slice");
    }
}
