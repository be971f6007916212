//! Answers the coordinator's queries about this node: resource usage, stack traces, whether a
//! file exists, and which pipeline runs have artifacts here.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_machine::{self as machine, GpuActivity, GpuMonitor};
use muster_model::JobId;
use muster_proto::v1 as wire;
use muster_proto::v1::agent_message::Body;
use muster_proto::v1::{answer, question};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::machine::clock::since_boot;
use muster_shim::standby::Readiness;
use tokio::sync::mpsc;

use super::data::NodeData;
use super::data_sets::DataSets;
use super::kept_folders::KeptFolders;
use super::step_folders::StepFolders;
use super::trees::TreeSource;
use super::{artifacts, convert};
use crate::runtime::{ProcessUsage, Runtime};

const ANSWER: TaskKind = TaskKind { name: "answer", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// How the names of the files begin with which clients find out whether nodes share a directory.
const PROBE_PREFIX: &str = ".muster-";

/// Inspects the node on demand.
#[derive(Clone)]
pub(super) struct NodeInspector {
    gpus: Arc<OnceLock<GpuMonitor>>,
    runtime: Arc<dyn Runtime>,
    isolates_users: bool,
    /// The directory of the node's claims.
    claims: PathBuf,
    steps: StepFolders,
    data: Arc<NodeData>,
    kept: KeptFolders,
    data_sets: DataSets,
}

impl NodeInspector {
    pub(super) fn new(
        gpus: Arc<OnceLock<GpuMonitor>>,
        isolates_users: bool,
        claims: PathBuf,
        trees: TreeSource,
        kept: KeptFolders,
        data_sets: DataSets,
    ) -> Self {
        let TreeSource { steps, data, runtime } = trees;
        Self { gpus, runtime, isolates_users, claims, steps, data, kept, data_sets }
    }

    /// Computes the answer in the background and sends it to the coordinator.
    pub(super) fn answer(
        &self,
        question: wire::Question,
        session: mpsc::Sender<wire::AgentMessage>,
        tasks: &Tasks,
    ) {
        let inspector = self.clone();
        // A call that never returns must not keep open a session that the agent has ended.
        let session = session.downgrade();
        let spawner = tasks.clone();
        tasks.spawn(ANSWER, async move {
            let mut copy_error = String::new();
            if let Some(question::About::CopyStep(transfer)) = &question.about
                && let Err(error) = inspector.steps.keep_copy(transfer).await
            {
                copy_error = error.to_string();
            }

            let mut kept = wire::KeptFolders::default();
            if let Some(question::About::KeepFolders(request)) = &question.about {
                kept = inspector.kept.keep(request).await;
            }

            // Calls to the GPU driver or the file system may block.
            let inspect = move || match question.about? {
                question::About::Usage(_) => Some(answer::What::Usage(inspector.measure())),
                question::About::Stacks(job) => {
                    Some(answer::What::Stacks(inspector.stacks(JobId(job))))
                }
                question::About::AllReduce(_) | question::About::ClearFaults(_) => None,
                question::About::Artifact(path) => {
                    Some(answer::What::HasFile(artifacts::exists(&inspector.claims, &path)))
                }
                question::About::ArtifactSweep(sweep) => {
                    let uids = inspector.steps.sweep(&sweep);
                    Some(answer::What::StoredRuns(wire::StoredRuns { uids }))
                }
                question::About::StepFolders(wire::StepFolders { namespace, paths }) => {
                    Some(answer::What::StepFolders(inspector.steps.states(&namespace, &paths)))
                }
                question::About::EntrySizes(folder) => {
                    let sizes = inspector.steps.entry_sizes(&folder, &*inspector.runtime);
                    let bytes = sizes.unwrap_or_default();
                    Some(answer::What::EntrySizes(wire::EntrySizes {
                        bytes: bytes.into_iter().collect(),
                    }))
                }
                question::About::CopyStep(_) => Some(answer::What::CopyError(copy_error)),
                question::About::KeepFolders(_) => Some(answer::What::KeptFolders(kept)),
                question::About::DataSets(orders) => {
                    inspector.data_sets.obey(&orders, &spawner).map(answer::What::DataSets)
                }
                question::About::Inventory(wanted) => {
                    inspector.data.inventory(&wanted).map(answer::What::Inventory)
                }
                question::About::Transfer(request) => {
                    let state = inspector.data.transfer(request, &inspector.runtime, &spawner);
                    Some(answer::What::Transfer(state))
                }
                question::About::File(path) => {
                    // Root must not tell users which other files exist.
                    let name = path.rsplit('/').next().unwrap_or_default();
                    let may_ask = !inspector.isolates_users || name.starts_with(PROBE_PREFIX);
                    Some(answer::What::HasFile(may_ask && std::fs::symlink_metadata(path).is_ok()))
                }
            };

            if let Ok(Some(what)) = tokio::task::spawn_blocking(inspect).await
                && let Some(session) = session.upgrade()
            {
                let answer = wire::Answer { number: question.number, what: Some(what) };
                let _ = session.send(wire::AgentMessage { body: Some(Body::Answer(answer)) }).await;
            }

            Ok::<(), Infallible>(())
        });
    }

    fn stacks(&self, job: JobId) -> wire::ReplicaStacks {
        let replicas = self.runtime.stacks(job).into_iter();
        let replicas =
            replicas.filter_map(|(rank, stacks)| Some((rank.0, serde_json::to_vec(&stacks).ok()?)));
        wire::ReplicaStacks { replicas: replicas.collect() }
    }

    fn measure(&self) -> wire::Measured {
        let gpus = self.gpus.get().map(GpuMonitor::activity).unwrap_or_default();
        let node = usage(machine::used(), gpus.iter());
        let replicas = self.runtime.usage().into_iter().map(|replica| wire::MeasuredReplica {
            replica: Some(convert::reference(replica.id, replica.fence)),
            usage: Some(usage(
                replica.used,
                gpus.iter().filter(|gpu| replica.gpus.contains(&gpu.index)),
            )),
            written: replica.written,
            next_restart: replica
                .readiness
                .map(|readiness| next_restart(readiness, replica.standby_memory)),
        });
        wire::Measured { node: Some(node), replicas: replicas.collect() }
    }
}

fn next_restart(readiness: Readiness, standby_memory: u64) -> wire::NextRestart {
    let (warm, reason) = match readiness {
        Readiness::Warm => (true, String::new()),
        Readiness::NotYet(reason) | Readiness::Cold(reason) => (false, reason),
    };
    wire::NextRestart { warm, reason, standby_memory }
}

fn usage<'a>(used: ProcessUsage, gpus: impl Iterator<Item = &'a GpuActivity>) -> wire::Usage {
    let milliseconds = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let gpu = |gpu: &GpuActivity| wire::GpuUsage {
        index: gpu.index,
        percent: gpu.percent,
        memory: gpu.memory,
        memory_total: gpu.memory_total,
    };
    wire::Usage {
        at_ms: since_boot().0,
        cpu_ms: milliseconds(used.cpu),
        memory: used.memory,
        gpus: gpus.map(gpu).collect(),
    }
}
