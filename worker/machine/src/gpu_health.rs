//! The health and utilization of GPUs.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nvml_wrapper::enums::device::SampleValue;
use nvml_wrapper::error::{NvmlError, nvml_try};
use nvml_wrapper::structs::device::FieldId;
use nvml_wrapper::sys_exports::field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION;
use nvml_wrapper::{Device, Nvml};
use thiserror::Error;

use super::gpu::{self, Gpu};
use super::topology::{entries, read_text};

// The values of `nvmlDeviceGpuRecoveryAction_t`. All others but 0 ask for a kind of reset.
const ACTION_NODE_REBOOT: u32 = 2;
const ACTION_DRAIN_P2P: u32 = 3;
const ACTION_DRAIN_AND_RESET: u32 = 4;
const ACTION_RECOVER_IMEX_DOMAIN: u32 = 5;
const ACTION_SYSTEM_REBOOT: u32 = 7;

/// `NVML_GPU_FABRIC_STATE_IN_PROGRESS`.
const FABRIC_IN_PROGRESS: u8 = 2;
/// `NVML_GPU_FABRIC_STATE_COMPLETED`.
const FABRIC_COMPLETED: u8 = 3;

const NVIDIA_VENDOR_ID: &str = "0x10de";
/// The prefix of the PCI classes of display and 3D controllers.
const DISPLAY_CLASS: &str = "0x03";

