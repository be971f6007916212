//! NVIDIA GPUs, through a management library that is looked for at run time: a machine without the
//! driver has no GPUs, and nothing of CUDA is needed to build or to start.

use std::collections::{BTreeMap, BTreeSet};

use muster_engine::slice_number;
use muster_shim::record::Card;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::structs::device::CudaComputeCapability;
use nvml_wrapper::{Device, Nvml};
use tracing::{debug, info, warn};

/// One GPU, or one slice of a card that is divided (MIG).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gpu {
    /// Its number on this machine. A card has its index, in the order of bus ids; a slice see `slice_number`.
    pub index: u32,
    /// The index of its card.
    pub card: u32,
    /// Its model, such as `NVIDIA H200`.
    pub model: String,
    /// Its uuid.
    pub uuid: String,
    /// Its memory in bytes; 0 where the driver does not say it, as for one that shares the machine's.
    pub memory: u64,
    /// Whether it is older than Turing. CUDA 13 has nothing for those any more.
    pub is_before_turing: bool,
}

impl Gpu {
    /// Whether it is a slice of a card. CUDA knows slices by their uuids only.
    #[must_use]
    pub fn is_slice(&self) -> bool {
        self.index != self.card
    }
}

/// The library that a driver package installs; the bare name without a version is only there with
/// developer packages, so it comes second.
const LIBRARIES: [&str; 2] = ["libnvidia-ml.so.1", "libnvidia-ml.so"];

/// Whoever starts the agent may give it a part of the machine's GPUs, as Slurm does.
const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// The GPUs that a list of indices and uuids names. As for CUDA, the first unknown one ends the list.
fn only_visible(gpus: Vec<Gpu>, visible: &str) -> Vec<Gpu> {
    let find = |name: &str| {
        let is_it = |gpu: &&Gpu| match name.parse::<u32>() {
            Ok(index) => gpu.card == index,
            Err(_) => {
                ["GPU-", "MIG-"].iter().any(|kind| name.starts_with(kind))
                    && gpu.uuid.starts_with(name)
            }
        };
        gpus.iter().find(is_it).cloned()
    };
    visible.split(',').map(str::trim).map_while(find).collect()
}

/// What the NVIDIA driver says.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// All GPUs, in the order of their indices.
    pub(super) gpus: Vec<Gpu>,
    /// The driver's version, such as `550.54.15`.
    pub(super) driver: Option<String>,
}

/// Asks the driver, if there is one.
pub(super) fn find() -> Found {
    let Some(library) = open() else {
        return Found::default();
    };
    let driver = library.sys_driver_version();
    if let Err(error) = &driver {
        warn!(%error, "the NVIDIA driver does not say its version");
    }
    let mut gpus = all(&library);
    if let Ok(visible) = std::env::var(VISIBLE) {
        gpus = only_visible(gpus, &visible);
        info!(gpus = gpus.len(), "only the GPUs in {VISIBLE}={visible} are offered");
    }
    Found { gpus, driver: driver.ok() }
}

/// The card of each GPU; none unless the driver names the device files of all.
pub(crate) fn cards(gpus: &[Gpu]) -> BTreeMap<u32, Card> {
    let Some(library) = open() else { return BTreeMap::new() };
    let card = |gpu: &Gpu| {
        let minor = library.device_by_index(gpu.card)?.minor_number()?;
        Ok((gpu.index, Card { index: gpu.card, minor }))
    };
    gpus.iter().map(card).collect::<Result<_, NvmlError>>().unwrap_or_else(|error| {
        warn!(%error, "the driver does not name the device files of GPUs; they are not isolated");
        BTreeMap::new()
    })
}

fn all(library: &Nvml) -> Vec<Gpu> {
    let count = match library.device_count() {
        Ok(count) => count,
        Err(error) => {
            warn!(%error, "the NVIDIA driver does not say how many GPUs there are; none is offered");
            return Vec::new();
        }
    };
    let mut gpus = Vec::new();
    for index in 0..count {
        match read(library, index) {
            Ok(found) => gpus.extend(found),
            // Such as one that has fallen off its bus: the others can still be used.
            Err(error) => warn!(index, %error, "a GPU cannot be read and is not offered"),
        }
    }
    gpus
}

pub(super) fn open() -> Option<Nvml> {
    for library in LIBRARIES {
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

/// A card, or its slices.
fn read(library: &Nvml, card: u32) -> Result<Vec<Gpu>, NvmlError> {
    let device = library.device_by_index(card)?;
    let before_turing = |one: CudaComputeCapability| (one.major, one.minor) < (7, 5);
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
    // Most cards cannot be divided and say so with an error.
    if !device.mig_mode().is_ok_and(|mode| mode.current == 1) {
        return Ok(vec![describe(&device, card)?]);
    }
    let mut slices = Vec::new();
    for slice in 0..device.mig_device_count()? {
        match device.mig_device_by_index(slice) {
            Ok(found) => slices.push(describe(&found, slice_number(card, slice))?),
            // There may be gaps.
            Err(NvmlError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    if slices.is_empty() {
        warn!(card, "a GPU is in MIG mode and has no slices; it is not offered");
    }
    Ok(slices)
}

/// What a GPU does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Activity {
    /// As in [`Gpu`].
    pub(crate) index: u32,
    /// How busy it was in the last moment; slices do not tell.
    pub(crate) percent: Option<u32>,
    /// The memory in use, in bytes.
    pub(crate) memory: u64,
    /// All its memory.
    pub(crate) memory_total: u64,
}

/// Looks whether GPUs still work, and what they do.
pub(crate) struct Checkup {
    library: Nvml,
    gpus: Vec<Gpu>,
}

impl Checkup {
    /// Of these GPUs; `None` where there are none.
    pub(crate) fn of(gpus: &[Gpu]) -> Option<Self> {
        let gpus = gpus.to_vec();
        (!gpus.is_empty()).then(open).flatten().map(|library| Self { library, gpus })
    }

    /// What each of them does at this moment.
    pub(crate) fn activity(&self) -> Vec<Activity> {
        let read = |gpu: &Gpu| {
            let device = self.library.device_by_uuid(&*gpu.uuid).ok()?;
            Some(Activity {
                index: gpu.index,
                percent: device.utilization_rates().ok().map(|rates| rates.gpu),
                memory: device.memory_info().map_or(0, |memory| memory.used),
                memory_total: gpu.memory,
            })
        };
        self.gpus.iter().filter_map(read).collect()
    }

    /// The numbers of those that have fallen off their bus or have been taken away.
    pub(crate) fn lost(&self) -> BTreeSet<u32> {
        let is_lost = |gpu: &&Gpu| {
            let asked = self.library.device_by_uuid(&*gpu.uuid).and_then(|one| one.memory_info());
            matches!(asked, Err(NvmlError::GpuLost | NvmlError::NotFound))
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
