//! `muster slurm-task DIRECTORY`: the daemons of one node of a Slurm job.
//!
//! Each task of the job's step runs an agent, and the first also the coordinator. They end with the
//! job. The command that starts them reads their standard output, and writes to their input.

mod directory;
mod first;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead as _};
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use muster_agent::agent::{Access, Agent};
use muster_agent::runtime::Inheritance;
use muster_commands::connect::read_token;
use muster_commands::daemon::make_private;
use muster_commands::exit::Failure;
use muster_commands::slurm::messages::{self, FromTask, JOIN_TOKEN_FILE, ToTasks};
use muster_commands::slurm::{
    ALL_GPUS_ARGUMENT, DIRECT_ARGUMENT, TASK_COMMAND, accepts_connections, ignore_slurm_logs,
    not_started,
};
use muster_machine::Overrides;
use muster_service::{LogFormat, Signals, Supervisor, init_telemetry};
use muster_slurm::{Attempt, JobDirectory, step, variables};
use muster_trust::JoinToken;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use crate::startup::agent::{AGENT_TASK, start_failure};
use crate::startup::coordinator::Listeners;
use crate::startup::node_options::{self, Membership, Node, agent_config};
use crate::startup::supervision::{run_daemon, supervise_work};

/// How often a task that was told to stop looks whether the coordinator has.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The options of `muster up`, so that their defaults and variables apply.
#[derive(Debug, Parser)]
struct Options {
    #[command(flatten)]
    listeners: Listeners,
    #[command(flatten)]
    node: Node,
}

/// One task of the step.
struct Task {
    directory: JobDirectory,
    index: u32,
    inheritance: Arc<Inheritance>,
    /// The URL of the coordinator, once a command has sent it.
    coordinator: watch::Sender<Option<String>>,
    /// Notified when the time limit is announced.
    time_limit: Notify,
    /// Notified when a command cannot reach the coordinator.
    unreachable: Notify,
}

pub(crate) fn run(arguments: &[OsString]) -> Result<ExitCode, Failure> {
    let Some((path, options)) = arguments.split_first() else {
        return Err(Failure::usage(format!("usage: muster {TASK_COMMAND} DIRECTORY")));
    };
    let has_option = |name: &str| options.iter().any(|option| option == name);
    if !variables::has_named_gpus() && !has_option(ALL_GPUS_ARGUMENT) {
        // The node's GPUs may belong to other jobs, although the site does not hide them.
        let machine = muster_machine::detect(path.as_ref(), &Overrides::default());
        if machine.is_ok_and(|it| !it.gpus.is_empty() || !it.amd_gpus.is_empty()) {
            report(&FromTask::HiddenGpus);
        }
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(TASK_COMMAND).args(arguments).env("CUDA_VISIBLE_DEVICES", "");
        return Err(command.exec().into());
    }

    let index = if has_option(DIRECT_ARGUMENT) { Some(0) } else { step::node_index() };
    let Some((directory, index)) = JobDirectory::at(path.into()).zip(index) else {
        return Err(Failure::usage("only `muster run` starts this command, in a Slurm job"));
    };
    serve(directory, index).inspect_err(|failure| {
        report(&FromTask::Failed { message: format!("node {index}: {failure}") });
    })
}

fn serve(directory: JobDirectory, index: u32) -> Result<ExitCode, Failure> {
    let data = directory.node(index);
    make_private(&data)?;
    let log = File::options().create(true).append(true).open(data.join("daemon.log"))?;
    rustix::stdio::dup2_stderr(log).map_err(io::Error::from)?;
    let _telemetry = init_telemetry(std::env::var("MUSTER_LOG").ok().as_deref(), LogFormat::Text);

    ignore_slurm_logs(directory.attempt()?.iter().flat_map(Attempt::output_files));
    let own = node_options::variables();
    let task = Arc::new(Task {
        directory,
        index,
        inheritance: Arc::new(Inheritance::new(&own, variables::of_job(&own))),
        coordinator: watch::Sender::default(),
        time_limit: Notify::new(),
        unreachable: Notify::new(),
    });
    let reader = Arc::clone(&task);
    std::thread::spawn(move || reader.read_input());

    run_daemon(async {
        let signals = Signals::listen()?;
        // `#SBATCH --signal` sends one of these to all tasks.
        let mut first = signal(SignalKind::user_defined1())?;
        let mut second = signal(SignalKind::user_defined2())?;
        let announcements = async {
            loop {
                tokio::select! {
                    _ = first.recv() => {}
                    _ = second.recv() => {}
                }
                task.time_limit.notify_one();
            }
        };
        let daemons = async {
            if index == 0 {
                first::run(&task, signals).await
            } else {
                task.run_agent(signals).await
            }
        };
        tokio::select! {
            result = Box::pin(daemons) => result,
            never = announcements => never,
        }
    })
}

