//! NVIDIA GPUs, detected through NVML. The library is loaded at run time, so CUDA is not needed to
//! build or start the agent. A machine without the driver has no GPUs.

use std::collections::{BTreeMap, BTreeSet};

use muster_engine::slice_number;
use muster_shim::record::Card;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::structs::device::CudaComputeCapability;
use nvml_wrapper::{Device, Nvml};
use tracing::{debug, info, warn};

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
    #[must_use]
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
/// the list.
fn only_visible(gpus: Vec<Gpu>, visible: &str) -> Vec<Gpu> {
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
    visible.split(',').map(str::trim).map_while(find).collect()
}

/// The GPUs and the version that the NVIDIA driver reports.
#[derive(Debug, Default)]
pub(super) struct DetectedGpus {
    /// All GPUs, in the order of their indices.
    pub(super) gpus: Vec<Gpu>,
    /// The driver's version, such as `550.54.15`.
    pub(super) driver: Option<String>,
}

/// Queries the driver, if one is installed.
pub(super) fn detect() -> DetectedGpus {
    let Some(library) = load_nvml() else {
        return DetectedGpus::default();
    };
    let driver = library.sys_driver_version();
    if let Err(error) = &driver {
        warn!(%error, "the NVIDIA driver does not report its version");
    }
    let mut gpus = read_all(&library);
    if let Ok(visible) = std::env::var(VISIBLE_DEVICES) {
        gpus = only_visible(gpus, &visible);
        info!(gpus = gpus.len(), "only the GPUs in {VISIBLE_DEVICES}={visible} are offered");
    }
    DetectedGpus { gpus, driver: driver.ok() }
}

/// Returns the card of each GPU, or an empty map unless the driver reports a device file for all of
/// them.
pub(crate) fn cards(gpus: &[Gpu]) -> BTreeMap<u32, Card> {
    let Some(library) = load_nvml() else { return BTreeMap::new() };
    let card = |gpu: &Gpu| {
        let minor = library.device_by_index(gpu.card)?.minor_number()?;
        Ok((gpu.index, Card { index: gpu.card, minor }))
    };
    gpus.iter().map(card).collect::<Result<_, NvmlError>>().unwrap_or_else(|error| {
        warn!(%error, "the driver does not name the device files of GPUs; they are not isolated");
        BTreeMap::new()
    })
}

fn read_all(library: &Nvml) -> Vec<Gpu> {
    let count = match library.device_count() {
        Ok(count) => count,
        Err(error) => {
            warn!(%error, "the NVIDIA driver does not report the number of GPUs; none is offered");
            return Vec::new();
        }
    };
    let mut gpus = Vec::new();
    for index in 0..count {
        match read_card(library, index) {
            Ok(found) => gpus.extend(found),
            // For example, the GPU has fallen off the bus. The other GPUs remain usable.
            Err(error) => warn!(index, %error, "a GPU cannot be read and is not offered"),
        }
    }
    gpus
}

pub(super) fn load_nvml() -> Option<Nvml> {
    for library in NVML_LIBRARIES {
        match Nvml::builder().lib_path(library.as_ref()).init() {
            Ok(nvml) => return Some(nvml),
            Err(NvmlError::LibloadingError(error)) => {
                debug!(library, %error, "no NVIDIA management library");
            }
            Err(error) => {
                warn!(%error, "the NVIDIA driver is installed but does not work; no GPU is offered");
                return None;
            }
        }
    }
    None
}

/// Describes a card, or its slices if it is in MIG mode.
fn read_card(library: &Nvml, card: u32) -> Result<Vec<Gpu>, NvmlError> {
    let device = library.device_by_index(card)?;
    let before_turing =
        |capability: CudaComputeCapability| (capability.major, capability.minor) < (7, 5);
    let is_before_turing = device.cuda_compute_capability().is_ok_and(before_turing);
    let describe = |device: &Device<'_>, index: u32| {
        Ok::<_, NvmlError>(Gpu {
            index,
            card,
            model: device.name()?,
            uuid: device.uuid()?,
            memory: device.memory_info().map_or(0, |memory| memory.total),
            is_before_turing,
        })
    };
    // Cards without MIG support return an error here.
    if !device.mig_mode().is_ok_and(|mode| mode.current == 1) {
        return Ok(vec![describe(&device, card)?]);
    }
    let mut slices = Vec::new();
    for slice in 0..device.mig_device_count()? {
        match device.mig_device_by_index(slice) {
            Ok(found) => slices.push(describe(&found, slice_number(card, slice))?),
            // Slice indices may have gaps.
            Err(NvmlError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    if slices.is_empty() {
        warn!(card, "a GPU is in MIG mode and has no slices; it is not offered");
    }
    Ok(slices)
}

/// The current utilization of a GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GpuActivity {
    /// See [`Gpu::index`].
    pub(crate) index: u32,
    /// The recent utilization. Slices do not report it.
    pub(crate) percent: Option<u32>,
    /// The memory in use, in bytes.
    pub(crate) memory: u64,
    /// The total memory, in bytes.
    pub(crate) memory_total: u64,
}

/// Monitors the health and utilization of GPUs.
pub(crate) struct GpuMonitor {
    library: Nvml,
    gpus: Vec<Gpu>,
}

impl GpuMonitor {
    /// Returns `None` if there are no GPUs or NVML cannot be loaded.
    pub(crate) fn new(gpus: &[Gpu]) -> Option<Self> {
        let gpus = gpus.to_vec();
        (!gpus.is_empty()).then(load_nvml).flatten().map(|library| Self { library, gpus })
    }

    /// Returns the current utilization of each GPU.
    pub(crate) fn activity(&self) -> Vec<GpuActivity> {
        let read = |gpu: &Gpu| {
            let device = self.library.device_by_uuid(&*gpu.uuid).ok()?;
            Some(GpuActivity {
                index: gpu.index,
                percent: device.utilization_rates().ok().map(|rates| rates.gpu),
                memory: device.memory_info().map_or(0, |memory| memory.used),
                memory_total: gpu.memory,
            })
        };
        self.gpus.iter().filter_map(read).collect()
    }

    /// Returns the indices of the GPUs that have fallen off the bus or were removed.
    pub(crate) fn lost(&self) -> BTreeSet<u32> {
        let is_lost = |gpu: &&Gpu| {
            let result =
                self.library.device_by_uuid(&*gpu.uuid).and_then(|device| device.memory_info());
            matches!(result, Err(NvmlError::GpuLost | NvmlError::NotFound))
        };
        self.gpus.iter().filter(is_lost).map(|gpu| gpu.index).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            only_visible(gpus.clone(), visible).iter().map(|gpu| gpu.index).collect()
        };
        assert_eq!(offered("2,3"), [2, 3]);
        assert_eq!(offered("GPU-1, 0"), [1, 0]);
        assert_eq!(offered("1,9,2"), [1]);
        assert!(offered("").is_empty() && offered("-1").is_empty());
        for slice in 0..2 {
            let (index, uuid) = (slice_number(4, slice), format!("MIG-{slice}abc"));
            gpus.push(Gpu { index, card: 4, uuid, ..gpus[0].clone() });
        }
        let offered = only_visible(gpus, "MIG-1abc,4");
        let offered: Vec<u32> = offered.iter().map(|gpu| gpu.index).collect();
        assert_eq!(offered, [501, 500], "CUDA takes a divided card for its first slice");
    }
}
