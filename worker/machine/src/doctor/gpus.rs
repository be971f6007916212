//! Checks NVIDIA's driver, its cards, and the libraries of CUDA and NCCL.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use muster_nccl::Libraries;
use nvml_wrapper::error::NvmlError;

use super::{Check, Finding, compilers};
use crate::cuda::start_cuda;
use crate::gpu::{CardGpus, init_nvml, read_cards};
use crate::gpu_health::{Fault, has_nvidia_card};
use crate::xid;

const DRIVER: Check = Check("driver");
const GPU: Check = Check("gpu");
const XID: Check = Check("xid");
const CUDA: Check = Check("cuda");
const NCCL: Check = Check("nccl");

const DEVICE_FILES: [&str; 2] = ["nvidiactl", "nvidia-uvm"];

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
    findings.extend(check_xids(&cards));
    let Libraries { cuda, nccl } = Libraries::load(&[], environments);
    findings.push(match cuda {
        Ok(library) => match start_cuda(&[]) {
            None => CUDA.ok(format!("the driver supports CUDA up to {}", library.version)),
            Some(fault) => CUDA.problem(fault.to_string(), fault.fix()),
        },
        Err(error) => CUDA.problem(
            error.to_string(),
            "Install the driver's libcuda.so.1, and remove the toolkit's stubs from \
             LD_LIBRARY_PATH.",
        ),
    });

    findings.extend(check_device_files(Path::new("/dev")));
    findings.extend(compilers::check());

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

/// Checks that the driver reports the XIDs of the usable cards.
fn check_xids(cards: &[CardGpus]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let Ok(nvml) = init_nvml() else { return findings };
    for (index, _) in (0..).zip(cards).filter(|(_, card)| card.is_ok()) {
        if let Err(error) = nvml.device_by_index(index).and_then(|card| xid::subscribe(&card)) {
            findings.push(XID.warning(
                format!("GPU {index} reports no XIDs, so some of its faults go unnoticed: {error}"),
                "This is normal on WSL2 or with MIG. Otherwise look for NVRM in `dmesg`.",
            ));
        }
    }
    findings
}

/// Checks that other accounts than this one can open the files that CUDA needs.
fn check_device_files(dev: &Path) -> Option<Finding> {
    // WSL2 has none of them.
    if !dev.join(DEVICE_FILES[0]).exists() {
        return None;
    }
    for path in DEVICE_FILES.map(|name| dev.join(name)) {
        let Ok(file) = path.metadata() else {
            return Some(CUDA.problem(
                format!("{} does not exist, and jobs cannot create it", path.display()),
                "Run `nvidia-modprobe -u -c 0` as root. An agent that runs as root does so when \
                 it starts.",
            ));
        };
        if file.mode() & 0o006 != 0o006 {
            return Some(CUDA.warning(
                format!("only its owner and the group {} may open {}", file.gid(), path.display()),
                "Add the accounts of jobs to that group, or load the driver with \
                 NVreg_DeviceFileMode=0666.",
            ));
        }
    }
    None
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

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::super::Status;
    use super::*;

    #[test]
    fn device_files_must_exist_and_be_open_to_other_accounts() {
        let dev = tempfile::tempdir().unwrap();
        let status_with = |name: &str, mode: u32| {
            fs::write(dev.path().join(name), "").unwrap();
            fs::set_permissions(dev.path().join(name), Permissions::from_mode(mode)).unwrap();
            check_device_files(dev.path()).map(|finding| finding.status)
        };
        assert_eq!(status_with("dxg", 0o666), None);
        assert_eq!(status_with("nvidiactl", 0o666), Some(Status::Problem));
        assert_eq!(status_with("nvidia-uvm", 0o660), Some(Status::Warning));
        assert_eq!(status_with("nvidia-uvm", 0o666), None);
    }
}
