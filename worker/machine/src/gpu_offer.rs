//! Which GPUs a node offers, and under which resource names.

use std::collections::BTreeMap;

use muster_agent_core::launch::value_of;
use muster_host::gpus::{AmdDevices, Card};
use muster_model::{GpuVendor, InvalidSwitch, ResourceName, Resources, Topology, parse_switch};

use super::amd::{self, AmdGpu};
use super::capacity::Machine;
use super::gpu::{self, Gpu};

/// The variable with which a job names the GPUs that it would rather have, by index or UUID.
pub const PREFERRED_GPUS_VARIABLE: &str = "MUSTER_PREFERRED_GPUS";

/// The first driver whose CUDA shows a process several MIG slices.
const FIRST_MULTI_SLICE_DRIVER: u32 = 570;

/// The GPUs that a runtime may allocate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GpuOffer {
    /// The indices of the GPUs of each resource.
    pub indices: BTreeMap<ResourceName, Vec<u32>>,
    /// The UUID of each GPU that exists.
    pub uuids: BTreeMap<u32, String>,
    /// Whether CUDA may number the cards differently than NVML, so that only UUIDs are reliable.
    pub needs_uuids: bool,
    /// Whether the driver shows a process only the first of its MIG slices.
    pub shows_single_slice: bool,
    /// How the GPUs and network cards are connected.
    pub topology: Topology,
    /// The card of each GPU. Empty unless replicas are isolated from the GPUs of other jobs.
    pub cards: BTreeMap<u32, Card>,
    pub vendor: GpuVendor,
    pub amd_devices: AmdDevices,
}

impl GpuOffer {
    pub fn new(machine: &Machine, topology: Topology, is_isolated: bool) -> Self {
        if GpuVendor::of(&machine.capacity) == GpuVendor::Amd {
            return Self::of_amd(machine, topology, is_isolated);
        }

        let major = machine.driver.as_deref().and_then(|text| text.split('.').next()?.parse().ok());
        Self {
            indices: machine.offered_gpus(),
            uuids: machine.gpus.iter().map(|gpu| (gpu.index, gpu.uuid.clone())).collect(),
            needs_uuids: machine.needs_gpu_uuids,
            shows_single_slice: major.is_some_and(|major: u32| major < FIRST_MULTI_SLICE_DRIVER),
            topology,
            cards: if is_isolated { gpu::cards(&machine.gpus) } else { BTreeMap::new() },
            ..Self::default()
        }
    }

    fn of_amd(machine: &Machine, topology: Topology, is_isolated: bool) -> Self {
        let gpus = &machine.amd_gpus;
        let card = |gpu: &AmdGpu| (gpu.index, Card { index: gpu.index, minor: gpu.render_minor });
        Self {
            indices: machine.offered_gpus(),
            uuids: gpus.iter().map(|gpu| (gpu.index, gpu.uuid.clone())).collect(),
            // The links between GPUs are those of NVIDIA's cards.
            topology: Topology { gpus: Vec::new(), ..topology },
            cards: if is_isolated { gpus.iter().map(card).collect() } else { BTreeMap::new() },
            vendor: GpuVendor::Amd,
            amd_devices: amd::devices(gpus),
            ..Self::default()
        }
    }
}

/// Returns whether the agent's variables turn the isolation of GPUs on or off.
pub fn gpu_isolation_setting(
    variables: &[(String, String)],
) -> Result<Option<bool>, InvalidSwitch> {
    const NAME: &str = "MUSTER_ISOLATE_GPUS";
    parse_switch(NAME, value_of(variables, NAME))
}

/// Groups GPUs by the resource that offers them.
///
/// MIG slices are `nvidia.com/gpu` if the node has nothing but equal slices, as with the `single`
/// strategy of NVIDIA's device plugin. Otherwise, or if `capacity` names their profile, they are
/// `nvidia.com/mig-PROFILE`.
pub(super) fn by_resource<'a>(
    gpus: &'a [Gpu],
    capacity: &Resources,
) -> BTreeMap<ResourceName, Vec<&'a Gpu>> {
    let is_mixed = gpus.iter().any(|gpu| slice_resource(gpu) != slice_resource(&gpus[0]));
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for gpu in gpus {
        let resource = slice_resource(gpu).filter(|name| is_mixed || capacity.get(name) > 0);
        groups.entry(resource.unwrap_or_else(ResourceName::nvidia_gpu)).or_default().push(gpu);
    }
    groups
}

/// Returns the resource of a slice, whose model ends in its profile: `NVIDIA H200 MIG 1g.18gb`.
fn slice_resource(gpu: &Gpu) -> Option<ResourceName> {
    let profile = gpu.model.rsplit(' ').next()?;
    if !gpu.is_slice() {
        return None;
    }
    // A profile such as `1g.10gb+me` has a character that resource names do not allow.
    Some(ResourceName::nvidia_mig(&profile.replace('+', ".")))
}
