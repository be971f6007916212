//! A cluster across simulated machines, set up as documented: with TLS and join tokens.

mod system;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) use self::system::Login;
use self::system::{System, child_of, environments_path};
use crate::binary::{Outcome, command_of, muster_binary};
use crate::cache::environments;
use crate::client::Client;
use crate::net::Net;
use crate::orphans::replica_processes;
use crate::skip;
use crate::wait::until;

const COORDINATOR_PORT: u16 = 7450;

/// A cluster in network namespaces. The first machines run coordinators, the next ones run agents,
/// and the last is a workstation.
#[derive(Debug)]
pub struct Machines {
    /// The network that connects the machines.
    pub net: Net,
    /// The system of each machine. Empty if the machines share the host's files and processes.
    systems: Vec<System>,
    directory: TempDir,
    coordinators: usize,
    agents: usize,
    daemons: Vec<Option<Child>>,
    /// Extra flags for coordinators started later.
    pub coordinator_flags: Vec<String>,
    /// Extra flags for agents started later.
    pub agent_flags: Vec<String>,
    /// The binary of the daemons that are started later.
    pub binary: PathBuf,
}

impl Machines {
    /// Starts the coordinators and agents and waits until all are connected. Records a skip and
    /// returns `None` if network namespaces cannot be created.
    pub fn start(coordinators: usize, agents: usize) -> Option<Self> {
        Self::start_with(coordinators, &[], agents, &[])
    }

    /// Like [`Machines::start`], with extra flags for the coordinators and the agents.
    pub fn start_with(
        coordinators: usize,
        flags: &[&str],
        agents: usize,
        agent_flags: &[&str],
    ) -> Option<Self> {
        Self::start_with_binary(muster_binary(), coordinators, flags, agents, agent_flags)
    }

    /// Like [`Machines::start_with`], but the daemons run another binary.
    pub fn start_with_binary(
        binary: &Path,
        coordinators: usize,
        flags: &[&str],
        agents: usize,
        agent_flags: &[&str],
    ) -> Option<Self> {
        let mut machines = Self::new(coordinators, agents)?;
        machines.binary = binary.to_owned();
        machines.coordinator_flags = flags.iter().map(ToString::to_string).collect();
        machines.agent_flags = agent_flags.iter().map(ToString::to_string).collect();
        machines.form_cluster();
        Some(machines)
    }

    /// Starts coordinators, and agents that isolate users. Each machine has a [`System`] of its
    /// own.
    pub(crate) fn start_separate(
        coordinators: usize,
        agents: usize,
        agent_flags: &[&str],
    ) -> Option<Self> {
        if !crate::has_programs(&["unshare", "setpriv", "pivot_root", "python3"]) {
            return None;
        }
        let mut machines = Self::new(coordinators, agents)?;
        machines.coordinator_flags = vec!["--gateway-listen=0.0.0.0:7447".to_owned()];
        machines.agent_flags = agent_flags.iter().map(ToString::to_string).collect();

        for machine in 0..=machines.workstation() {
            let root = machines.directory.path().join(format!("root-{machine}"));
            match System::boot(&machines.net, machine, &machines.hostname(machine), &root) {
                Ok(system) => machines.systems.push(system),
                Err(reason) => {
                    skip!(Machine, "machines cannot have their own files here ({reason})");
                    return None;
                }
            }
        }

        machines.form_cluster();
        Some(machines)
    }

    fn new(coordinators: usize, agents: usize) -> Option<Self> {
        let net = Net::new(coordinators + agents + 1)?;
        let directory = tempfile::Builder::new().prefix("muster-machines-").tempdir();
        Some(Self {
            net,
            systems: Vec::new(),
            directory: directory.expect("a temporary directory"),
            coordinators,
            agents,
            daemons: (0..coordinators + agents).map(|_| None).collect(),
            coordinator_flags: Vec::new(),
            agent_flags: Vec::new(),
            binary: muster_binary().clone(),
        })
    }

