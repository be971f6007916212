//! The script that finds out whether a replica can use its GPUs, and what its answers mean.
//!
//! It runs with the replica's own Python, because only that sees the libraries and packages that
//! the program will see, in an image as well as on the host.

use std::path::Path;

use muster_model::{GpuVendor, StartFailure};
use serde::Deserialize;

use crate::failure::Failure;

const SCRIPT: &str = include_str!("../../../python/scripts/probe_gpus.py");

/// The variable with which a job turns the probe off.
pub(super) const SWITCH_VARIABLE: &str = "MUSTER_GPU_PROBE";

/// The script's answer.
#[derive(Debug, Deserialize)]
pub(super) struct Answer {
    pub(super) problem: Option<Problem>,
    /// Whether the command is known to need what does not work.
    pub(super) is_fatal: bool,
    /// What the program would miss if it compiled code while it runs, or used RDMA.
    pub(super) missing_tools: Vec<MissingTool>,
}

/// A tool with which Triton or DeepSpeed compiles code, or with which NCCL uses RDMA.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum MissingTool {
    CCompiler,
    PythonHeaders {
        path: String,
    },
    CudaCompiler {
        /// The major version of CUDA that torch was built for.
        cuda: u32,
    },
    Verbs,
}

impl MissingTool {
    /// Says what is missing on `node`, and what to do.
    pub(super) fn describe(&self, node: &str) -> String {
        match self {
            Self::CCompiler => format!(
                "the job has no C compiler on node {node}, so vLLM, torch.compile and other users \
                 of Triton fail; install gcc (Debian and Ubuntu: build-essential)"
            ),
            Self::PythonHeaders { path } => format!(
                "the job's Python lacks {path} on node {node}, so vLLM, torch.compile and other \
                 users of Triton fail; install its headers (Debian and Ubuntu: python3-dev)"
            ),
            Self::CudaCompiler { cuda } => format!(
                "the job has no nvcc for CUDA {cuda} on node {node}, so DeepSpeed cannot compile \
                 optimizers such as FusedAdam; install that CUDA toolkit, and name it in CUDA_HOME"
            ),
            Self::Verbs => format!(
                "the job cannot load libibverbs on node {node}, so NCCL uses sockets instead of \
                 the RDMA ports; install it there, or in the job's image (Debian and Ubuntu: \
                 libibverbs1 and ibverbs-providers)"
            ),
        }
    }
}

/// Why a replica cannot use its GPUs.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum Problem {
    NoLibrary {
        reason: String,
    },
    CudaError {
        code: u32,
    },
    UnsuitableTorch {
        version: String,
        /// The version of CUDA, or `None` for a build without it.
        built_for: Option<String>,
        /// The newest major version of CUDA that the driver runs.
        driver_cuda: u32,
    },
    /// A package other than torch was built for a newer major version of CUDA.
    PackageForNewerCuda {
        /// Its name and version.
        package: String,
        built_for: u32,
        driver_cuda: u32,
    },
    /// A package needs cuDNN, which is not installed.
    PackageWithoutLibraries {
        package: String,
        /// Such as `tensorflow[and-cuda]`.
        remedy: String,
    },
    /// The program's framework is installed only for CPUs.
    PackageWithoutCuda {
        package: String,
        remedy: String,
    },
    ClosedAmdDriver {
        reason: String,
    },
    TorchWithoutRocm {
        version: String,
    },
    RocmFindsNoGpu {
        version: String,
    },
    /// The program imports a framework other than torch, which has no package for ROCm installed.
    FrameworkWithoutRocm {
        name: String,
    },
}

