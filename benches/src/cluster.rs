//! A cluster to benchmark: one coordinator and some agents, each in its own process on this
//! machine.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use muster_tests::{environments, free_port, muster, own_account_flags, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// One coordinator and some agents.
#[derive(Debug)]
pub struct Cluster {
    directory: TempDir,
    server: String,
    http: String,
    daemons: Vec<Child>,
}

/// Runs a command to completion and returns its duration and output.
///
/// # Panics
/// If the command fails.
pub fn timed(command: &mut Command) -> (Duration, Output) {
    let start = Instant::now();
    let output = command.output().expect("the program is there");
    let took = start.elapsed();
    assert!(output.status.success(), "{command:?} failed: {output:?}");
    (took, output)
}

impl Cluster {
    /// Starts a coordinator and agents of the same capacity, and waits until all of them are
    /// connected.
    ///
    /// # Panics
    /// When they do not start.
    pub fn start(agents: usize, capacity: &str) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let server = format!("http://127.0.0.1:{}", free_port());
        let http = format!("127.0.0.1:{}", free_port());
        let mut cluster = Self { directory, server, http, daemons: Vec::new() };
        let coordinator = cluster.coordinator();
        cluster.daemons.push(coordinator);
        until("there is a token", || cluster.token().exists().then_some(()));
        for number in 1..=agents {
            let name = format!("n{number}");
            let data = cluster.data(&name);
            let mut arguments = vec!["agent", "--node-name", &name];
            arguments.extend(own_account_flags());
            if !capacity.is_empty() {
                arguments.extend(["--capacity", capacity]);
            }
            let agent = cluster.spawn(&data, &arguments);
            cluster.daemons.push(agent);
        }
        until("all agents are connected", || {
            let output = cluster.muster(&["status", "-o", "json"]).output().ok()?;
            let status: Value = serde_json::from_slice(&output.stdout).ok()?;
            (status["sessions"] == agents).then_some(())
        });
        cluster
    }

    /// Returns the cluster's temporary directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// The daemons' pids: the coordinator's, then the agents'.
    pub fn pids(&self) -> Vec<u32> {
        self.daemons.iter().map(Child::id).collect()
    }

    /// Returns a `muster` client command for this cluster.
    pub fn muster(&self, arguments: &[&str]) -> Command {
        let mut command = self.environment(muster(), &self.data("client"));
        command.args(arguments);
        command
    }

    fn environment(&self, mut command: Command, data: &Path) -> Command {
        command
            .env("MUSTER_DATA_DIR", data)
            .env("MUSTER_SERVER", &self.server)
            .env("MUSTER_TOKEN_FILE", self.token());
        if std::env::var_os("MUSTER_ENVIRONMENTS").is_none() {
            command.env("MUSTER_ENVIRONMENTS", environments());
        }
        command
    }

    fn data(&self, name: &str) -> PathBuf {
        let path = self.path().join(name);
        std::fs::create_dir_all(&path).expect("room for a directory");
        path
    }

    fn token(&self) -> PathBuf {
        self.path().join("coordinator/token")
    }

    fn coordinator(&self) -> Child {
        let listen = self.server.trim_start_matches("http://");
        let arguments = ["coordinator", "--listen", listen, "--http-listen", &self.http];
        self.spawn(&self.data("coordinator"), &arguments)
    }

    /// Kills and restarts the coordinator. Returns the time until it was ready.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn recover(&mut self) -> Duration {
        self.daemons[0].kill().expect("it is ours");
        self.daemons[0].wait().expect("it is our child");
        let start = Instant::now();
        self.daemons[0] = self.coordinator();
        until("the coordinator is ready", || self.is_ready().then_some(()));
        start.elapsed()
    }

    fn is_ready(&self) -> bool {
        let ask = || -> std::io::Result<bool> {
            let mut stream = TcpStream::connect(&self.http)?;
            stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n")?;
            let mut start = [0; 12];
            stream.read_exact(&mut start)?;
            Ok(start.ends_with(b" 200"))
        };
        ask().unwrap_or(false)
    }

    /// Returns the coordinator's URL.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Its HTTP API, as HOST:PORT.
    pub fn http(&self) -> &str {
        &self.http
    }

    /// Returns the coordinator's token.
    ///
    /// # Panics
    /// If there is none yet.
    pub fn secret(&self) -> String {
        std::fs::read_to_string(self.token()).expect("a token").trim().to_owned()
    }

    fn spawn(&self, data: &Path, arguments: &[&str]) -> Child {
        let mut command = self.environment(muster(), data);
        if arguments[0] == "coordinator" {
            command.env_remove("MUSTER_SERVER").env_remove("MUSTER_TOKEN_FILE");
        }
        // Jobs run in the parent directory, and a log of another name would count as their output.
        let log = std::fs::File::create(data.join("daemon.log")).expect("room for a log");
        let child = command.args(arguments).stdout(Stdio::null()).stderr(log).spawn();
        child.expect("muster starts")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for daemon in &mut self.daemons {
            if let Some(pid) = i32::try_from(daemon.id()).ok().and_then(Pid::from_raw) {
                // The daemon may already have exited.
                let _ = kill_process(pid, Signal::TERM);
            }
            let _ = daemon.wait();
        }
    }
}
