//! A sidecar and a training process, as they would run in one pod.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_tests::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;

const SIDECAR: &str = env!("CARGO_BIN_EXE_muster-sidecar");
pub(crate) const KEY: &str = "0123456789abcdef0123456789abcdef";
/// The job's folder on its volume.
pub(crate) const JOB_FOLDER: &str = "checkpoints/train-01234567";

/// The place of a pod in a gang of a master and a worker.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) volume: &'a Path,
    pub(crate) generation: u32,
    pub(crate) key: &'a str,
    /// `None` for the master.
    pub(crate) leader: Option<&'a Pod>,
}

pub(crate) struct Pod {
    directory: TempDir,
    command: Command,
    sidecar: Child,
    program: Command,
    process: Option<Child>,
    port: u16,
}

/// Starts the master and the worker.
pub(crate) fn gang(volume: &Path, generation: u32) -> [Pod; 2] {
    let place = Place { volume, generation, key: KEY, leader: None };
    let master = Pod::start(place);
    let worker = Pod::start(Place { leader: Some(&master), ..place });
    [master, worker]
}

/// Evaluates an expression in all pods at once, and returns the result on which they agree.
#[track_caller]
pub(crate) fn all(pods: &mut [Pod], expression: &str) -> String {
    for pod in pods.iter_mut() {
        pod.send(expression);
    }
    let results: Vec<String> = pods.iter_mut().map(Pod::result).collect();
    assert!(results.iter().all(|result| *result == results[0]), "{expression}: {results:?}");
    results[0].clone()
}

impl Pod {
    pub(crate) fn start(place: Place<'_>) -> Self {
        let directory = TempDir::new().unwrap();
        let path = directory.path();
        let rank = u32::from(place.leader.is_some());
        let config = json!({
            "directory": path,
            "generation": place.generation,
            "rank": rank,
            "roles": [{"name": "Master", "replicas": 1}, {"name": "Worker", "replicas": 1}],
            "port": 0,
            "leader": format!("127.0.0.1:{}", place.leader.map_or(0, |leader| leader.port)),
            "grace": 600_000,
            "loopback": true,
        });

        let mut command = Command::new(SIDECAR);
        command.args(["serve", &config.to_string()]).env("MUSTER_SIDECAR_KEY", place.key);
        let sidecar = command.stderr(File::create(path.join("log")).unwrap()).spawn().unwrap();
        let mut program = Command::new("python3");
        program
            .args(["-c", include_str!("rank.py"), &rank.to_string()])
            .current_dir(place.volume)
            .env("MUSTER_JOB", "train")
            .env("MUSTER_JOB_UID", "0123456789")
            .env("MUSTER_RANK", rank.to_string())
            .env("MUSTER_GANG_SIZE", "2")
            .env("MUSTER_GENERATION", place.generation.to_string())
            .env("MUSTER_SOCKET", path.join("training/socket"))
            .env("MUSTER_RECORD_SOCKET", path.join("record"))
            .env("MUSTER_ALLOW_EPHEMERAL_CHECKPOINTS", "1")
            .env("PYTHONPATH", path.join("training"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());

        let mut pod = Self { directory, command, sidecar, program, process: None, port: 0 };
        pod.port = pod.wait_for_log("Listening on port ").parse().unwrap();
        pod
    }

    fn log_path(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// Returns the rest of the first line of the sidecar's log that contains `text`.
    pub(crate) fn wait_for_log(&self, text: &str) -> String {
        until(&format!("the sidecar logs {text:?}"), || {
            let log = fs::read_to_string(self.log_path()).unwrap();
            Some(log.split_once(text)?.1.split_once('\n')?.0.to_owned())
        })
    }

    /// Starts to evaluate an expression in the training process, which is started if necessary.
    pub(crate) fn send(&mut self, expression: &str) {
        let process = self.process.get_or_insert_with(|| self.program.spawn().unwrap());
        writeln!(process.stdin.as_mut().unwrap(), "{expression}").unwrap();
    }

    pub(crate) fn result(&mut self) -> String {
        let output = self.process.as_mut().unwrap().stdout.as_mut().unwrap();
        let mut line = String::new();
        BufReader::with_capacity(1, output).read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    pub(crate) fn evaluate(&mut self, expression: &str) -> String {
        self.send(expression);
        self.result()
    }

    pub(crate) fn kill_process(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Does what the kubelet does once the program has ended.
    pub(crate) fn terminate_sidecar(&mut self) {
        kill_process(Pid::from_child(&self.sidecar), Signal::TERM).unwrap();
        assert!(self.sidecar.wait().unwrap().success());
    }

    pub(crate) fn wait_for_sidecar_to_fail(&mut self) {
        assert_eq!(self.sidecar.wait().unwrap().code(), Some(1));
    }

    pub(crate) fn restart_sidecar(&mut self) {
        self.sidecar = self.command.spawn().unwrap();
        self.wait_for_log("The sidecar was restarted");
    }

    /// Runs the sidecar's `preStop` hook.
    pub(crate) fn announce_stop(&self) {
        let status = Command::new(SIDECAR).arg("stop").arg(self.directory.path()).status();
        assert!(status.unwrap().success());
    }

    /// Sends bytes to the sidecar's port, and returns what arrives until the sidecar hangs up.
    pub(crate) fn call(&self, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        let mut response = String::new();
        let _ = stream.write_all(request).and_then(|()| stream.read_to_string(&mut response));
        response
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        let _ = self.sidecar.kill();
        let _ = self.sidecar.wait();
        self.kill_process();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.log_path()).unwrap_or_default());
        }
    }
}
