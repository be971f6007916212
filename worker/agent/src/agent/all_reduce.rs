//! This node's part in the all-reduce that the leader runs to check nodes. Each all-reduce gets its
//! own `muster-nccl` process.

mod job;
mod log;
mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use job::JobSettings;
use muster_agent_core::launch::{host_variables, portable_variables, value_of};
use muster_machine::{GpuOffer, Machine};
use muster_model::all_reduce::{Listening, NCCL_TIMEOUT, Plan, Reply, Round};
use muster_model::{JobId, Millis, Topology, Uid};
use muster_nccl::Setup;
use muster_privileges::{Account, Confinement, ownership};
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use parking_lot::Mutex;
use process::{Channel, Process};
use serde::Serialize;
use serde_json::json;
use tokio::process::Command;
use tokio::sync::{mpsc, watch};

use super::health::{Finding, NodeHealth, Source};
use crate::runtime::Runtime;

const ALL_REDUCE: TaskKind =
    TaskKind { name: "all-reduce", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// A process that has not received its plan within this time is killed. It is longer than the time
/// that the leader waits for other nodes.
const PLAN_TIMEOUT: Duration = Duration::from_millis(2 * NCCL_TIMEOUT.0);

/// Why a round has no result on this node. The leader shows the text next to the node's name.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot start a process: {0}")]
    Spawn(#[from] io::Error),
    #[error("its agent has restarted")]
    UnknownRound,
    #[error("the process has crashed; see the agent's log")]
    Crashed,
    #[error("no result within {0}")]
    Timeout(Millis),
}

pub(super) struct AllReduces {
    pub(super) address: String,
    /// A directory owned by the agent, in which each process gets one for links to libraries.
    pub(super) libraries: PathBuf,
    /// The directory of the node's Python environments, which may contain NCCL.
    pub(super) environments: PathBuf,
    /// The agent's environment variables, including those that select the network interface.
    pub(super) variables: Vec<(String, String)>,
    pub(super) machine: watch::Receiver<Machine>,
    pub(super) lost_gpus: watch::Receiver<BTreeSet<u32>>,
    pub(super) health: NodeHealth,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) isolates_users: bool,
    /// Whether the node has an RDMA port with a link.
    pub(super) has_rdma: bool,
    pub(super) active: Mutex<BTreeMap<Uid, Active>>,
}

/// An all-reduce after its first round.
pub(super) struct Active {
    process: Process,
    /// `None` once the second round has started.
    channel: Option<Channel>,
}

/// The GPUs that take part in an all-reduce.
#[derive(Clone, Default)]
struct Selection {
    /// The UUID of each GPU, by its index.
    uuids: BTreeMap<u32, String>,
    /// Why other GPUs are left out.
    note: Option<String>,
}

impl AllReduces {
    /// Runs a round in the background and sends its result to the leader.
    pub(super) fn answer(
        self: Arc<Self>,
        number: u64,
        round: &[u8],
        session: mpsc::Sender<wire::AgentMessage>,
        tasks: &Tasks,
    ) {
        let Ok(round) = serde_json::from_slice(round) else { return };
        let send = move |json: String| async move {
            let answer =
                wire::Answer { number, what: Some(wire::answer::What::AllReduce(json.into())) };
            let body = Some(wire::agent_message::Body::Answer(answer));
            // The send fails only if the session with the leader has ended.
            let _ = session.send(wire::AgentMessage { body }).await;
        };

        let spawner = tasks.clone();
        tasks.spawn(ALL_REDUCE, async move {
            match round {
                Round::Listen { token, job, with_job_variables } => {
                    let mut reply = self.listen(&token, job, with_job_variables, &spawner).await;
                    if job.is_none()
                        && let Ok(reply) = &reply
                    {
                        self.record_health(reply);
                    }
                    if let Ok(Reply::Ok(listening @ Listening { gpus: 1.., .. })) = &mut reply {
                        self.name_network(&token, listening).await;
                    }
                    send(encode(reply)).await;
                    tokio::time::sleep(PLAN_TIMEOUT).await;
                    self.active.lock().retain(|key, run| *key != token || run.channel.is_none());
                }
                Round::Run(plan) => send(self.run(&plan).await).await,
                Round::Cancel { token } => {
                    self.stop(&token).await;
                    send(encode(Ok(Reply::Ok(())))).await;
                }
            }
            Ok::<(), Infallible>(())
        });
    }