/// Sends a message to the command that has started the step.
fn report(message: &FromTask) {
    if let Err(error) = messages::send(io::stdout(), message) {
        warn!(%error, "the command that started this task has gone");
    }
}

impl Task {
    fn read_input(&self) {
        for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
            match serde_json::from_slice(&line) {
                Ok(ToTasks::Join { coordinator }) => {
                    self.coordinator.send_replace(Some(coordinator));
                }
                Ok(ToTasks::Variables { id, variables }) => self.inheritance.insert(id, variables),
                Ok(ToTasks::TimeLimit) => self.time_limit.notify_one(),
                Ok(ToTasks::Unreachable) => self.unreachable.notify_one(),
                // The error could quote a secret.
                Err(_) => warn!("a message from a command cannot be read"),
            }
        }
    }

    /// Returns the options for this node's daemons. The coordinator listens at `address`.
    fn options(&self, address: IpAddr) -> Result<Options, Failure> {
        let arguments = [
            TASK_COMMAND.to_owned(),
            format!("--node-name={}", JobDirectory::node_name(self.index)),
            format!("--listen={}", std::net::SocketAddr::new(address, 0)),
            "--http-listen=127.0.0.1:0".to_owned(),
            "--gateway-listen=127.0.0.1:0".to_owned(),
            // Other people have accounts on the node.
            "--tls".to_owned(),
            "--metrics-require-token".to_owned(),
        ];
        Options::try_parse_from(arguments).map_err(|error| Failure::usage(error.to_string()))
    }

    /// Starts the node's agent, and waits until it has a session with the coordinator.
    async fn start_agent(
        &self,
        node: &Node,
        membership: Membership,
        supervisor: &Supervisor,
    ) -> Result<(), Failure> {
        let data = self.directory.node(self.index);
        let mut config = agent_config(&data, node, membership, |_| None)?;
        config.new_host_name = muster_machine::default_node_name().ok();
        config.inheritance = Some(Arc::clone(&self.inheritance));
        let agent = Agent::open(config, supervisor.tasks().clone()).await;
        let agent = agent.map_err(|error| start_failure(&error))?;
        let connected = agent.connected();
        let running = async move { agent.run().await.map(|never| match never {}) };
        supervisor.tasks().spawn(AGENT_TASK, running);
        connected.await;
        report(&FromTask::Connected);
        Ok(())
    }

    /// Runs a task that has only an agent.
    async fn run_agent(&self, mut signals: Signals) -> Result<ExitCode, Failure> {
        let mut announced = self.coordinator.subscribe();
        let coordinator = tokio::select! {
            url = announced.wait_for(Option::is_some) => url.ok().and_then(|url| url.clone()),
            _ = signals.next() => None,
        };
        let Some(coordinator) = coordinator else { return Ok(ExitCode::SUCCESS) };

        let token = read_token(&self.directory.path.join(JOIN_TOKEN_FILE))?;
        let access = Access::Joined { token: Some(JoinToken::parse(&token).map_err(not_started)?) };
        let membership = Membership { coordinator: coordinator.clone(), access, address: None };
        let options = self.options(std::net::Ipv4Addr::LOCALHOST.into())?;
        let supervisor = Supervisor::new();
        self.start_agent(&options.node, membership, &supervisor).await?;

        let work = async {
            tokio::select! {
                _ = signals.next() => {}
                () = self.unreachable.notified() => {}
            }
            info!("stopping once the coordinator has, which may still be saving runs");
            let _ = tokio::task::spawn_blocking(move || {
                while accepts_connections(&coordinator) {
                    std::thread::park_timeout(STOP_POLL_INTERVAL);
                }
            })
            .await;
            Ok(())
        };
        supervise_work(supervisor, work).await
    }
}
