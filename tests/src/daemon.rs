//! Runs coordinators and agents for a test.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::binary::{Outcome, command_of, muster};
use crate::cache::{cache, environments};
use crate::client::{Client, Times};
use crate::manifest::Job;
use crate::orphans::replica_processes;
use crate::port::free_port;
use crate::wait::until;

/// The flags with which an agent runs jobs as this process's account. Root has to ask for that.
pub fn own_account_flags() -> &'static [&'static str] {
    if rustix::process::geteuid().is_root() { &["--run-as", "root"] } else { &[] }
}

/// The role that a daemon runs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A coordinator and an agent in one process.
    Up,
    /// A coordinator.
    Coordinator,
    /// An agent.
    Agent,
}

/// A running daemon.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    role: Role,
}

/// A Muster instance under test: a temporary data directory and the daemons that run on it.
#[derive(Debug)]
pub struct Instance {
    directory: Option<TempDir>,
    data: PathBuf,
    grpc: u16,
    http: u16,
    daemons: Vec<Daemon>,
    /// Overrides the binary under test, for commands and for daemons started later.
    pub binary: Option<PathBuf>,
    /// Extra flags for the agent's next start.
    pub flags: Vec<String>,
    /// Extra flags for the coordinator's next start.
    pub coordinator_flags: Vec<String>,
    /// Extra environment variables for daemons started later.
    pub environment: Vec<(String, String)>,
    /// The coordinator addresses that clients and the agent use. Defaults to this instance's
    /// coordinator.
    pub servers: Option<String>,
    /// The token file of another instance, used instead of this instance's.
    pub token: Option<PathBuf>,
    keep: bool,
    scheme: &'static str,
}

impl Daemon {
    /// Kills the daemon with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) {
        self.child.kill().expect("the child can be killed");
        self.child.wait().expect("the child can be awaited");
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the daemon's role.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Sends a signal to the daemon.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw).expect("a pid");
        kill_process(pid, signal).expect("it runs");
    }

    fn terminate(&mut self) {
        // The pid of a daemon that has been awaited may belong to another test's process by now.
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }

        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // The daemon may have exited already.
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = self.child.wait();
    }
}

impl Instance {
    /// Creates an instance with an empty data directory and no daemons.
    pub fn new() -> Self {
        let directory = tempfile::Builder::new().prefix("muster-test-").tempdir();
        let directory = directory.expect("a temporary directory");
        let data = directory.path().to_path_buf();
        Self {
            directory: Some(directory),
            data,
            grpc: free_port(),
            http: free_port(),
            daemons: Vec::new(),
            binary: None,
            flags: Vec::new(),
            coordinator_flags: Vec::new(),
            environment: Vec::new(),
            servers: None,
            token: None,
            keep: false,
            scheme: "http",
        }
    }

    /// Starts a coordinator and an agent in one process, and waits until they are ready.
    pub fn up() -> Self {
        let mut instance = Self::new();
        instance.start(Role::Up);
        instance.wait_until_ready();
        instance
    }

    /// Like [`Instance::up`], with extra flags for the agent.
    pub fn up_with(flags: &[&str]) -> Self {
        let mut instance = Self::new();
        instance.flags = flags.iter().map(ToString::to_string).collect();
        instance.start(Role::Up);
        instance.wait_until_ready();
        instance
    }

