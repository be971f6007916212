//! This node's part in the all-reduce that the leader runs to check nodes. Each all-reduce gets its
//! own `muster-nccl` process.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use muster_model::all_reduce::{NCCL_TIMEOUT, Plan, Round};
use muster_model::{JobId, Millis, Uid};
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::{mpsc, watch};

use crate::machine::Machine;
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
    Spawn(std::io::Error),
    #[error("its agent has restarted")]
    UnknownRound,
    #[error("the process has crashed; see the agent's log")]
    Crashed,
    #[error("no result within {0}")]
    Timeout(Millis),
}

pub(super) struct AllReduces {
    pub(super) address: String,
    /// A directory owned by the agent that holds symbolic links to libraries.
    pub(super) libraries: PathBuf,
    /// The agent's environment variables, including those that select the network interface.
    pub(super) variables: Vec<(String, String)>,
    pub(super) machine: watch::Receiver<Machine>,
    pub(super) lost_gpus: watch::Receiver<BTreeSet<u32>>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) listening: Mutex<BTreeMap<Uid, Process>>,
}

/// A `muster-nccl` process. It is killed on drop.
pub(super) struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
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
        let send = move |line: Result<String, Error>| async move {
            let json = line.unwrap_or_else(|error| json!({"Err": error.to_string()}).to_string());
            let answer =
                wire::Answer { number, what: Some(wire::answer::What::AllReduce(json.into())) };
            let body = Some(wire::agent_message::Body::Answer(answer));
            // The send fails only if the session with the leader has ended.
            let _ = session.send(wire::AgentMessage { body }).await;
        };
        tasks.spawn(ALL_REDUCE, async move {
            match round {
                Round::Listen { token, job } => {
                    send(self.listen(&token, job).await).await;
                    tokio::time::sleep(PLAN_TIMEOUT).await;
                    self.listening().remove(&token);
                }
                Round::Run(plan) => send(self.run(&plan).await).await,
            }
            Ok::<(), Infallible>(())
        });
    }

    fn listening(&self) -> MutexGuard<'_, BTreeMap<Uid, Process>> {
        self.listening.lock()
    }

    /// Returns the UUIDs of the GPUs that no other job holds. MIG slices are excluded because NCCL
    /// does not run on them.
    fn usable_gpus(&self, job: Option<JobId>) -> String {
        let others = self.runtime.usage().into_iter().filter(|replica| Some(replica.id.job) != job);
        let mut taken = self.lost_gpus.borrow().clone();
        taken.extend(others.flat_map(|replica| replica.gpus));
        let machine = self.machine.borrow();
        let usable =
            machine.gpus.iter().filter(|gpu| !gpu.is_slice() && !taken.contains(&gpu.index));
        usable.map(|gpu| &*gpu.uuid).collect::<Vec<_>>().join(",")
    }

    async fn listen(&self, token: &Uid, job: Option<JobId>) -> Result<String, Error> {
        let mut command = Command::new("/proc/self/exe");
        command
            .args(["all-reduce", &self.address])
            .envs(self.variables.iter().cloned())
            .env("LD_LIBRARY_PATH", muster_nccl::search_path(&self.libraries))
            .env("CUDA_VISIBLE_DEVICES", self.usable_gpus(job))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn().map_err(Error::Spawn)?;
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let mut process = Process { child, lines };
        let line = process.read_reply(NCCL_TIMEOUT).await?;
        self.listening().insert(token.clone(), process);
        Ok(line)
    }

    async fn run(&self, plan: &Plan) -> Result<String, Error> {
        let mut process = self.listening().remove(&plan.token).ok_or(Error::UnknownRound)?;
        let stdin = process.child.stdin.as_mut().expect("it is piped");
        // If the process has exited, reading its reply gives a more useful error.
        let _ = stdin.write_all(format!("{}\n", json!(plan)).as_bytes()).await;
        process.read_reply(plan.limit()).await
    }
}

impl Process {
    async fn read_reply(&mut self, timeout: Millis) -> Result<String, Error> {
        let read = async {
            while let Ok(Some(line)) = self.lines.next_line().await {
                if line.starts_with('{') {
                    return Ok(line);
                }
                tracing::info!(%line, "NCCL");
            }
            Err(Error::Crashed)
        };
        let read = tokio::time::timeout(Duration::from_millis(timeout.0), read).await;
        read.unwrap_or(Err(Error::Timeout(timeout)))
    }
}
