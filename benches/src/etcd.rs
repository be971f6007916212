//! Three members of etcd on this machine, with its default timeouts.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use muster_tests::{free_port, until};
use serde_json::Value;
use tempfile::TempDir;

/// Ports of one member.
#[derive(Debug, Clone, Copy)]
struct Ports {
    client: u16,
    peer: u16,
}

/// The certificate and key files that etcd's members present to clients.
#[derive(Debug, Clone)]
pub struct Keys {
    /// The certificate, PEM.
    pub certificate: PathBuf,
    /// The key, PEM.
    pub key: PathBuf,
}

/// A running etcd.
#[derive(Debug)]
pub struct Etcd {
    directory: TempDir,
    keys: Option<Keys>,
    ports: Vec<Ports>,
    members: Vec<Child>,
    /// The version that `etcd --version` prints.
    pub version: String,
    writes: u32,
}

impl Etcd {
    /// Starts three members without TLS and waits until they accept writes.
    ///
    /// # Errors
    /// Fails if etcd cannot be started.
    pub fn start() -> Result<Self, String> {
        Self::start_with(None)
    }

    /// Starts three members and waits until they accept writes. With `keys`, they use TLS to each
    /// other and to clients.
    ///
    /// # Errors
    /// Fails if etcd cannot be started.
    pub fn start_with(keys: Option<Keys>) -> Result<Self, String> {
        let output = Command::new("etcd").arg("--version").output();
        let output = output.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let version = text.lines().next().unwrap_or_default().replace(" Version:", "");
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let ports = (0..3).map(|_| Ports { client: free_port(), peer: free_port() }).collect();
        let mut etcd = Self { directory, keys, ports, members: Vec::new(), version, writes: 0 };
        for number in 0..3 {
            let child = etcd.spawn(number).map_err(|error| error.to_string())?;
            etcd.members.push(child);
        }
        until("etcd takes writes", || etcd.put().then_some(()));
        Ok(etcd)
    }

    fn spawn(&self, number: usize) -> std::io::Result<Child> {
        let scheme = if self.keys.is_some() { "https" } else { "http" };
        let url = |port: u16| format!("{scheme}://127.0.0.1:{port}");
        let cluster: Vec<String> = (0..3)
            .map(|number: usize| format!("m{number}={}", url(self.ports[number].peer)))
            .collect();
        let Ports { client, peer } = self.ports[number];
        let data = self.directory.path().join(format!("m{number}"));
        let mut command = Command::new("etcd");
        if let Some(Keys { certificate, key }) = &self.keys {
            command.arg("--cert-file").arg(certificate).arg("--key-file").arg(key);
            command.arg("--peer-auto-tls");
        }
        command
            .args(["--name", &format!("m{number}"), "--data-dir", &data.to_string_lossy()])
            .args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)])
            .args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)])
            .args(["--initial-cluster", &cluster.join(",")])
            .args(["--logger", "zap", "--log-level", "error"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
    }

    fn control(&self, arguments: &[&str]) -> Command {
        let endpoints: Vec<String> =
            self.ports.iter().map(|ports| format!("127.0.0.1:{}", ports.client)).collect();
        let mut command = self.etcdctl();
        command
            .args(["--endpoints", &endpoints.join(","), "--command-timeout", "500ms"])
            .args(["--dial-timeout", "500ms"])
            .args(arguments)
            .stderr(Stdio::null());
        command
    }

    fn etcdctl(&self) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3");
        if self.keys.is_some() {
            command.args(["--insecure-transport=false", "--insecure-skip-tls-verify"]);
        }
        command
    }

    fn put(&mut self) -> bool {
        self.writes += 1;
        let key = format!("round-{}", self.writes);
        let output = self.control(&["put", &key, "value"]).output();
        output.is_ok_and(|output| output.status.success())
    }

    /// Returns the index and status of each member that answers. A status includes the leader's ID.
    fn status(&self) -> Vec<(usize, Value)> {
        (0..3)
            .filter_map(|number| {
                let mut command = self.etcdctl();
                let endpoint = format!("127.0.0.1:{}", self.ports[number].client);
                command.args(["--endpoints", &endpoint]);
                command.args(["endpoint", "status", "-w", "json"]).stderr(Stdio::null());
                let output = command.output().ok().filter(|output| output.status.success())?;
                let list: Value = serde_json::from_slice(&output.stdout).ok()?;
                Some((number, list[0]["Status"].clone()))
            })
            .collect()
    }

    /// Where the leader's clients connect, HOST:PORT.
    pub fn leader_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[self.leader()].client)
    }

    fn leader(&self) -> usize {
        until("etcd has a leader and all its members", || {
            let statuses = self.status();
            let leader = statuses.iter().find(|(_, status)| {
                status["leader"] == status["header"]["member_id"] && status["leader"] != 0
            });
            if statuses.len() == 3 { leader.map(|(number, _)| *number) } else { None }
        })
    }

    /// Kills the leader and returns the time until the next write was acknowledged. Then restarts
    /// the member.
    pub fn fail_over(&mut self) -> Duration {
        let leader = self.leader();
        let start = Instant::now();
        self.members[leader].kill().expect("it is ours");
        self.members[leader].wait().expect("it is our child");
        while !self.put() {}
        let took = start.elapsed();
        self.members[leader] = self.spawn(leader).expect("it started before");
        took
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}