    /// Starts all daemons, and waits until they are connected.
    fn form_cluster(&mut self) {
        self.launch(0);
        until("the first coordinator answers", || {
            (self.at(0, &["status"]).code == 0).then_some(())
        });

        for machine in 1..self.coordinators {
            self.create_join_token(machine, "member");
            self.launch(machine);
        }
        self.wait_for_voters();

        for machine in self.agents() {
            self.create_join_token(machine, "agent");
            self.launch(machine);
        }
        until("all agents are connected", || {
            // Only the leader reports sessions.
            let statuses = self.coordinators().filter_map(|machine| self.status(machine));
            let connected = statuses.filter_map(|status| status["sessions"].as_u64()).next()?;
            (connected == self.agents as u64).then_some(())
        });
    }

    /// Returns the indices of the machines that run agents.
    pub fn agents(&self) -> std::ops::Range<usize> {
        self.coordinators..self.coordinators + self.agents
    }

    /// Returns the indices of the machines that run coordinators.
    pub fn coordinators(&self) -> std::ops::Range<usize> {
        0..self.coordinators
    }

    /// Returns the index of the machine that runs no daemon.
    pub fn workstation(&self) -> usize {
        self.coordinators + self.agents
    }

    fn hostname(&self, machine: usize) -> String {
        if machine < self.coordinators {
            format!("coordinator-{machine}")
        } else if machine < self.workstation() {
            format!("node-{machine}")
        } else {
            "workstation".to_owned()
        }
    }

    /// Returns a machine's data directory.
    pub fn data(&self, machine: usize) -> PathBuf {
        self.own_file(&format!("m{machine}"))
    }

    /// Returns the path that a machine uses for one of the cluster's files.
    fn own_file(&self, name: &str) -> PathBuf {
        if self.systems.is_empty() {
            return self.directory.path().join(name);
        }
        // Control groups are common to all machines, and are named after an agent's data
        // directory, so its path has to be unique.
        let cluster = self.directory.path().file_name().expect("a name");
        PathBuf::from(format!("/var/lib/{}-{name}", cluster.display()))
    }

    /// Returns the path at which the test reaches an absolute path of a machine.
    pub(crate) fn host_path(&self, machine: usize, path: &Path) -> PathBuf {
        match self.systems.get(machine) {
            Some(system) => system.host_path(path),
            None => path.to_owned(),
        }
    }

    /// Wraps `command` so that root runs it on a machine.
    pub fn on(&self, machine: usize, command: &Command) -> Command {
        match self.systems.get(machine) {
            Some(system) => system.wrap(Login::ROOT, command),
            None => self.net.on(machine, command),
        }
    }

    /// Wraps `command` so that a user runs it on a machine that has its own system.
    pub(crate) fn on_as(&self, machine: usize, login: Login, command: &Command) -> Command {
        self.systems[machine].wrap(login, command)
    }

    /// Returns a directory for the test's own files, which all machines share.
    pub fn shared(&self) -> &Path {
        self.directory.path()
    }

    fn token_file(&self, machine: usize) -> PathBuf {
        self.own_file(&format!("join-{machine}"))
    }

