//! Builds the test's training as `muster run` would, and sends its scripts to the nodes.

use std::fs;
use std::path::Path;

use muster_client::Client;
use muster_launch::manifest::TrainingSpec;
use muster_launch::nodes::LabelledNode;
use muster_launch::options::Program;
use muster_launch::scheduling::KnownNames;
use muster_launch::training::{Cluster, Request, build};

use super::layout::Layout;
use crate::args::Global;
use crate::cluster::{folder, nodes};
use crate::commands::doctor::args::{Backend, GpuTestOptions};
use crate::exit::Failure;
use crate::output::print_message;

/// A Python script of the test.
pub(super) struct Script {
    pub(super) name: &'static str,
    pub(super) text: &'static str,
}

impl Script {
    /// Returns the command that runs the script.
    pub(super) fn command(&self, arguments: &[&str]) -> Vec<String> {
        // Without -u, the C library would buffer NCCL's log and cut its lines.
        ["python3", "-u", self.name].iter().chain(arguments).map(ToString::to_string).collect()
    }
}

const TRAINING: Script = Script {
    name: "gpu_training.py",
    text: include_str!("../../../../../../python/scripts/gpu_training.py"),
};
pub(super) const COMPARISON: Script = Script {
    name: "gpu_comparison.py",
    text: include_str!("../../../../../../python/scripts/gpu_comparison.py"),
};
const SCRIPTS: [Script; 2] = [TRAINING, COMPARISON];

/// How much longer than `--timeout` a job may run. This limit frees the GPUs if the command is
/// killed.
const TIME_LIMIT_MARGIN_SECONDS: u64 = 60;

const NCCL_VARIABLES: [&str; 4] = [
    // NCCL names its transports only in its log, which the site's settings may send elsewhere.
    "NCCL_DEBUG=INFO",
    "NCCL_DEBUG_SUBSYS=INIT,NET",
    "NCCL_DEBUG_FILE=/dev/stdout",
    // cuBLAS needs this for reproducible results.
    "CUBLAS_WORKSPACE_CONFIG=:4096:8",
];
/// The ranks do not use the GPUs that they hold, so any build of torch will do.
const GLOO_VARIABLES: [&str; 1] = ["MUSTER_GPU_PROBE=0"];

pub(super) async fn prepare(
    client: &Client,
    global: &Global,
    options: &GpuTestOptions,
    layout: &Layout,
    cluster_nodes: &[LabelledNode],
) -> Result<TrainingSpec, Failure> {
    let directory = tempfile::tempdir()?;
    for script in SCRIPTS {
        fs::write(directory.path().join(script.name), script.text)?;
    }

    let is_shared = folder::is_shared(client, &global.namespace, directory.path()).await?;
    let mut known = KnownNames::default();
    if cluster_nodes.is_empty() {
        known.gpu_vendor = nodes::gpu_vendor(client).await?;
    }

    let flags = &program(options, layout);
    let request = Request {
        flags,
        workdir: Some(directory.path()),
        deletes_itself: false,
        is_detached: false,
        script: None,
    };
    let cluster = Cluster { nodes: cluster_nodes, known: &known, is_shared };
    let notify = |message: &str| print_message(message);
    let mut training = build(request, cluster, &notify, &notify)?;

    // Even a node that shares the directory gets a copy, because that is deleted with the job.
    let mut files = training.local_packages.stage(directory.path())?;
    files.extend(SCRIPTS.map(|script| (script.name.into(), directory.path().join(script.name))));
    let digest = folder::send_files(client, global, Path::new(TRAINING.name), files).await?;
    training.folder = Some(digest);
    Ok(training)
}

fn program(options: &GpuTestOptions, layout: &Layout) -> Program {
    let (backend, variables) = match layout.backend {
        Backend::Nccl => ("nccl", &NCCL_VARIABLES[..]),
        Backend::Gloo => ("gloo", &GLOO_VARIABLES[..]),
    };
    let mut env: Vec<String> = variables.iter().map(ToString::to_string).collect();
    env.extend_from_slice(&options.env);

    let seconds = options.timeout.as_secs().saturating_add(TIME_LIMIT_MARGIN_SECONDS);
    let id = uuid::Uuid::new_v4().to_string();
    Program {
        command: TRAINING.command(&[backend]),
        name: Some(format!("gpu-test-{id:.8}")),
        nodes: Some(layout.nodes.to_string()),
        nproc_per_node: Some(layout.ranks_per_node.to_string()),
        gpus: Some(layout.gpus_per_node.to_string()),
        node_selector: layout.node_selector.clone(),
        queue: options.queue.clone(),
        image: options.image.clone(),
        python: options.python.clone(),
        packages: options.packages.clone(),
        env,
        time: Some(format!("{seconds}s")),
        ..Program::default()
    }
}
