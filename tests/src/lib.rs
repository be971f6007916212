//! L3: the harness for end-to-end tests, which run the real binary and kill real processes.
//!
//! Each test owns a data directory and the processes that run on it. They are all stopped when the
//! test ends, whether it passes or fails.

mod binary;
mod browser;
mod busybox;
mod cache;
mod client;
mod conda;
mod daemon;
mod gpus;
mod guest;
mod kube_apiserver;
mod kubernetes;
mod login;
mod machines;
mod manifest;
mod members;
mod net;
mod oidc_provider;
mod orphans;
mod pipeline;
mod podman;
mod port;
mod process;
mod python;
mod random;
mod skip;
mod slurm;
mod team_cluster;
mod wait;

pub use binary::{
    OperatorBinaries, Outcome, example_binary, muster, muster_binary, operator_binaries,
    own_operator, released_binary, remove_user_settings, write_executable,
};
pub use browser::{Browser, Tab};
pub use busybox::image_archive;
pub use cache::{cache, download_cache, environments};
pub use client::{Client, Times};
pub use conda::conda_programs;
pub use daemon::{Daemon, Instance, Role, own_account_flags};
pub use gpus::{GpuAccount, Gpus, TorchOnGpus};
pub use guest::Guest;
pub use kube_apiserver::KubeApiserver;
pub use kubernetes::{
    Fault, FaultProxy, Image, Kubernetes, OPERATOR_NAMESPACE, Process, Request, Response, chart,
    kubernetes_programs, muster_chart,
};
pub use login::PendingLogin;
pub use machines::Machines;
pub use manifest::{Job, script_path};
pub use members::Members;
pub use net::{DelayGuard, Net};
pub use oidc_provider::OidcProvider;
pub use orphans::{MARKER_ENV_VAR, replica_processes};
pub use pipeline::ShellPipeline;
pub use podman::{PODMAN_IMAGE, Podman};
pub use port::free_port;
pub use process::{command_line, resident_bytes, restore_priority_of_children};
pub use random::SeededRng;
pub use skip::{SkipCause, has_programs, record_skip};
pub use slurm::SlurmSite;
pub use team_cluster::{TeamCluster, build_environment, environment_of, environment_with};
pub use wait::{default_timeout, until, until_message, until_within};
