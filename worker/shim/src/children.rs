//! The processes that the shim started, and their descendants.
//!
//! The shim is a subreaper: an orphaned process becomes the shim's child, however it was forked. So
//! when the shim has no children, the replica has no processes left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use muster_disk::ProcessStat;
use muster_model::ExitStatus;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group, wait,
};

use crate::machine::cgroup::Groups;
use crate::machine::inspection;
use crate::machine::processes::{self, Process};
use crate::ranks::{Ranks, ScanSchedule};
use crate::recipients::{self, Recipients};
use crate::standby::StandIns;
use crate::terminations::Terminations;

/// The purpose of a child process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChildKind {
    /// An init container.
    Init,
    /// One of the main container's processes.
    Main,
    /// A sidecar container.
    Sidecar,
    /// The container that reports a trial's metrics, which may outlast the main container.
    Collector,
    /// Removes a container whose monitor was killed.
    Removal,
    /// The command of a probe.
    Probe,
    /// Checks that the main container can use its GPUs.
    GpuProbe,
    /// A program that a user runs in a container.
    Exec,
}

/// A child process that has exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExitedChild {
    /// Its pid, which is also the id of its process group.
    pub(super) pid: Pid,
    pub(super) role: ChildKind,
    /// The index of its container.
    pub(super) container: usize,
    pub(super) status: ExitStatus,
}

/// The result of one call of [`Children::reap`].
#[derive(Debug, Default)]
pub(super) struct Reaped {
    /// The exited processes that the shim itself started.
    pub(super) ended: Vec<ExitedChild>,
    /// The other children that have exited.
    pub(super) others: Vec<(Pid, ExitStatus)>,
    /// Whether any process has exited, including orphans.
    pub(super) any_ended: bool,
    /// Whether the shim has no descendants left.
    pub(super) nothing_left: bool,
}

#[derive(Debug, Default)]
pub(super) struct Children {
    /// The role and container index of each started process, by pid.
    started: BTreeMap<i32, (ChildKind, usize)>,
    terminations: Terminations,
    pub(super) stand_ins: StandIns,
    /// The stop signal of each container whose image overrides SIGTERM.
    pub(super) stop_signals: BTreeMap<usize, Signal>,
    /// The init process of the replica's PID namespace, if there is one. It adopts orphans, so the
    /// shim is not notified when they exit.
    namespace_init: Option<Pid>,
    /// When to check on those orphans again.
    next_check: Option<Instant>,
    ranks: Ranks,
    /// The pids of the remote shells that a Launcher runs here.
    remote_shells: BTreeSet<i32>,
    /// Their ranks, which have no part in the replica's exit status.
    remote_ranks: Ranks,
    /// Set while the shim looks for ranks.
    scans: Option<ScanSchedule>,
    /// The programs that were asked to save, by the pid of their command.
    saving: BTreeMap<i32, Saving>,
    /// Commands that have exited while their programs save. They count as running until then.
    outlived: Vec<ExitedChild>,
}

/// The programs behind a command that handle a signal which they were sent.
#[derive(Debug)]
struct Saving {
    programs: Vec<Process>,
    /// Whether the command got the signal, too, so that even its success may be premature.
    is_command_signalled: bool,
}