impl Problem {
    /// Says what is wrong on `node`, and what to do.
    pub(super) fn describe(&self, node: &str) -> String {
        match self {
            Self::NoLibrary { reason } => format!(
                "the job cannot load the GPU driver's library on node {node} ({reason}); if the \
                 job sets LD_LIBRARY_PATH, keep the driver's folder in it, and otherwise run \
                 `muster doctor` on the node"
            ),
            Self::CudaError { code } => format!(
                "CUDA does not start for the job on node {node} (cuInit fails with error {code}); \
                 run `muster doctor` on the node, and check that the job's account may open \
                 /dev/nvidiactl and /dev/nvidia-uvm"
            ),
            Self::UnsuitableTorch { version, built_for: None, driver_cuda } => format!(
                "torch {version} was built without CUDA, so it cannot use the GPUs of node {node}; \
                 install a build for CUDA {driver_cuda}{}",
                suitable_versions(*driver_cuda)
            ),
            Self::UnsuitableTorch { version, built_for: Some(built_for), driver_cuda } => format!(
                "torch {version} was built for CUDA {built_for} and finds no GPU on node {node}, \
                 whose driver supports CUDA {driver_cuda}; update the driver, or install a build \
                 for CUDA {driver_cuda}{}",
                suitable_versions(*driver_cuda)
            ),
            Self::PackageForNewerCuda { package, built_for, driver_cuda } => format!(
                "{package} was built for CUDA {built_for}, and the driver of node {node} supports \
                 only CUDA {driver_cuda}; update the driver, or install an older version"
            ),
            Self::PackageWithoutLibraries { package, remedy } => {
                format!("{package} finds no cuDNN on node {node}; install {remedy}")
            }
            Self::PackageWithoutCuda { package, remedy } => format!(
                "{package} was installed without CUDA, so it runs on the cores of node {node}; \
                 install {remedy} instead, or request no GPUs"
            ),
            Self::ClosedAmdDriver { reason } => format!(
                "the job cannot open /dev/kfd on node {node} ({reason}); give that file and those \
                 in /dev/dri to a group such as render, with mode 660, and restart the agent"
            ),
            Self::TorchWithoutRocm { version } => format!(
                "torch {version} was built without ROCm, so it cannot use the AMD GPUs of node \
                 {node}; use an image such as rocm/pytorch, or a virtual environment with a build \
                 for ROCm. Muster installs one only from PyTorch's own index, which the node must \
                 reach; if it has a mirror of packages, also set UV_TORCH_BACKEND=auto for its \
                 agent"
            ),
            Self::RocmFindsNoGpu { version } => format!(
                "torch {version} finds no AMD GPU on node {node}; check that its version of ROCm \
                 supports the node's cards and driver"
            ),
            Self::FrameworkWithoutRocm { name } => format!(
                "the program imports {name}, and no package of that for ROCm is installed, so it \
                 does not use the AMD GPUs of node {node}; Muster chooses only torch for them, so \
                 use one of AMD's images or your own virtual environment"
            ),
        }
    }

    pub(super) fn refusal(&self, node: &str) -> Failure {
        let reason = format!(
            "{}. To train on the cores, request no GPUs; to start anyway, set {SWITCH_VARIABLE}=0 \
             for the job",
            self.describe(node)
        );
        match self {
            // Another node may work.
            Self::CudaError { .. } => Failure::transient(reason),
            Self::UnsuitableTorch { built_for, driver_cuda, .. } => {
                let major = built_for.as_ref().and_then(|it| it.split('.').next()?.parse().ok());
                let cause = major.filter(|major| major > driver_cuda).map(StartFailure::NeedsCuda);
                Failure { cause, ..Failure::permanent(reason) }
            }
            Self::NoLibrary { .. }
            | Self::PackageForNewerCuda { .. }
            | Self::PackageWithoutLibraries { .. }
            | Self::PackageWithoutCuda { .. }
            | Self::ClosedAmdDriver { .. }
            | Self::TorchWithoutRocm { .. }
            | Self::RocmFindsNoGpu { .. }
            | Self::FrameworkWithoutRocm { .. } => Failure::permanent(reason),
        }
    }
}

fn suitable_versions(driver_cuda: u32) -> String {
    match muster_environments::first_torch_after_cuda(driver_cuda) {
        Some(first) => format!(", such as torch<{first}"),
        None => String::new(),
    }
}

/// Returns the commands that could probe the program `argv`, best first.
pub(super) fn commands(argv: &[String], vendor: GpuVendor) -> Vec<Vec<String>> {
    let program = Path::new(&argv[0]);
    let mut pythons = Vec::new();
    if crate::program::is_python(&argv[0]) {
        pythons.push(argv[0].clone());
    } else {
        if argv[0].contains('/') {
            pythons.push(program.with_file_name("python").display().to_string());
        }
        pythons.extend(["python", "python3"].map(str::to_owned));
    }

    // A fork server leaves a call with `-B` to a fresh Python.
    let command = |python: String| {
        let mut command = vec![python, "-B".into(), "-c".into(), SCRIPT.into()];
        if vendor == GpuVendor::Amd {
            command.push("--amd".into());
        }
        [&command, argv].concat()
    };
    pythons.into_iter().map(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_runs_the_commands_program_only_if_that_is_an_interpreter() {
        let first =
            |program: &str| commands(&[program.to_owned()], GpuVendor::Nvidia)[0][0].clone();
        assert_eq!(first("/env/bin/python3.13t"), "/env/bin/python3.13t");
        assert_eq!(first("/env/bin/torchrun"), "/env/bin/python");
        assert_eq!(first("./python_train.sh"), "./python");
    }
}
