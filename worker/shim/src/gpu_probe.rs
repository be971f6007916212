//! The script that finds out whether a replica can use its GPUs, and what its answers mean.
//!
//! It runs with the replica's own Python, because only that sees the libraries and packages that
//! the program will see, in an image as well as on the host.

use std::path::Path;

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
            Self::NoLibrary { .. } | Self::UnsuitableTorch { .. } => Failure::permanent(reason),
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
pub(super) fn commands(argv: &[String]) -> Vec<Vec<String>> {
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
        let start = [python, "-B".into(), "-c".into(), SCRIPT.into()];
        [&start, argv].concat()
    };
    pythons.into_iter().map(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_runs_the_commands_program_only_if_that_is_an_interpreter() {
        let first = |program: &str| commands(&[program.to_owned()])[0][0].clone();
        assert_eq!(first("/env/bin/python3.13t"), "/env/bin/python3.13t");
        assert_eq!(first("/env/bin/torchrun"), "/env/bin/python");
        assert_eq!(first("./python_train.sh"), "./python");
    }
}
