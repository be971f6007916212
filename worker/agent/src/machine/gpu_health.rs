//! The health and utilization of GPUs.

use std::collections::{BTreeMap, BTreeSet};

use nvml_wrapper::Device;
use nvml_wrapper::enums::device::SampleValue;
use nvml_wrapper::error::{NvmlError, nvml_try};
use nvml_wrapper::structs::device::FieldId;
use nvml_wrapper::sys_exports::field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION;
use thiserror::Error;

use super::gpu::{self, Gpu};

/// `NVML_GPU_RECOVERY_ACTION_NODE_REBOOT`. All other actions but 0 lead to a reset of the card.
const ACTION_REBOOT: u32 = 2;
/// `NVML_GPU_FABRIC_STATE_IN_PROGRESS`.
const FABRIC_IN_PROGRESS: u8 = 2;
/// `NVML_GPU_FABRIC_STATE_COMPLETED`.
const FABRIC_COMPLETED: u8 = 3;

/// Why a GPU cannot be used.
#[derive(Debug, Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Driver(#[from] NvmlError),
    #[error("the driver cannot find it")]
    Missing,
    #[error("the driver asks for a reset of the card")]
    NeedsReset,
    #[error("the driver asks for a reboot of the node")]
    NeedsReboot,
    #[error("it is waiting for the NVLink fabric; start nvidia-fabricmanager")]
    FabricPending,
    #[error("it could not join the NVLink fabric: {0}")]
    FabricFailed(NvmlError),
}

/// Checks that a card answers, and that the driver asks for no recovery action.
pub(super) fn check_card(card: &Device<'_>) -> Result<(), Fault> {
    // Other errors are harmless: unified memory and cards in MIG mode may not report their memory.
    if let Err(error @ (NvmlError::GpuLost | NvmlError::ResetRequired | NvmlError::Unknown)) =
        card.memory_info()
    {
        return Err(error.into());
    }
    // Older drivers do not have the field.
    let fields = card.field_values_for(&[FieldId(NVML_FI_DEV_GET_GPU_RECOVERY_ACTION)]);
    match fields.into_iter().flatten().flatten().find_map(|field| field.value.ok()) {
        Some(SampleValue::U32(ACTION_REBOOT)) => Err(Fault::NeedsReboot),
        Some(SampleValue::U32(1..)) => Err(Fault::NeedsReset),
        _ => Ok(()),
    }
}

/// Checks that a card behind an NVSwitch has joined the fabric. CUDA does not start before that.
#[allow(unsafe_code, reason = "nvml-wrapper has no safe form of this call")]
pub(super) fn check_fabric(card: &Device<'_>) -> Result<(), Fault> {
    let Ok(get_fabric_info) = &card.nvml().lib().nvmlDeviceGetGpuFabricInfo else { return Ok(()) };
    // SAFETY: `nvmlGpuFabricInfo_t` holds only integers, so all zeros are a valid value.
    let mut info = unsafe { std::mem::zeroed() };
    // SAFETY: `card` keeps its handle valid and the library loaded, and `info` outlives the call.
    if nvml_try(unsafe { get_fabric_info(card.handle(), &raw mut info) }).is_err() {
        return Ok(());
    }
    match (info.state, nvml_try(info.status)) {
        (FABRIC_IN_PROGRESS, _) => Err(Fault::FabricPending),
        (_, Ok(()) | Err(NvmlError::NotSupported)) => Ok(()),
        (FABRIC_COMPLETED, Err(error)) => Err(Fault::FabricFailed(error)),
        _ => Ok(()),
    }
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
///
/// It keeps their handles, because a later search by UUID fails if any card is lost.
pub(crate) struct GpuMonitor {
    pub(super) gpus: Vec<Gpu>,
    /// The handles of cards, by [`Gpu::card`].
    pub(super) cards: BTreeMap<u32, Device<'static>>,
    /// The handles of MIG slices, by [`Gpu::index`].
    slices: BTreeMap<u32, Device<'static>>,
}

impl GpuMonitor {
    /// Returns `None` if there are no GPUs or NVML cannot be loaded. Create only one monitor,
    /// because it keeps NVML loaded until the process exits.
    pub(crate) fn new(gpus: &[Gpu]) -> Option<Self> {
        let library = gpus.first().and_then(|_| gpu::load_nvml())?;
        let library = &*Box::leak(Box::new(library));
        let card = |gpu: &Gpu| Some((gpu.card, library.device_by_index(gpu.card).ok()?));
        let cards: BTreeMap<_, _> = gpus.iter().filter_map(card).collect();
        let mut slices = BTreeMap::new();
        for (index, card) in &cards {
            slices.extend(gpu::slices(card, *index).unwrap_or_default());
        }
        Some(Self { gpus: gpus.to_vec(), cards, slices })
    }

    /// Returns the current utilization of each GPU that answers.
    pub(crate) fn activity(&self) -> Vec<GpuActivity> {
        let read = |gpu: &Gpu| {
            let device = self.slices.get(&gpu.index).or_else(|| self.cards.get(&gpu.index))?;
            let memory = match device.memory_info() {
                Err(NvmlError::GpuLost) => return None,
                memory => memory.map_or(0, |memory| memory.used),
            };
            let percent = device.utilization_rates().ok().map(|rates| rates.gpu);
            Some(GpuActivity { index: gpu.index, percent, memory, memory_total: gpu.memory })
        };
        self.gpus.iter().filter_map(read).collect()
    }

    /// Returns the faults of GPUs by their index. GPUs that are `known` to be broken are skipped.
    pub(crate) fn faults(&self, known: &BTreeSet<u32>) -> BTreeMap<u32, Fault> {
        let unknown = self.gpus.iter().filter(|gpu| !known.contains(&gpu.index));
        unknown.filter_map(|gpu| Some((gpu.index, self.check(gpu).err()?))).collect()
    }

    fn check(&self, gpu: &Gpu) -> Result<(), Fault> {
        check_card(self.cards.get(&gpu.card).ok_or(Fault::Missing)?)?;
        if !gpu.is_slice() {
            return Ok(());
        }
        // The handle of a slice becomes invalid when the slice is destroyed.
        match self.slices.get(&gpu.index).ok_or(Fault::Missing)?.memory_info() {
            Err(NvmlError::NotFound | NvmlError::InvalidArg) => Err(Fault::Missing),
            _ => Ok(()),
        }
    }
}