    async fn listen(
        &self,
        token: &Uid,
        job: Option<JobId>,
        with_job_variables: bool,
        tasks: &Tasks,
    ) -> Result<Reply<Listening>, Error> {
        let settings = job.map(|job| JobSettings::read(&*self.runtime, job));
        let mut selection = self.select_gpus(job, settings.as_ref());
        let mut settings = settings.unwrap_or_default();
        let is_own = |name: &str, value: &str| value_of(&self.variables, name) == Some(value);
        settings.variables.retain(|(name, value)| with_job_variables && !is_own(name, value));

        let mut job_failure = None;
        loop {
            let uses_gpus = !selection.uuids.is_empty();
            let (process, mut channel, setup) = self.start(selection.clone(), &settings, tasks)?;
            match channel.ask(json!(setup), NCCL_TIMEOUT).await {
                // A library that does not suit the machine may crash, which is no fault of the
                // node.
                Err(Error::Crashed) if uses_gpus => {
                    let note = format!("its GPUs are not checked: {}", Error::Crashed);
                    selection = Selection { note: Some(note), ..Selection::default() };
                }
                // The job's variables may be the cause, and must not close the node.
                Ok(Reply::FaultyGpu(reason)) if !settings.variables.is_empty() => {
                    process.stop().await;
                    settings.variables.clear();
                    job_failure = Some(format!("{reason}, but only with the job's variables"));
                }
                Ok(Reply::Ok(listening)) => {
                    if let Some(reason) = job_failure {
                        return Ok(Reply::WrongSums(reason));
                    }
                    let active = Active { process, channel: Some(channel) };
                    self.active.lock().insert(token.clone(), active);
                    return Ok(Reply::Ok(listening));
                }
                failure => return failure,
            }
        }
    }

    /// Adds NCCL's network to the node's note.
    async fn name_network(&self, token: &Uid, listening: &mut Listening) {
        let network = self.active.lock().get(token).map(|active| active.process.network.clone());
        if let Some(network) = network
            && let Some(text) = log::describe_network(network, self.has_rdma).await
        {
            let notes: Vec<String> = listening.note.take().into_iter().chain([text]).collect();
            listening.note = Some(notes.join("; "));
        }
    }

    /// Keeps a failure of the node's own GPUs as a fault, until all of them pass a check.
    fn record_health(&self, reply: &Reply<Listening>) {
        match reply {
            Reply::FaultyGpu(reason) => {
                self.health.set(Source::AllReduce, Some(Finding::of_all_reduce(reason)));
            }
            Reply::Ok(listening) if listening.gpus > 0 && listening.note.is_none() => {
                self.health.set(Source::AllReduce, None);
            }
            _ => {}
        }
    }

    /// Selects the job's own GPUs if they are known, and otherwise those that no other job holds.
    fn select_gpus(&self, job: Option<JobId>, settings: Option<&JobSettings>) -> Selection {
        let others = self.runtime.usage().into_iter().filter(|replica| Some(replica.id.job) != job);
        let taken: BTreeSet<u32> = others.flat_map(|replica| replica.gpus).collect();
        let lost = self.lost_gpus.borrow().clone();
        let machine = self.machine.borrow();
        if !machine.amd_gpus.is_empty() {
            let note = Some("its AMD GPUs are not checked".to_owned());
            return Selection { note, ..Selection::default() };
        }

        let mut uuids = BTreeMap::new();
        let mut left_out = BTreeMap::<_, Vec<_>>::new();
        for gpu in &machine.gpus {
            let reason = if settings.is_some_and(|job| !job.gpus.contains(&gpu.index)) {
                continue;
            } else if gpu.is_slice() {
                "NCCL does not run on MIG slices"
            } else if lost.contains(&gpu.index) {
                "lost or broken"
            } else if taken.contains(&gpu.index) {
                "in use by a job"
            } else {
                uuids.insert(gpu.index, gpu.uuid.clone());
                continue;
            };
            left_out.entry(reason).or_default().push(gpu.index.to_string());
        }
        let describe = |(reason, indices): (&str, Vec<String>)| match &indices[..] {
            [index] => format!("GPU {index} is not checked: {reason}"),
            _ => format!("GPUs {} are not checked: {reason}", indices.join(", ")),
        };
        let notes: Vec<String> = left_out.into_iter().map(describe).collect();
        Selection { uuids, note: (!notes.is_empty()).then(|| notes.join("; ")) }
    }

