//! Checks the devices that NVIDIA's libraries do not report: AMD cards and IMEX channels.

use std::path::Path;

use muster_host::gpus::{IMEX_CHANNELS, has_devices};

use super::{Check, Finding};
use crate::amd::{self, AmdGpu};
use crate::gpu;
use crate::gpu_health::has_nvidia_card;

const AMD: Check = Check("amd");
const IMEX: Check = Check("imex");

/// Finds nothing on a machine without these devices.
pub(super) fn check(sysfs: &Path) -> Vec<Finding> {
    let cards = amd::detect(sysfs);
    let has_nvidia = has_nvidia_card(sysfs);
    let mut findings: Vec<Finding> = cards.iter().map(|gpu| check_card(gpu, has_nvidia)).collect();
    if !has_nvidia && cards.iter().any(AmdGpu::is_supported) {
        findings.push(AMD.skipped("Muster checks neither the health of AMD GPUs nor RCCL"));
    }

    if gpu::is_in_clique() {
        findings.push(check_imex(Path::new(IMEX_CHANNELS)));
    }
    findings
}

fn check_card(gpu: &AmdGpu, has_nvidia: bool) -> Finding {
    let name = format!("AMD GPU {}: {}", gpu.index, gpu.model);
    if has_nvidia {
        AMD.skipped(&format!("{name} is not offered beside NVIDIA cards"))
    } else if !gpu.is_supported() {
        AMD.skipped(&format!(
            "{name} is offered only with --capacity amd.com/gpu=COUNT, because Muster knows no \
             build of torch for {}",
            gpu.architecture
        ))
    } else if gpu.is_denied {
        AMD.warning(
            format!("{name} is not offered, because this user may not open its device files"),
            "Add the user to the groups of /dev/kfd and /dev/dri/renderD*, usually render, and log \
             in again.",
        )
    } else {
        AMD.ok(name)
    }
}

fn check_imex(channels: &Path) -> Finding {
    if has_devices(channels) {
        return IMEX.ok("all jobs share the node's IMEX channels");
    }
    IMEX.warning(
        "the GPUs share NVLink with other nodes, but NCCL fails there without an IMEX channel",
        "Load the driver with NVreg_CreateImexChannel0=1 and start nvidia-imex, or set \
         NCCL_MNNVL_ENABLE=0 for the agent.",
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::Status;
    use super::*;

    #[test]
    fn a_clique_without_an_imex_channel_gets_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(check_imex(&folder.path().join("missing")).status, Status::Warning);
        assert_eq!(check_imex(folder.path()).status, Status::Warning);
        fs::write(folder.path().join("channel0"), "").unwrap();
        assert_eq!(check_imex(folder.path()).status, Status::Ok);
    }
}