    /// Starts a coordinator and an agent as separate processes, and waits until they are ready.
    pub fn up_separately() -> Self {
        let mut instance = Self::new();
        instance.start(Role::Coordinator);
        instance.wait_until_ready();
        instance.start(Role::Agent);
        instance.wait_for_node();
        instance
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Makes clients connect to this instance's coordinator with TLS.
    pub fn use_tls(&mut self) {
        self.scheme = "https";
    }

    /// Returns the gRPC addresses that clients use, separated by commas.
    pub fn server(&self) -> String {
        self.servers.clone().unwrap_or_else(|| self.own_server())
    }

    /// Returns the gRPC address of this instance's coordinator.
    pub fn own_server(&self) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.grpc)
    }

    /// Returns the coordinator's last applied log index and the digest of its state.
    pub fn applied(&self) -> Option<(u64, String)> {
        let outcome = self.muster(&["status", "-o", "json"]);
        let status = (outcome.code == 0).then(|| outcome.json())?;
        Some((status["appliedIndex"].as_u64()?, status["digest"].as_str()?.to_owned()))
    }

    /// Returns the HTTP address.
    pub fn http(&self) -> String {
        format!("127.0.0.1:{}", self.http)
    }

    fn program(&self) -> Command {
        self.binary.as_deref().map_or_else(muster, command_of)
    }

    /// Builds a client command for this instance's coordinator.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.program();
        command
            .args(arguments)
            .env("MUSTER_DATA_DIR", &self.data)
            .env("MUSTER_SERVER", self.server())
            .env("MUSTER_ENVIRONMENTS", environments());
        // Clients record there which member answered last. `env` needs the user's settings for pip.
        if arguments.first() != Some(&"env") {
            command.env("XDG_CONFIG_HOME", cache().join("config"));
        }
        if let Some(token) = &self.token {
            command.env("MUSTER_TOKEN_FILE", token);
        }
        command
    }

    /// Runs a client command to completion.
    pub fn muster(&self, arguments: &[&str]) -> Outcome {
        Outcome::of(self.command(arguments).output().expect("muster runs"))
    }

    fn client(&self) -> Client<impl Fn(&[&str]) -> Outcome> {
        Client::new(move |arguments| self.muster(arguments))
    }

    /// Returns an object, which must exist.
    #[track_caller]
    pub fn get(&self, kind: &str, name: &str) -> Value {
        self.client().get(kind, name)
    }

    /// Writes a manifest to a file in the data directory, and applies it.
    pub fn apply(&self, name: &str, manifest: &str) -> Outcome {
        let file = self.data.join(name);
        std::fs::write(&file, manifest).expect("the data directory is writable");
        self.client().apply(&file)
    }

    /// Applies a job, whose processes are marked as this instance's.
    pub fn submit(&self, job: Job) -> Outcome {
        self.client().apply(&job.write(self.data()))
    }

    /// Builds the command that starts a daemon.
    fn daemon_command(&self, role: Role) -> Command {
        let mut command = self.program();
        command.env("MUSTER_DATA_DIR", &self.data).env("MUSTER_ENVIRONMENTS", environments());
        // Otherwise the machine's load would decide whether a test's restart is warm.
        command.env("MUSTER_STANDBY_AFTER", "never");
        // Tests expect only simulated GPUs. Benchmarks, which are optimized, may use any.
        let has_stand_ins = self.environment.iter().any(|(name, _)| name == "LD_LIBRARY_PATH");
        if cfg!(debug_assertions) && !has_stand_ins && Path::new("/dev/nvidiactl").exists() {
            command.env("CUDA_VISIBLE_DEVICES", "");
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));

        let grpc = format!("127.0.0.1:{}", self.grpc);
        let http = format!("127.0.0.1:{}", self.http);
        match role {
            Role::Up => {
                command.args(["up", "--listen", &grpc, "--http-listen", &http]).args(&self.flags)
            }
            Role::Coordinator => {
                let listeners = ["coordinator", "--listen", &grpc, "--http-listen", &http];
                command.args(listeners).args(&self.coordinator_flags)
            }
            Role::Agent => {
                let server = ["agent", "--server", &self.server(), "--address", "127.0.0.1"];
                // Jobs that run as other accounts cannot enter a test's temporary directories.
                let has_choice = |flag: &String| flag == "--run-as" || flag == "--isolate-users";
                let account =
                    if self.flags.iter().any(has_choice) { &[] } else { own_account_flags() };
                command.args(server).args(&self.flags).args(account)
            }
        };

        if let Some(token) = &self.token {
            command.env("MUSTER_TOKEN_FILE", token);
        }
        command
    }

    /// Starts a daemon.
    pub fn start(&mut self, role: Role) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.data.join(format!("{role:?}.log").to_lowercase()))
            .expect("a log file");
        let child = self
            .daemon_command(role)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("muster starts");
        self.daemons.retain(|daemon| daemon.role != role);
        self.daemons.push(Daemon { child, role });
    }

    /// Returns the daemon with the given role.
    ///
    /// # Panics
    /// Panics if no such daemon was started.
    pub fn daemon(&mut self, role: Role) -> &mut Daemon {
        let found = self.daemons.iter_mut().find(|daemon| daemon.role == role);
        found.expect("it was started")
    }

    /// Kills a daemon with SIGKILL.
    pub fn kill(&mut self, role: Role) {
        self.daemon(role).kill();
    }

    /// Stops a daemon with SIGTERM and waits for it to exit.
    pub fn stop(&mut self, role: Role) {
        self.daemon(role).terminate();
    }

    /// Waits until the coordinator is ready.
    pub fn wait_until_ready(&self) {
        until("the coordinator is ready", || {
            self.get_http("/readyz").filter(|body| body == "ok\n")
        });
        if self.daemons.iter().any(|daemon| daemon.role == Role::Up) {
            self.wait_for_node();
        }
    }

    /// Waits until an agent has a session.
    pub fn wait_for_node(&self) {
        until("the agent is connected", || (self.sessions()? == 1).then_some(()));
    }

    /// Returns the number of connected agents. Queries every member, because only the leader knows.
    pub fn sessions(&self) -> Option<u64> {
        self.server().split(',').find_map(|server| {
            let status = self.muster(&["status", "--server", server, "-o", "json"]);
            (status.code == 0).then(|| status.json()["sessions"].as_u64())?
        })
    }

    /// Waits until every rank of a job is running, not just the master.
    pub fn wait_for_ranks(&self, name: &str) -> Value {
        until(&format!("all ranks of {name} run"), || {
            let job = self.job(name)?;
            let mut ranks = job["replicas"].as_array()?.iter();
            ranks.all(|rank| rank["phase"] == "Running").then_some(job)
        })
    }

    /// Sends an HTTP GET request, and returns the body if the status is 200.
    pub fn get_http(&self, path: &str) -> Option<String> {
        use std::io::{Read, Write};
        let mut stream = std::net::TcpStream::connect(self.http()).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
    }

    /// Returns a job's summary from `muster explain`.
    pub fn job(&self, name: &str) -> Option<Value> {
        self.client().job(name)
    }

    /// Returns the PyTorchJob object with this name.
    pub fn object(&self, name: &str) -> Value {
        self.get("pytorchjob", name)
    }

    /// Waits until a job is in a phase.
    pub fn wait_for_phase(&self, name: &str, phase: &str) -> Value {
        self.client().wait_for_phase(name, phase)
    }

    /// Waits until a job's logs contain `text` exactly `times` times, and returns them. A job
    /// succeeds when its master exits, which may be before the other ranks have written their
    /// output.
    pub fn wait_for_logs(&self, name: &str, text: &str, times: usize) -> String {
        self.client().wait_for_logs(name, text, Times::Exactly(times))
    }

    /// Keeps the data directory after the test, for inspection.
    pub fn keep(&mut self) {
        self.keep = true;
    }

    /// Returns the logs of all daemons, for failure messages.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for name in ["up.log", "coordinator.log", "agent.log"] {
            if let Ok(log) = std::fs::read_to_string(self.data.join(name)) {
                text.push_str(&format!("--- {name}\n{log}"));
            }
        }
        text
    }
}

impl Default for Instance {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.daemons.is_empty() {
            let pods = self.muster(&["get", "pods,events", "-A", "-o", "wide"]);
            eprintln!("{}{}", pods.stdout, pods.stderr);
        }
        for daemon in &mut self.daemons {
            daemon.terminate();
        }
        // Processes left by a failed test must not disturb the next test.
        for pid in replica_processes(&self.data) {
            if let Some(pid) = Pid::from_raw(pid) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        crate::orphans::unmount_workspaces(&self.data);
        if self.keep || std::thread::panicking() {
            eprintln!("kept for inspection: {}\n{}", self.data.display(), self.logs());
            if let Some(directory) = self.directory.take() {
                let _ = directory.keep();
            }
        }
    }
}