    fn start(
        &self,
        selection: Selection,
        job: &JobSettings,
        tasks: &Tasks,
    ) -> io::Result<(Process, Channel, Setup)> {
        fs::create_dir_all(&self.libraries)?;
        let links = tempfile::tempdir_in(&self.libraries)?;
        let mut search_path = links.path().as_os_str().to_owned();
        if let Some(inherited) = env::var_os("LD_LIBRARY_PATH").filter(|path| !path.is_empty()) {
            search_path.push(":");
            search_path.push(inherited);
        }

        let setup = Setup {
            gpus: selection.uuids.keys().copied().collect(),
            note: selection.note,
            links: links.path().to_owned(),
            job_environments: job.environments.clone(),
            environments_root: self.environments.clone(),
        };

        // NCCL flushes its log after each line only if it has opened the file itself.
        let log = value_of(&self.variables, "NCCL_DEBUG_FILE").unwrap_or("/dev/stdout");
        let mut command = Command::new("/proc/self/exe");
        let confinement =
            self.isolates_users.then(|| self.confine(&selection.uuids, job, links.path()));
        let confinement = confinement.transpose()?;
        match confinement {
            // The agent's other variables may hold credentials.
            Some(_) => command
                .env_clear()
                .envs(portable_variables(&self.variables))
                .envs(host_variables(&self.variables)),
            None => command.envs(self.variables.iter().cloned()),
        };

        command
            .args(["all-reduce", &self.address])
            .envs(job.variables.iter().cloned())
            .env("NCCL_DEBUG_FILE", log)
            // It would replace the address in the ncclUniqueId.
            .env_remove("NCCL_COMM_ID")
            // All ranks of the node are in one process, so NCCL before 2.24 would write straight
            // into their buffers. Those come from a pool, which other GPUs may not access.
            .env("NCCL_P2P_DIRECT_DISABLE", "1")
            .env("LD_LIBRARY_PATH", search_path)
            .env("CUDA_VISIBLE_DEVICES", Vec::from_iter(selection.uuids.into_values()).join(","));

        let is_verbose = log::is_verbose(&job.variables, &self.variables);
        if !is_verbose {
            command.envs(log::VARIABLES);
        }

        let (process, channel) =
            Process::spawn(command, confinement.as_ref(), links, is_verbose, tasks)?;
        Ok((process, channel, setup))
    }

    /// Confines a process to the job's account, or else to one that owns nothing, because it loads
    /// NCCL from packages that users have chosen.
    fn confine(
        &self,
        gpus: &BTreeMap<u32, String>,
        job: &JobSettings,
        links: &Path,
    ) -> io::Result<Confinement> {
        let anonymous = || Confinement::new(Account::anonymous(), Vec::new());
        let mut confinement = job.confinement.clone().unwrap_or_else(anonymous);
        ownership::give(links, &confinement.account)?;
        confinement.paths.extend([links.to_owned(), fs::canonicalize(&self.environments)?]);
        let cards = GpuOffer::new(&self.machine.borrow(), Topology::default(), true).cards;
        let selected = gpus.keys().filter_map(|gpu| cards.get(gpu));
        confinement.cards = match muster_machine::gpu_isolation_setting(&self.variables) {
            Ok(Some(false)) => (0..=u8::MAX.into()).collect(),
            _ => selected.map(|card| card.minor).collect(),
        };
        Ok(confinement)
    }

    async fn run(&self, plan: &Plan) -> String {
        let waiting = self.active.lock().get_mut(&plan.token).and_then(|run| run.channel.take());
        let Some(mut channel) = waiting else { return encode::<u64>(Err(Error::UnknownRound)) };
        let reply = channel.ask::<u64>(json!(plan), plan.limit()).await;
        if matches!(reply, Ok(Reply::Ok(_))) {
            self.stop(&plan.token).await;
        } else {
            // The leader should hear of the cause before the other nodes report its effects.
            self.active.lock().remove(&plan.token);
        }
        encode(reply)
    }

    /// Ends a process, and waits until it has released its GPUs.
    async fn stop(&self, token: &Uid) {
        let active = self.active.lock().remove(token);
        if let Some(active) = active {
            active.process.stop().await;
        }
    }
}

fn encode<T: Serialize>(reply: Result<Reply<T>, Error>) -> String {
    json!(reply.unwrap_or_else(|error| Reply::Err(error.to_string()))).to_string()
}