/// How often programs that have outlived their command are checked.
const OUTLIVING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often orphans in a PID namespace are checked while the replica terminates.
const ORPHAN_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Children {
    pub(super) fn add(&mut self, pid: Pid, role: ChildKind, container: usize) {
        self.started.insert(pid.as_raw_pid(), (role, container));
    }

    /// Records the init process of the replica's PID namespace, which adopts orphans.
    pub(super) fn leave_orphans_to(&mut self, namespace_init: Pid) {
        self.namespace_init = Some(namespace_init);
    }

    /// Whether a started process of this role still runs.
    pub(super) fn any(&self, role: ChildKind) -> bool {
        self.started.values().any(|(started, _)| *started == role)
    }

    pub(super) fn ranks(&self) -> &Ranks {
        &self.ranks
    }

    pub(super) fn remote_ranks(&self) -> &Ranks {
        &self.remote_ranks
    }

    /// Looks for ranks below a started process, too.
    pub(super) fn watch_remote_shell(&mut self, pid: Pid) {
        self.remote_shells.insert(pid.as_raw_pid());
    }

    /// Looks for new ranks if that is due, or stops looking.
    pub(super) fn watch_ranks(&mut self, is_wanted: bool) {
        if !is_wanted {
            self.scans = None;
            return;
        }
        let commands = self.commands();
        self.scans.get_or_insert_with(ScanSchedule::new).run(|| {
            let shim = getpid().as_raw_pid();
            let all = self.stand_ins.apply(processes::sample_descendants(shim), shim);
            let has_new_remote = self.remote_ranks.update(&all, &self.remote_shells);
            self.ranks.update(&all, &commands) || has_new_remote
        });
    }

    /// Returns the pids of the main container's processes.
    fn commands(&self) -> BTreeSet<i32> {
        let main = self.started.iter().filter(|(_, (role, _))| *role == ChildKind::Main);
        main.map(|(pid, _)| *pid).collect()
    }

    /// Returns all processes of the replica, parents first, and looks for ranks among them.
    fn list(&mut self) -> Vec<Process> {
        let all = self.descendants();
        self.ranks.update(&all, &self.commands());
        all
    }

    fn descendants(&self) -> Vec<Process> {
        let shim = getpid().as_raw_pid();
        self.stand_ins.apply(processes::descendants(shim), shim)
    }

    /// Returns the processes of the main container's commands, parents first.
    pub(super) fn main_processes(&self) -> Vec<Process> {
        let mut known = self.commands();
        let mut found = self.descendants();
        found.retain(|process| {
            let pid = process.pid.as_raw_pid();
            if known.contains(&process.parent) {
                known.insert(pid);
            }
            known.contains(&pid)
        });
        found
    }

    /// Whether a started process is a sidecar, a probe, a user's session or the like.
    fn is_beside_program(&self, pid: i32) -> bool {
        self.started.get(&pid).is_some_and(|(role, _)| *role != ChildKind::Main)
            && !self.remote_shells.contains(&pid)
    }

    /// Whether a process belongs to the main container's commands or to a Launcher's ranks.
    pub(super) fn is_in_program(&self, pid: i32) -> bool {
        let parent = |stat: &ProcessStat| ProcessStat::read(stat.parent);
        let mut lineage = std::iter::successors(ProcessStat::read(pid), parent);
        !lineage.any(|stat| self.is_beside_program(stat.group))
    }

    /// Returns the descendants that are [in the program](Self::is_in_program), parents first.
    pub(super) fn program_processes(&self) -> Vec<Process> {
        let mut others = BTreeSet::new();
        let mut found = self.descendants();
        found.retain(|process| {
            let is_other =
                others.contains(&process.parent) || self.is_beside_program(process.group);
            others.extend(is_other.then_some(process.pid.as_raw_pid()));
            !is_other
        });
        found
    }

    /// Makes the child `successor` a command of the main container, in place of `pid`. Returns
    /// `false` if `pid` is no such command, or has children that would be left behind.
    pub(super) fn replace_command(&mut self, pid: i32, successor: i32) -> bool {
        if !self.commands().contains(&pid) || !processes::sample_descendants(pid).is_empty() {
            return false;
        }
        if let Some(entry) = self.started.remove(&pid) {
            self.started.insert(successor, entry);
        }
        true
    }

    /// Reaps all processes that have exited.
    pub(super) fn reap(&mut self) -> Reaped {
        // Before the shim collects orphaned ranks, and again for those that ended meanwhile.
        self.ranks.collect();
        self.remote_ranks.collect();
        let mut reaped = self.wait_for_all();
        self.ranks.collect();

        let mut exited = std::mem::take(&mut self.outlived);
        exited.append(&mut reaped.ended);
        for child in exited {
            if self.is_outlived(&child) {
                self.outlived.push(child);
            } else {
                self.started.remove(&child.pid.as_raw_pid());
                self.saving.remove(&child.pid.as_raw_pid());
                self.remote_shells.remove(&child.pid.as_raw_pid());
                reaped.any_ended = true;
                reaped.ended.push(child);
            }
        }
        reaped
    }

    /// Whether the exit of a command would cut short the save of a program behind it.
    fn is_outlived(&self, command: &ExitedChild) -> bool {
        self.saving.get(&command.pid.as_raw_pid()).is_some_and(|saving| {
            let is_premature = saving.is_command_signalled || !command.status.is_success();
            is_premature && saving.programs.iter().any(Process::is_alive)
        })
    }

    fn wait_for_all(&mut self) -> Reaped {
        let mut reaped = Reaped::default();
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    reaped.any_ended = true;
                    self.terminations.forget(pid.as_raw_pid());
                    let known = self.started.get(&pid.as_raw_pid()).copied();
                    let Some(status) = exit_status_of(status) else { continue };
                    match known {
                        Some((role, container)) => {
                            reaped.ended.push(ExitedChild { pid, role, container, status });
                        }
                        None => reaped.others.push((pid, status)),
                    }
                }
                Ok(None) => {
                    let due = self.next_check.take_if(|at| Instant::now() >= *at);
                    reaped.any_ended |= due.is_some();
                    return reaped;
                }
                Err(Errno::INTR) => {}
                // ECHILD: there are no children.
                Err(_) => {
                    reaped.nothing_left = true;
                    return reaped;
                }
            }
        }
    }

    /// Makes [`terminate`](Self::terminate) send SIGINT to the programs of the main container that
    /// SIGTERM would kill. Those that still run at `terminate_at` get SIGTERM then.
    pub(super) fn prefer_interrupt(&mut self, terminate_at: Instant) {
        let all = self.list();
        let commands = self.started.iter().filter(|(_, (role, container))| {
            *role == ChildKind::Main
                && self.stop_signals.get(container).is_none_or(|signal| *signal == Signal::TERM)
        });
        let programs =
            commands.flat_map(|(pid, _)| recipients::of_interrupt(&all, *pid, &self.ranks));
        self.terminations.prefer_interrupt(programs.collect(), terminate_at);
    }

    /// Sends the container's stop signal (SIGTERM by default) to the process groups of started
    /// processes whose role matches `wanted`, and to the ranks that those have launched.
    pub(super) fn terminate(&mut self, wanted: impl Fn(ChildKind) -> bool) {
        let all = self.list();
        let mut signals = BTreeMap::new();
        for (pid, (role, container)) in self.started.iter().filter(|(_, (role, _))| wanted(*role)) {
            let signal = self.stop_signals.get(container).copied().unwrap_or(Signal::TERM);
            let members = recipients::of_command(&all, *pid, &self.ranks);
            signals.extend(members.iter().map(|member| (member.pid.as_raw_pid(), signal)));

            // A shell exits on the signal at once.
            let command = members.iter().find(|member| member.pid.as_raw_pid() == *pid);
            if *role == ChildKind::Main && command.is_some_and(inspection::is_shell) {
                let mut programs = Recipients::of(&all, *pid, &self.ranks, signal).programs;
                programs
                    .extend(members.iter().filter(|member| self.terminations.interrupts(member)));
                self.saving.insert(*pid, Saving { programs, is_command_signalled: true });
            }
        }
        let signal_of = |process: &Process| signals.get(&process.pid.as_raw_pid()).copied();
        self.terminations.send(&all, &self.ranks, signal_of);
    }

    /// Sends SIGTERM to the orphans of started processes. Exec sessions are killed, so that they do
    /// not delay termination.
    pub(super) fn terminate_orphans(&mut self) {
        for (pid, (role, _)) in &self.started {
            if let (ChildKind::Exec, Some(group)) = (role, Pid::from_raw(*pid)) {
                let _ = kill_process_group(group, Signal::KILL);
            }
        }
        let shim = getpid().as_raw_pid();
        let started = &self.started;
        let parents = [Some(shim), self.namespace_init.map(Pid::as_raw_pid)];
        let all = self.descendants();
        self.terminations.send(&all, &self.ranks, |process| {
            let is_orphan = parents.contains(&Some(process.parent));
            (is_orphan && !started.contains_key(&process.group)).then_some(Signal::TERM)
        });
        if let Some(namespace_init) = self.namespace_init {
            self.next_check = Some(Instant::now() + ORPHAN_POLL_INTERVAL);
            if processes::descendants(shim).iter().all(|process| process.pid == namespace_init) {
                let _ = kill_process(namespace_init, Signal::KILL);
            }
        }
    }

    /// Returns when [`poll`](Self::poll) must be called next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let scan = self.scans.as_ref().map(ScanSchedule::deadline);
        let outlived = self.outlived.first().map(|_| Instant::now() + OUTLIVING_POLL_INTERVAL);
        let ranks = self.ranks.deadline().into_iter().chain(self.remote_ranks.deadline()).min();
        [self.terminations.deadline(), ranks, self.next_check, scan, outlived]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn poll(&mut self) {
        self.terminations.poll(&self.ranks);
    }

    /// Sends a signal to the process groups of a container. `signal` chooses it by pid.
    pub(super) fn signal(&self, container: usize, signal: impl Fn(i32) -> Option<Signal>) {
        for (pid, _) in self.started.iter().filter(|(_, (_, index))| *index == container) {
            if let (Some(group), Some(signal)) = (Pid::from_raw(*pid), signal(*pid)) {
                processes::signal_program(group, signal);
            }
        }
    }

    /// Sends the signal that announces a stop to the programs of the main container that handle it.
    /// If a command has none, its whole process group gets it. `is_wanted` selects commands by pid.
    pub(super) fn request_save(&mut self, signal: Signal, is_wanted: impl Fn(i32) -> bool) {
        let all = self.list();
        for pid in self.commands().into_iter().filter(|pid| is_wanted(*pid)) {
            let Some(command) = Pid::from_raw(pid) else { continue };
            let Recipients { programs, shells } = Recipients::of(&all, pid, &self.ranks, signal);
            if programs.is_empty() {
                processes::signal_program(command, signal);
                continue;
            }

            for process in programs.iter().chain(&shells) {
                let _ = kill_process(process.pid, signal);
            }
            // The exit of a program that is the command itself ends its helpers, as always.
            if programs.iter().all(|program| program.pid != command) {
                let is_command_signalled = shells.iter().any(|shell| shell.pid == command);
                self.saving.insert(pid, Saving { programs, is_command_signalled });
            }
        }
    }

    /// Kills all control groups and descendants that exist at this moment. Repeat it until nothing
    /// is left. `signal` chooses the signal by pid, because monitors of containers must survive to
    /// end their container.
    pub(super) fn kill_everything(groups: &Groups, signal: impl Fn(i32) -> Option<Signal>) {
        groups.kill();
        for process in processes::descendants(getpid().as_raw_pid()) {
            if let Some(signal) = signal(process.pid.as_raw_pid()) {
                let _ = kill_process(process.pid, signal);
            }
        }
    }
}

fn exit_status_of(status: WaitStatus) -> Option<ExitStatus> {
    let byte = |number: i32| u8::try_from(number).unwrap_or(u8::MAX);
    if let Some(code) = status.exit_status() {
        return Some(ExitStatus::Code(byte(code)));
    }
    let signal = status.terminating_signal()?;
    Some(ExitStatus::Signal(byte(signal)))
}
