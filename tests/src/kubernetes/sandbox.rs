//! The Linux namespaces that hold a cluster, and the processes in them.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sched::{CloneFlags, setns};
use rustix::process::{Pid, Signal, kill_process};

use super::REPORTED_LOG_LINES;
use super::control_groups::{CGROUP_ROOT, ControlGroups, is_cgroup_v2};
use crate::binary::Outcome;
use crate::wait::until;

/// Directories with fixed names, in which the kubelet and containerd keep their state.
const PRIVATE_DIRECTORIES: [&str; 4] = ["/run", "/var/log", "/var/lib/kubelet", "/var/lib/cni"];
/// Settings of the whole machine that the kubelet writes when it starts.
const PROTECTED_SETTINGS: [&str; 6] = [
    "kernel/keys/root_maxbytes",
    "kernel/keys/root_maxkeys",
    "kernel/panic",
    "kernel/panic_on_oops",
    "vm/overcommit_memory",
    "vm/panic_on_oom",
];
/// Where containerd has a directory for each container.
const CONTAINER_STATE: &str = "run/containerd/io.containerd.runtime.v2.task/k8s.io";

/// Namespaces for the network, mounts, processes, the host name and control groups.
///
/// Their first process reads a pipe from this one. So all processes in them end when the test does,
/// even if it is killed.
#[derive(Debug)]
pub(super) struct Sandbox {
    holder: Child,
    groups: ControlGroups,
}

impl Sandbox {
    pub(super) fn new(hostname: &str) -> Result<Self, String> {
        let groups = ControlGroups::create().map_err(|error| format!("control groups: {error}"))?;
        let mut unshare = groups.command("unshare");
        unshare.args(["--net", "--mount", "--uts", "--cgroup", "--pid", "--mount-proc"]);
        // The shell reaps orphans while it waits for `cat`.
        unshare.args(["--kill-child", "sh", "-c", "echo ready; cat; exit"]);
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped());
        let holder = unshare.spawn().map_err(|error| error.to_string())?;
        let mut sandbox = Self { holder, groups };
        let mut line = String::new();
        let output = sandbox.holder.stdout.take().expect("a pipe");
        BufReader::new(output).read_line(&mut line).map_err(|error| error.to_string())?;
        if line != "ready\n" {
            return Err("unshare has failed".into());
        }
        sandbox.run(&["busybox", "hostname", hostname])?;
        sandbox.mount_private_files()?;
        sandbox.mount_control_groups()?;
        Ok(sandbox)
    }

    fn mount_private_files(&self) -> Result<(), String> {
        // The kubelet's mounts must propagate to containers. They do not leave the namespace.
        self.run(&["mount", "--make-rshared", "/"])?;
        for directory in PRIVATE_DIRECTORIES {
            self.run(&["mount", "-o", "X-mount.mkdir", "-t", "tmpfs", "tmpfs", directory])?;
        }
        for setting in PROTECTED_SETTINGS {
            let original = format!("/proc/sys/{setting}");
            let copy = format!("/run/{}", setting.replace('/', "."));
            self.run(&["cp", &original, &copy])?;
            self.run(&["mount", "--bind", &copy, &original])?;
        }
        Ok(())
    }

    /// Mounts the hierarchies again, which makes the cluster's control groups their roots.
    fn mount_control_groups(&self) -> Result<(), String> {
        self.run(&["umount", "--lazy", CGROUP_ROOT])?;
        if is_cgroup_v2() {
            return self.run(&["mount", "-t", "cgroup2", "cgroup2", CGROUP_ROOT]);
        }
        self.run(&["mount", "-t", "tmpfs", "tmpfs", CGROUP_ROOT])?;
        for controllers in self.groups.hierarchies() {
            let options = format!("{controllers},X-mount.mkdir");
            let target = format!("{CGROUP_ROOT}/{controllers}");
            self.run(&["mount", "-t", "cgroup", "-o", &options, "cgroup", &target])?;
        }
        Ok(())
    }

    fn namespace(&self, name: &str) -> String {
        format!("/proc/{}/ns/{name}", self.holder.id())
    }

    /// Builds a command that enters only the network.
    pub(super) fn network_command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace("net"))).arg("--").arg(program);
        command.stdin(Stdio::null());
        command
    }

    /// Builds a command that enters all namespaces. It starts in `/`.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.groups.command("nsenter");
        command.arg(format!("--target={}", self.holder.id()));
        command.args(["--net", "--mount", "--uts", "--cgroup"]);
        command.arg(format!("--pid={}", self.namespace("pid_for_children"))).arg("--").arg(program);
        command.stdin(Stdio::null());
        command
    }

    /// Runs a command line in all namespaces, and returns its error output if it fails.
    pub(super) fn run(&self, line: &[&str]) -> Result<(), String> {
        let output = self.command(line[0]).args(&line[1..]).output();
        let outcome = Outcome::of(output.map_err(|error| format!("nsenter: {error}"))?);
        match outcome.code {
            0 => Ok(()),
            _ => Err(format!("{}: {}", line.join(" "), outcome.stderr.trim())),
        }
    }

    pub(super) fn in_network<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let network = File::open(self.namespace("net")).expect("the cluster runs");
        let enter_and_work = || {
            setns(&network, CloneFlags::CLONE_NEWNET).expect("root may enter a network");
            work()
        };
        let result = std::thread::scope(|scope| scope.spawn(enter_and_work).join());
        // A scope unparks this thread when it ends, which would cut the caller's next pause short.
        std::thread::park_timeout(std::time::Duration::ZERO);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Returns the ids of all containers, including those that hold the namespaces of pods.
    pub(super) fn containers(&self) -> Vec<String> {
        let state = format!("/proc/{}/root/{CONTAINER_STATE}", self.holder.id());
        let entries = fs::read_dir(state).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Waiting closes the pipe. The holder exits once every other process is gone.
        let _ = self.holder.wait();
    }
}

