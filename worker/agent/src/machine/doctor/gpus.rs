//! Checks NVIDIA's driver, its cards, and the libraries of CUDA and NCCL.

use std::path::Path;

use muster_nccl::Libraries;
use nvml_wrapper::error::NvmlError;

use super::{Check, Finding};
use crate::machine::gpu::{CardGpus, init_nvml, read_cards};
use crate::machine::gpu_health::Fault;
use crate::machine::topology::{entries, read_text};

const DRIVER: Check = Check("driver");
const GPU: Check = Check("gpu");
const CUDA: Check = Check("cuda");
const NCCL: Check = Check("nccl");

const NVIDIA_VENDOR_ID: &str = "0x10de";
/// The prefix of the PCI classes of display and 3D controllers.
const DISPLAY_CLASS: &str = "0x03";

pub(super) fn check(sysfs: &Path, environments: &Path) -> Vec<Finding> {
    let found = init_nvml().and_then(|nvml| Ok((read_cards(&nvml)?, nvml.sys_driver_version())));
    let (cards, version) = match found {
        Ok(found) => found,
        Err(error) => return vec![without_driver(&error, has_nvidia_card(sysfs))],
    };
    let version = version.unwrap_or_else(|_| "of an unknown version".into());
    if cards.is_empty() {
        let message = format!("NVIDIA driver {version} finds no GPU");
        return vec![DRIVER.warning(message, "If the machine has one, look for NVRM in `dmesg`.")];
    }

    let mut findings = vec![DRIVER.ok(format!("NVIDIA driver {version}"))];
    findings.extend(cards.iter().enumerate().map(|(index, card)| check_card(index, card)));
    let Libraries { cuda, nccl } = Libraries::load(&[], environments);
    findings.push(match cuda {
        Ok(library) => CUDA.ok(format!("the driver supports CUDA up to {}", library.version)),
        Err(error) => CUDA.problem(
            error.to_string(),
            "Install the driver's libcuda.so.1, and remove the toolkit's stubs from \
             LD_LIBRARY_PATH.",
        ),
    });

    findings.push(match nccl {
        Ok(library) => NCCL.ok(format!("NCCL {} at {}", library.version, library.path.display())),
        Err(error) => NCCL.warning(
            format!("`muster nodes check` cannot test the GPUs: {error}"),
            "Install NCCL, or run `muster env build pytorch/pytorch:latest`. Jobs that bring their \
             own NCCL are not affected.",
        ),
    });

    findings
}

fn without_driver(error: &NvmlError, has_card: bool) -> Finding {
    match (error, has_card) {
        (NvmlError::LibloadingError(_) | NvmlError::DriverNotLoaded, false) => {
            DRIVER.skipped("this machine has no NVIDIA GPU")
        }
        (NvmlError::LibloadingError(_), true) => DRIVER.problem(
            "this machine has an NVIDIA GPU, but libnvidia-ml.so.1 cannot be loaded",
            "Install NVIDIA's driver. In a container, pass the GPUs in with NVIDIA's container \
             toolkit.",
        ),
        _ => DRIVER.problem(
            format!("the NVIDIA driver is installed but does not work: {error}"),
            "Reboot if the driver was just upgraded. Otherwise run `nvidia-smi`, and look for NVRM \
             in `dmesg`.",
        ),
    }
}

fn has_nvidia_card(sysfs: &Path) -> bool {
    entries(&sysfs.join("bus/pci/devices")).iter().any(|device| {
        read_text(device, "vendor").is_some_and(|vendor| vendor == NVIDIA_VENDOR_ID)
            && read_text(device, "class").is_some_and(|class| class.starts_with(DISPLAY_CLASS))
    })
}

fn check_card(index: usize, card: &CardGpus) -> Finding {
    match card.as_ref().map(Vec::as_slice) {
        Ok([]) => GPU.problem(
            format!("GPU {index} is in MIG mode and has no slices"),
            "Create slices with `nvidia-smi mig -cgi PROFILE -C`, or turn MIG off.",
        ),
        Ok([gpu, ..]) if gpu.is_before_turing => GPU.warning(
            format!("GPU {index}: {}, which CUDA 13 does not support", gpu.model),
            "Use packages and images that are built for CUDA 12.",
        ),
        Ok([gpu]) => GPU.ok(format!("GPU {index}: {}", gpu.model)),
        Ok(slices) => GPU.ok(format!("GPU {index}: {} MIG slices", slices.len())),
        Err(fault @ Fault::FabricPending) => GPU.problem(
            format!("GPU {index}: {fault}"),
            "Start nvidia-fabricmanager, in the same version as the driver.",
        ),
        Err(fault) => GPU.problem(
            format!("GPU {index}: {fault}"),
            "Reset the card with `nvidia-smi --gpu-reset`, or reboot; `dmesg` shows its Xid \
             errors.",
        ),
    }
}
