//! The arguments of `muster doctor`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::args::{Output, duration};

/// `muster doctor`
#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Instead of the checks, run a small training on two GPUs, kill a rank, and compare the result
    /// with an uninterrupted run.
    #[arg(long)]
    pub(crate) gpu_test: bool,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) test: GpuTestOptions,
}

/// How the ranks of the test communicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Backend {
    /// Train on GPUs.
    #[default]
    Nccl,
    /// Train on CPUs, which tests everything but CUDA and NCCL.
    Gloo,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Options for --gpu-test")]
#[group(requires = "gpu_test", multiple = true)]
pub(crate) struct GpuTestOptions {
    /// How the ranks communicate.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) backend: Backend,
    /// With 2, the ranks run on two nodes, which tests the network between them.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=2))]
    pub(crate) nodes: u32,
    /// Use only nodes with this label. [default: this machine if it is a node with GPUs, else any]
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub(crate) node_selector: Vec<String>,
    /// The queue to submit to.
    #[arg(long, value_name = "QUEUE")]
    pub(crate) queue: Option<String>,
    /// The image to run in. [default: as for `muster run`]
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// A Python version, or the path of an interpreter or a virtual environment.
    #[arg(long, value_name = "VERSION|PATH")]
    pub(crate) python: Option<String>,
    /// Packages to install, such as torch==2.10.0.
    #[arg(long, value_name = "PACKAGES")]
    pub(crate) packages: Vec<String>,
    /// An environment variable for the ranks; NAME alone forwards its value from this shell.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// Where to write the report.
    #[arg(long, value_name = "FILE", default_value = "muster-gpu-test.json")]
    pub(crate) report: PathBuf,
    /// How long each job of the test may take, including its wait and the installation of PyTorch.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration::seconds)]
    pub(crate) timeout: Duration,
    /// How long to wait for standbys before the kill. Without them, the restart is cold.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration::seconds)]
    pub(crate) standby_timeout: Duration,
}