/// Why a GPU cannot be used.
#[derive(Debug, Error)]
pub enum Fault {
    #[error("{}", describe(.0))]
    Driver(#[from] NvmlError),
    #[error("the driver asks for a reset of the card")]
    NeedsReset,
    #[error("the driver asks to drain and reset the card")]
    NeedsDrain,
    #[error("the driver asks for a recovery of the IMEX domain")]
    NeedsImexRecovery,
    #[error("the driver asks for a reboot of the node")]
    NeedsReboot,
    #[error("it is waiting for the NVLink fabric; start nvidia-fabricmanager")]
    FabricPending,
    #[error("it could not join the NVLink fabric: {0}")]
    FabricFailed(NvmlError),
}

fn describe(error: &NvmlError) -> String {
    match error {
        // The text of nvml-wrapper is misspelled.
        NvmlError::GpuLost => "device fell off the bus or has otherwise become inaccessible".into(),
        _ => error.to_string(),
    }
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
        Some(SampleValue::U32(ACTION_NODE_REBOOT | ACTION_SYSTEM_REBOOT)) => {
            Err(Fault::NeedsReboot)
        }
        Some(SampleValue::U32(ACTION_DRAIN_P2P | ACTION_DRAIN_AND_RESET)) => Err(Fault::NeedsDrain),
        Some(SampleValue::U32(ACTION_RECOVER_IMEX_DOMAIN)) => Err(Fault::NeedsImexRecovery),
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

/// Returns a card's NVLink clique as NVIDIA's device plug-in writes it: `CLUSTER_UUID.ID`.
#[allow(unsafe_code, reason = "nvml-wrapper has no safe form of this call")]
pub(super) fn clique_of(card: &Device<'_>) -> Option<String> {
    let get_fabric_info = card.nvml().lib().nvmlDeviceGetGpuFabricInfo.as_ref().ok()?;
    // SAFETY: `nvmlGpuFabricInfo_t` holds only integers, so all zeros are a valid value.
    let mut info = unsafe { std::mem::zeroed() };
    // SAFETY: `card` keeps its handle valid and the library loaded, and `info` outlives the call.
    nvml_try(unsafe { get_fabric_info(card.handle(), &raw mut info) }).ok()?;

    // The fabric of a single board has no UUID.
    let cluster = u128::from_be_bytes(info.clusterUuid);
    if info.state != FABRIC_COMPLETED || cluster == 0 {
        return None;
    }
    let hex = format!("{cluster:032x}");
    let uuid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
    Some(format!("{uuid}.{}", info.cliqueId))
}

/// What is wrong with a machine's cards.
#[derive(Debug, Default)]
pub struct CardFaults {
    /// The faults by [`Gpu::card`].
    pub cards: BTreeMap<u32, Fault>,
    /// The MIG slices that have been destroyed.
    pub missing_slices: Vec<Gpu>,
}

impl CardFaults {
    fn add(&mut self, card: u32, fault: Fault) {
        // A card that the agent may not open, as under Slurm, belongs to somebody else.
        if !matches!(fault, Fault::Driver(NvmlError::NoPermission)) {
            self.cards.insert(card, fault);
        }
    }
}

/// Returns why the machine has no usable GPU, or `None` if it has one. A machine without cards has
/// no faults. Unlike `gpu::detect`, this logs nothing.
///
/// # Errors
/// When the driver does not work.
pub fn unusable_cards(sysfs: &Path) -> Result<Option<CardFaults>, NvmlError> {
    let cards = match gpu::init_nvml().and_then(|library| gpu::read_cards(&library)) {
        Ok(cards) => cards,
        Err(NvmlError::LibloadingError(_)) => Vec::new(),
        Err(NvmlError::DriverNotLoaded) if !has_nvidia_card(sysfs) => Vec::new(),
        Err(error) => return Err(error),
    };

    let mut faults = CardFaults::default();
    let mut has_gpus = false;
    for (card, found) in (0..).zip(cards) {
        match found {
            Ok(gpus) => has_gpus |= !gpus.is_empty(),
            Err(fault) => faults.add(card, fault),
        }
    }
    // The cards of a board are offered together.
    let awaits_fabric = faults.cards.values().any(|fault| matches!(fault, Fault::FabricPending));
    Ok((!has_gpus || awaits_fabric).then_some(faults))
}

pub(super) fn has_nvidia_card(sysfs: &Path) -> bool {
    entries(&sysfs.join("bus/pci/devices")).iter().any(|device| {
        read_text(device, "vendor").is_some_and(|vendor| vendor == NVIDIA_VENDOR_ID)
            && read_text(device, "class").is_some_and(|class| class.starts_with(DISPLAY_CLASS))
    })
}

/// The current utilization of a GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GpuActivity {
    /// See [`Gpu::index`].
    pub index: u32,
    /// The recent utilization. Slices do not report it.
    pub percent: Option<u32>,
    /// The memory in use, in bytes.
    pub memory: u64,
    /// The total memory, in bytes.
    pub memory_total: u64,
}

/// Monitors the health and utilization of GPUs.
///
/// It keeps their handles, because a later search by UUID fails if any card is lost.
pub struct GpuMonitor {
    library: &'static Nvml,
    gpus: Vec<Gpu>,
    /// The handles of cards, by [`Gpu::card`].
    pub(super) cards: BTreeMap<u32, Device<'static>>,
    /// The handles of MIG slices, by [`Gpu::index`].
    slices: BTreeMap<u32, Device<'static>>,
    is_blocked: AtomicBool,
}

impl GpuMonitor {
    /// Returns `None` if there are no GPUs or NVML cannot be loaded. Create only one monitor,
    /// because it keeps NVML loaded until the process exits.
    pub fn new(gpus: &[Gpu]) -> Option<Self> {
        let library = gpus.first().and_then(|_| gpu::load_nvml())?;
        let library = &*Box::leak(Box::new(library));
        let card = |gpu: &Gpu| Some((gpu.card, library.device_by_index(gpu.card).ok()?));
        let cards: BTreeMap<_, _> = gpus.iter().filter_map(card).collect();
        let mut slices = BTreeMap::new();
        for (index, card) in &cards {
            slices.extend(gpu::slices(card, *index).unwrap_or_default());
        }
        Some(Self { library, gpus: gpus.to_vec(), cards, slices, is_blocked: false.into() })
    }

    /// Returns the current utilization of each GPU that answers.
    pub fn activity(&self) -> Vec<GpuActivity> {
        if self.is_blocked.load(Ordering::Relaxed) {
            return Vec::new();
        }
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

    /// Keeps [`Self::activity`] from calling a driver that does not answer.
    pub fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Checks all cards of the machine. Those that are not offered can break the others too.
    pub fn faults(&self) -> CardFaults {
        let mut faults = CardFaults::default();
        let known = self.gpus.iter().map(|gpu| gpu.card + 1).max().unwrap_or(0);
        for card in 0..self.library.device_count().unwrap_or(0).max(known) {
            let checked = match self.cards.get(&card) {
                Some(device) => check_card(device),
                None => gpu::read_card(self.library, card).map(drop),
            };
            if let Err(fault) = checked {
                faults.add(card, fault);
            }
        }

        for gpu in self.gpus.iter().filter(|gpu| gpu.is_slice()) {
            // The handle of a slice becomes invalid when the slice is destroyed.
            let memory = self.slices.get(&gpu.index).map(Device::memory_info);
            if matches!(memory, None | Some(Err(NvmlError::NotFound | NvmlError::InvalidArg))) {
                faults.missing_slices.push(gpu.clone());
            }
        }
        faults
    }
}