/// A long-running program in a cluster's namespaces. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    /// The `nsenter` that has forked the program, and that exits as the program does.
    parent: Child,
    log: PathBuf,
    is_logged_on_failure: bool,
}

impl Process {
    /// Starts a command of [`Sandbox::command`], and appends its output to `log`.
    pub(super) fn spawn(command: &mut Command, log: PathBuf) -> Self {
        let file = File::options().create(true).append(true).open(&log);
        let file = file.expect("the file system is writable");
        command.stdout(file.try_clone().expect("a descriptor is free")).stderr(file);
        let parent = command.spawn().expect("nsenter is installed");
        Self { parent, log, is_logged_on_failure: false }
    }

    /// Makes a failing test print the end of the log.
    pub(super) fn logged_on_failure(mut self) -> Self {
        self.is_logged_on_failure = true;
        self
    }

    /// Returns the program's process id, or `None` if it has exited.
    pub fn pid(&mut self) -> Option<u32> {
        let children = format!("/proc/{0}/task/{0}/children", self.parent.id());
        until("the program starts or exits", || match self.exit_status() {
            Some(_) => Some(None),
            None => fs::read_to_string(&children).ok()?.trim().parse().ok().map(Some),
        })
    }

    /// Returns how the program has ended, or `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.parent.try_wait().expect("the child can be awaited")
    }

    /// Sends a signal to the program, unless it has exited.
    pub fn signal(&mut self, signal: Signal) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            let _ = kill_process(pid, signal);
            // The parent stops whenever the program does.
            if signal != Signal::STOP {
                let _ = kill_process(Pid::from_child(&self.parent), Signal::CONT);
            }
        }
    }

    /// Kills the program with SIGKILL, and waits until it is gone.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.parent.wait();
    }

    /// Returns what the program has printed.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the name of the log and its last lines.
    pub(super) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(REPORTED_LOG_LINES)..];
        format!("{}:\n{}", self.log.display(), tail.join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if self.is_logged_on_failure && std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}
