//! The interpreters of a standby, from their start until they run a program or exit. Their own side
//! is in `python/_muster_hooks/standby`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use muster_model::ExitStatus;
use rustix::process::{Pid, Signal, getpgid, getpid, kill_process, kill_process_group};
use serde::Deserialize;

use super::Readiness;
use crate::children::Children;
use crate::machine::{processes, socket};
use crate::record::TRAINING_DIR;
use crate::spawn::Started;
use crate::training::{self, Connection};

/// The arguments with which Python plans the imports, and then becomes a standby interpreter. If it
/// does not find the standby's code, it runs an empty program.
pub(crate) const PLANNER_ARGUMENTS: [&str; 3] = ["-c", "", "muster-standby"];

const OTHER_CALL: &str = "Python was not called as in the previous start";
const FOLDER: &str = "standbys";
const SOCKET: &str = "shim.sock";
const MAX_CONNECTIONS: usize = 256;
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a started replica keeps interpreters that no process has asked for.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Message {
    Importing {
        module: String,
    },
    Ready,
    /// The program gains nothing from a standby.
    Unneeded {
        reason: String,
    },
    Unusable {
        reason: String,
    },
    /// A new process wants the interpreter to run its program.
    Use {
        pid: i32,
    },
    /// A new process differs from the interpreter.
    Refuse {
        pid: i32,
        reason: String,
    },
    /// A new process runs the script of an interpreter with other arguments.
    Missed,
    /// A program has changed something that its interpreter has already read.
    Outdated {
        reason: String,
    },
    /// A proxy has received a signal.
    Signal {
        number: i32,
        sender: i32,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Starting,
    Importing(String),
    Ready,
    Unneeded(String),
    Unusable(String),
    /// It runs, or has run, a program.
    Used,
}

impl State {
    fn is_waiting(&self) -> bool {
        matches!(self, Self::Starting | Self::Importing(_) | Self::Ready)
    }
}

#[derive(Debug)]
struct Interpreter {
    process: Started,
    state: State,
}

#[derive(Debug)]
pub(crate) struct Interpreters {
    folder: PathBuf,
    listener: UnixListener,
    /// By the pid of the other side.
    connections: BTreeMap<i32, Connection>,
    by_pid: BTreeMap<i32, Interpreter>,
    /// When the interpreters that are not ready are killed.
    import_deadline: Option<Instant>,
    /// When the interpreters that are not used are dismissed.
    use_deadline: Option<Instant>,
    /// When an interpreter last started a program.
    last_use: Option<Instant>,
    /// Why processes have started cold, for the job's events.
    pub(crate) refusals: Vec<String>,
    /// Why the replica has to start again, cold.
    pub(crate) outdated: Option<String>,
}

impl Interpreters {
    /// Installs the standby's code in a replica's directory, where each of its Pythons finds it.
    pub(crate) fn install(directory: &Path) -> io::Result<Self> {
        let folder = directory.join(TRAINING_DIR).join(FOLDER);
        fs::create_dir(&folder)?;
        let listener = socket::listen(&folder, SOCKET)?;
        listener.set_nonblocking(true)?;
        training::install_import_observer(directory)?;
        Ok(Self {
            folder,
            listener,
            connections: BTreeMap::new(),
            by_pid: BTreeMap::new(),
            import_deadline: Some(Instant::now() + IMPORT_TIMEOUT),
            use_deadline: None,
            last_use: None,
            refusals: Vec::new(),
            outdated: None,
        })
    }

    pub(crate) fn add(&mut self, process: Started, children: &mut Children) {
        let pid = process.pid.as_raw_pid();
        children.stand_ins.waiting.insert(pid);
        self.by_pid.insert(pid, Interpreter { process, state: State::Starting });
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let connections = self.connections.values().map(|connection| connection.stream.as_fd());
        connections.chain([self.listener.as_fd()])
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.import_deadline.into_iter().chain(self.use_deadline).min()
    }

    pub(crate) fn last_use(&self) -> Option<Instant> {
        self.last_use
    }

    pub(crate) fn readiness(&self) -> Readiness {
        let mut pending = None;
        let mut is_any_ready = false;
        let mut unneeded = "the replica runs no Python";
        for interpreter in self.by_pid.values() {
            match &interpreter.state {
                State::Unusable(reason) => return Readiness::Cold(reason.clone()),
                State::Unneeded(reason) => unneeded = reason,
                State::Starting => pending = Some("its standby is starting".to_owned()),
                State::Importing(module) => pending = Some(format!("its standby imports {module}")),
                State::Ready | State::Used => is_any_ready = true,
            }
        }
        match pending {
            Some(pending) => Readiness::NotYet(pending),
            None if is_any_ready => Readiness::Warm,
            None => Readiness::Cold(unneeded.to_owned()),
        }
    }

    /// Records that the generation starts. An interpreter that is not ready may hang, so nothing
    /// waits for it.
    pub(crate) fn open(&mut self) {
        self.kill_unready("had not finished");
        self.use_deadline = Some(Instant::now() + UNUSED_TIMEOUT);

        // The kernel would now kill the program together with an interpreter that it prefers.
        let score = fs::read("/proc/self/oom_score_adj").unwrap_or_default();
        for (pid, _) in self.by_pid.iter().filter(|(_, found)| found.state == State::Ready) {
            let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), &score);
        }
    }

    /// Lets the interpreters that run no program exit.
    pub(crate) fn dismiss(&mut self) {
        self.kill_unready("had not finished");
        self.use_deadline = None;
        for (pid, interpreter) in &self.by_pid {
            if interpreter.state.is_waiting() {
                let _ = fs::remove_file(self.folder.join(format!("{pid}.offer")));
                self.connections.remove(pid);
            }
        }
    }

    fn kill_unready(&mut self, problem: &str) {
        self.import_deadline = None;
        for interpreter in self.by_pid.values_mut() {
            let step = match &interpreter.state {
                State::Starting => "the start of its standby".to_owned(),
                State::Importing(module) => format!("`import {module}` in its standby"),
                _ => continue,
            };
            let _ = kill_process_group(interpreter.process.pid, Signal::KILL);
            interpreter.state = State::Unusable(format!("{step} {problem}"));
        }
    }

    /// Handles the exit of a child of the shim that is not one of its commands.
    pub(crate) fn record_exit(&mut self, pid: Pid, status: &ExitStatus, children: &mut Children) {
        let id = pid.as_raw_pid();
        if children.stand_ins.waiting.contains(&id) {
            // Its last message may say why.
            self.poll(children);
        }
        let Some(interpreter) = self.by_pid.get_mut(&id) else { return };

        if children.stand_ins.waiting.remove(&id) {
            let _ = kill_process_group(pid, Signal::KILL);
            let _ = fs::remove_file(self.folder.join(format!("{id}.offer")));
        }
        let reason = match &interpreter.state {
            State::Starting if status.is_success() => {
                Some("Python finds another `sitecustomize`, or ignores PYTHONPATH".to_owned())
            }
            State::Importing(module) => {
                Some(format!("its standby ended with {status} in `import {module}`"))
            }
            State::Starting | State::Ready => Some(format!("its standby ended with {status}")),
            State::Unneeded(_) | State::Unusable(_) | State::Used => None,
        };
        if let Some(reason) = reason {
            interpreter.state = State::Unusable(reason);
        }

        if let Some(proxy) = children.stand_ins.proxies.remove(&id) {
            let code = match status {
                ExitStatus::Signal(signal) => -i32::from(*signal),
                other => i32::from(other.code()),
            };
            self.reply(proxy, &code.to_string());
        }
    }

    /// Handles new messages and deadlines.
    pub(crate) fn poll(&mut self, children: &mut Children) {
        while let Ok((stream, _)) = self.listener.accept() {
            if let Ok(peer) = rustix::net::sockopt::socket_peercred(&stream)
                && self.connections.len() < MAX_CONNECTIONS
            {
                self.connections.insert(peer.pid.as_raw_pid(), Connection::new(stream));
            }
        }

        let mut lines = Vec::new();
        for (pid, connection) in &mut self.connections {
            lines.extend(connection.lines().into_iter().map(|line| (*pid, line)));
        }
        for (sender, line) in lines {
            if let Ok(message) = serde_json::from_slice(&line) {
                self.handle(sender, message, children);
            }
        }

        self.connections.retain(|_, connection| connection.is_open);
        for (pid, proxy) in &children.stand_ins.proxies {
            // Whoever killed the proxy meant the program.
            if !self.connections.contains_key(proxy) {
                let _ = kill_process_group(self.by_pid[pid].process.pid, Signal::KILL);
            }
        }

        let now = Instant::now();
        if self.import_deadline.is_some_and(|deadline| now >= deadline) {
            self.kill_unready(&format!("did not finish within {} s", IMPORT_TIMEOUT.as_secs()));
        }
        if self.use_deadline.is_some_and(|deadline| now >= deadline) {
            if self.by_pid.values().any(|interpreter| interpreter.state == State::Ready) {
                self.refusals.push(OTHER_CALL.into());
            }
            self.dismiss();
        }
    }

    fn handle(&mut self, sender: i32, message: Message, children: &mut Children) {
        match message {
            Message::Importing { module } => self.set_state(sender, State::Importing(module)),
            Message::Ready => self.set_state(sender, State::Ready),
            Message::Unneeded { reason } => self.set_state(sender, State::Unneeded(reason)),
            Message::Unusable { reason } => self.set_state(sender, State::Unusable(reason)),
            Message::Missed => self.refusals.push(OTHER_CALL.into()),
            Message::Outdated { reason } => self.outdated = Some(reason),
            Message::Use { pid } => self.hand_over(sender, pid, children),
            Message::Refuse { pid, reason } => {
                self.connections.remove(&pid);
                self.set_state(pid, State::Unusable(reason.clone()));
                self.refusals.push(reason);
            }
            Message::Signal { number, sender: origin } => {
                let mut proxies = children.stand_ins.proxies.iter();
                let Some((pid, _)) = proxies.find(|(_, proxy)| **proxy == sender) else { return };
                let Some(signal) = Signal::from_named_raw(number) else { return };
                let pid = self.by_pid[pid].process.pid;
                // The shim signals process groups, and so does a launcher that made one for a rank.
                let proxy = Pid::from_raw(sender);
                if origin == getpid().as_raw_pid() || getpgid(proxy).ok() == proxy {
                    processes::signal_program(pid, signal);
                } else {
                    let _ = kill_process(pid, signal);
                }
            }
        }
    }

    fn set_state(&mut self, pid: i32, state: State) {
        if let Some(interpreter) = self.by_pid.get_mut(&pid)
            && interpreter.state.is_waiting()
        {
            interpreter.state = state;
        }
    }

    /// Lets the interpreter `pid` run the program of `client`.
    fn hand_over(&mut self, client: i32, pid: i32, children: &mut Children) {
        let is_ready = self.by_pid.get(&pid).is_some_and(|found| found.state == State::Ready);
        // Before the generation has started, only an import can have started the client.
        if !is_ready || self.use_deadline.is_none() || !self.reply(pid, "start") {
            self.reply(client, "cold");
            return;
        }

        self.set_state(pid, State::Used);
        self.last_use = Some(Instant::now());
        children.stand_ins.waiting.remove(&pid);
        if children.replace_command(client, pid) {
            self.reply(client, "replaced");
        } else {
            children.stand_ins.proxies.insert(pid, client);
            self.reply(client, "proxy");
        }
    }

    /// Returns whether the line was sent.
    fn reply(&mut self, pid: i32, line: &str) -> bool {
        let Some(connection) = self.connections.get_mut(&pid) else { return false };
        connection.stream.write_all(format!("{line}\n").as_bytes()).is_ok()
    }
}