    /// Creates a join token for a machine and writes it to the machine's token file.
    fn create_join_token(&self, machine: usize, role: &str) {
        let created = self.at(0, &["token", "create", "--role", role]).ok();
        let file = self.host_path(machine, &self.token_file(machine));
        fs::write(&file, created.stdout).expect("the file system is writable");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600))
            .expect("the permissions can be set");
    }

    fn address(machine: usize) -> String {
        format!("{}:{COORDINATOR_PORT}", Net::address(machine))
    }

    /// Returns the URLs of all coordinators, separated by commas.
    pub fn servers(&self) -> String {
        let urls: Vec<String> = self
            .coordinators()
            .map(|machine| format!("https://{}", Self::address(machine)))
            .collect();
        urls.join(",")
    }

    /// Starts a machine's daemon.
    pub fn launch(&mut self, machine: usize) {
        self.launch_with(machine, &[]);
    }

    /// Like [`Machines::launch`], with extra environment variables.
    pub fn launch_with(&mut self, machine: usize, environment: &[(&str, &str)]) {
        let token = self.token_file(machine).to_string_lossy().into_owned();
        let mut command = self.base_command(&self.binary, machine);
        // Otherwise the machine's load would decide whether a test's restart is warm.
        command.env("MUSTER_STANDBY_AFTER", "never").envs(environment.iter().copied());
        if machine < self.coordinators {
            command.args(["coordinator", "--listen", &Self::address(machine)]);
            command.args(&self.coordinator_flags);
            if machine > 0 {
                command.args(["--join", &Self::address(0), "--join-token-file", &token]);
            }
        } else {
            command.args(["agent", "--server", &self.servers(), "--join-token-file", &token]);
            command.args(["--node-name", &self.hostname(machine)]);
            if self.systems.is_empty() {
                command.args(["--run-as", "root"]);
            } else {
                command.env("MUSTER_ENVIRONMENTS", environments_path());
                if !self.agent_flags.iter().any(|flag| flag.starts_with("--run-as")) {
                    command.arg("--isolate-users");
                }
            }
            command.args(&self.agent_flags);
        }

        let log = File::options()
            .create(true)
            .append(true)
            .open(self.directory.path().join(format!("m{machine}.log")))
            .expect("a log file");

        let child = self
            .on(machine, &command)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("muster starts");

        self.daemons[machine] = Some(child);
    }

    /// Builds a `muster` command that uses a machine's data directory.
    fn base_command(&self, binary: &Path, machine: usize) -> Command {
        let mut command = command_of(binary);
        command
            .env("MUSTER_DATA_DIR", self.data(machine))
            .env("MUSTER_ENVIRONMENTS", environments());
        command
    }

    /// Runs a command on a coordinator's machine, against only that coordinator.
    pub fn at(&self, machine: usize, arguments: &[&str]) -> Outcome {
        let mut command = self.base_command(muster_binary(), machine);
        command.args(arguments);
        Outcome::of(self.on(machine, &command).output().expect("muster runs"))
    }

    /// Runs a command on the first machine, with a client that knows all coordinators.
    pub fn muster(&self, arguments: &[&str]) -> Outcome {
        self.muster_on(0, arguments)
    }

    /// Runs a command on the given machine, with a client that knows all coordinators.
    pub fn muster_on(&self, machine: usize, arguments: &[&str]) -> Outcome {
        let mut command = self.client(machine);
        Outcome::of(self.on(machine, command.args(arguments)).output().expect("muster runs"))
    }

    /// Builds the command of a machine's client that knows all coordinators.
    pub fn client(&self, machine: usize) -> Command {
        // Other machines have no user credentials, so use those of the first coordinator.
        let owner = if machine < self.coordinators { machine } else { 0 };
        let mut command = self.base_command(muster_binary(), owner);
        command.env("MUSTER_SERVER", self.servers());
        command
    }

    fn wait_for_voters(&self) {
        until("all members vote", || {
            let list = self.at(0, &["members", "-o", "json"]);
            let items = (list.code == 0).then(|| list.json()["items"].as_array().cloned())??;
            let is_voter =
                |member: &&Value| matches!(member["role"].as_str(), Some("Leader" | "Voter"));
            (items.iter().filter(is_voter).count() == self.coordinators).then_some(())
        });
    }

    /// Returns a coordinator's status, or `None` if it does not respond.
    pub fn status(&self, machine: usize) -> Option<Value> {
        let status = self.at(machine, &["status", "-o", "json"]);
        (status.code == 0).then(|| status.json())
    }

    /// Waits until one of the given coordinators is the leader, and returns it.
    pub fn leader(&self, among: &[usize]) -> usize {
        until("a leader is elected", || {
            among.iter().copied().find(|machine| {
                let status = self.status(*machine);
                status.is_some_and(|status| {
                    status["member"] == status["leader"] && status["leader"] != 0
                })
            })
        })
    }

    /// Transfers leadership to a coordinator.
    pub fn transfer_leadership(&self, machine: usize) {
        until("leadership is transferred", || {
            let status = self.status(machine)?;
            if status["member"] == status["leader"] {
                return Some(());
            }
            // The transfer is rejected until the target has caught up.
            let _ = self.muster(&["members", "transfer", &status["member"].to_string()]);
            None
        });
    }

    /// Waits until all coordinators have applied the same log index, and asserts that their state
    /// digests match.
    pub fn wait_for_agreement(&self) {
        until("all coordinators agree", || {
            let states: Option<Vec<(u64, String)>> = self
                .coordinators()
                .map(|machine| {
                    let status = self.status(machine)?;
                    Some((status["appliedIndex"].as_u64()?, status["digest"].as_str()?.to_owned()))
                })
                .collect();
            let states = states?;
            let (index, digest) = states.first()?.clone();
            let is_same = states.iter().all(|(applied, _)| *applied == index);
            if is_same {
                let same = states.iter().all(|(_, other)| *other == digest);
                assert!(same, "coordinators differ at index {index}: {states:?}");
            }
            is_same.then_some(())
        });
    }

    /// Waits until a job is in a phase.
    pub fn wait_for_phase(&self, name: &str, phase: &str) -> Value {
        Client::new(|arguments| self.muster(arguments)).wait_for_phase(name, phase)
    }

    /// Waits until every agent's node is ready.
    pub fn wait_for_ready_nodes(&self) {
        until("all nodes are ready", || {
            let nodes = self.muster(&["nodes"]).stdout;
            (nodes.lines().filter(|line| line.contains(" Ready ")).count() == self.agents)
                .then_some(())
        });
    }

    /// Returns the PID of a machine's daemon.
    pub fn pid(&self, machine: usize) -> u32 {
        let pid = self.daemons[machine].as_ref().expect("it was started").id();
        if self.systems.is_empty() {
            return pid;
        }
        until("the daemon has entered its machine", || child_of(pid))
    }

    /// Returns whether a machine's daemon has exited.
    pub fn has_exited(&mut self, machine: usize) -> bool {
        let child = self.daemons[machine].as_mut().expect("it was started");
        child.try_wait().expect("the child can be awaited").is_some()
    }

    /// Sends a signal to a machine's daemon.
    pub fn signal(&self, machine: usize, signal: Signal) {
        kill_process(to_pid(self.pid(machine)), signal).expect("it runs");
        if signal == Signal::CONT {
            // On a machine with its own system, the wrapper has stopped along with the daemon.
            let wrapper = self.daemons[machine].as_ref().expect("it was started");
            kill_process(to_pid(wrapper.id()), signal).expect("it runs");
        }
    }

    /// Kills a machine's daemon with SIGKILL.
    pub fn kill(&mut self, machine: usize) {
        let mut child = self.daemons[machine].take().expect("it was started");
        if !self.systems.is_empty()
            && let Some(daemon) = child_of(child.id())
        {
            // The wrapper exits once the daemon is gone, which it may be already.
            let _ = kill_process(to_pid(daemon), Signal::KILL);
            let _ = kill_process(to_pid(child.id()), Signal::CONT);
        } else {
            child.kill().expect("the child can be killed");
        }
        child.wait().expect("the child can be awaited");
    }

    /// Returns the PIDs of the replica processes on a machine.
    pub fn replica_processes(&self, machine: usize) -> Vec<i32> {
        replica_processes(&self.data(machine))
    }

    /// Returns a machine's daemon log.
    pub fn log(&self, machine: usize) -> String {
        let path = self.directory.path().join(format!("m{machine}.log"));
        fs::read_to_string(path).unwrap_or_default()
    }

    fn logs(&self) -> String {
        let log = |machine| format!("--- machine {machine}\n{}", self.log(machine));
        (0..self.daemons.len()).map(log).collect()
    }
}

fn to_pid(id: u32) -> Pid {
    i32::try_from(id).ok().and_then(Pid::from_raw).expect("a pid")
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        for machine in 0..self.daemons.len() {
            if self.daemons[machine].is_some() {
                self.kill(machine);
            }
        }
        for machine in self.agents() {
            for pid in replica_processes(&self.data(machine)) {
                if let Some(pid) = Pid::from_raw(pid) {
                    let _ = kill_process(pid, Signal::KILL);
                }
            }
            crate::orphans::unmount_workspaces(&self.data(machine));
        }
    }
}
