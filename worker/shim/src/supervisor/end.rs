//! Ends the replica, from the first process that ends to the exit status on disk.

use std::fs;
use std::time::{Duration, Instant};

use muster_model::{Exit, ExitStatus, Millis};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, kill_process_group};

use super::{Phase, Supervisor};
use crate::children::{Ended, Role};
use crate::failure::Failure;
use crate::log_error;
use crate::protocol::Stage;
use crate::record::{self, EXIT, ExitRecord, MOUNTS};
use crate::termination_log;

/// How often writing the exit status is tried again.
const WRITE_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 300_000_000 };

impl Supervisor {
    pub(super) fn ended(&mut self, ended: &Ended) {
        match ended.role {
            Role::Init => self.init_ended(ended),
            Role::Main => self.main_ended(ended),
            Role::Probe => self.command_ended(ended),
            Role::Side if self.phase == Phase::Running => {
                let name = &self.container(ended.container).spec.name;
                let text = format!(
                    "container {name} has ended ({}) before the main container",
                    ended.status
                );
                self.control.notice(text);
            }
            Role::Side | Role::Removal => {}
            Role::Exec => self.execs.ended(ended.pid, &ended.status),
        }
    }

    pub(super) fn nothing_started(&self) -> bool {
        [Role::Init, Role::Main, Role::Side].into_iter().all(|role| !self.children.any(role))
    }

    fn init_ended(&mut self, ended: &Ended) {
        if !matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }
        // Processes that it left behind end with it, as far as they can be told from those of other containers.
        let _ = kill_process_group(ended.pid, Signal::KILL);
        self.launch.groups.kill_container(ended.container);
        if ended.status.is_success() {
            return self.next_init();
        }
        let status = self.out_of_memory(ended);
        let name = &self.container(ended.container).spec.name;
        let text = format!("init container {name} has failed: {status}; its output is in the log");
        self.control.notice(text);
        // The program failed by itself, as the main container may: this is no failed start.
        let status = status.of_init_container(&self.container(ended.container).spec.name);
        self.exit_status = self.exit_status.take().or(Some(status));
        self.kill();
    }

    fn main_ended(&mut self, ended: &Ended) {
        let failed = !ended.status.is_success();
        let left = self.children.any(Role::Main);
        if self.exit_status.is_none() && (failed || !left) {
            self.exit_status = Some(self.out_of_memory(ended));
        }
        if !matches!(self.phase, Phase::Running | Phase::Stopping) {
            return;
        }
        let grace = self.launch.spec.role.pod.termination_grace;
        if left && self.exit_status.is_some() {
            self.terminate(|role| role == Role::Main, grace);
        } else if !left && self.children.any(Role::Side) {
            self.terminate(|role| role == Role::Side, grace);
        } else if !left {
            self.end_rest();
        }
    }

    /// All that was started has ended, and may have left processes behind: a shell ends at once, and not the program that it
    /// runs. After an order to stop they have the rest of the grace period, too.
    pub(super) fn end_rest(&mut self) {
        if self.stopped_first && self.deadline.is_some() {
            self.phase = Phase::Stopping;
            self.children.terminate_rest();
        } else {
            self.kill();
        }
    }

    /// Sends SIGTERM to some processes, and SIGKILL to everything after the grace period.
    pub(super) fn terminate(&mut self, wanted: impl Fn(Role) -> bool, grace: Millis) {
        self.phase = Phase::Stopping;
        self.children.terminate(wanted);
        self.kill_after(grace);
    }

    pub(super) fn kill_after(&mut self, grace: Millis) {
        let at = Instant::now() + Duration::from_millis(grace.0);
        self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
    }

    /// The exit status of a process, with out of memory told from other uses of SIGKILL by its control group.
    fn out_of_memory(&mut self, ended: &Ended) -> ExitStatus {
        let status = ended.status.clone();
        if status.is_success() || self.killed {
            return status;
        }
        let kills = self.launch.groups.oom_kills(ended.container);
        if kills == 0 {
            return status;
        }
        match status {
            // 137: a shell whose child was killed.
            ExitStatus::Signal(9) | ExitStatus::Code(137) => ExitStatus::OutOfMemory,
            other => {
                let origin = self.launch.spec.role.pod.options().origin();
                self.control.notice(format!(
                    "{kills} processes{} were killed by the kernel because memory ran out",
                    origin.container_phrase("of", &self.container(ended.container).spec.name)
                ));
                other
            }
        }
    }

    pub(super) fn stop(&mut self, grace: Millis) {
        match self.phase {
            Phase::Killing { .. } | Phase::Exited => {}
            Phase::Preparing { .. } | Phase::Ready => {
                self.exit_status = Some(ExitStatus::NeverStarted);
                self.stopped_first = true;
                self.phase = Phase::Stopping;
                self.children.terminate(|_| true);
                self.kill_after(grace);
                if self.nothing_started() {
                    self.kill();
                }
            }
            Phase::Running => {
                self.stopped_first = true;
                self.phase = Phase::Stopping;
                self.children.terminate(|_| true);
                self.kill_after(grace);
            }
            // The others get SIGTERM, too, and the grace period may become shorter.
            Phase::Stopping => {
                if self.exit_status.is_none() {
                    self.stopped_first = true;
                }
                self.children.terminate(|_| true);
                self.kill_after(grace);
            }
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.exit_status = self.exit_status.take().or(Some(failure.into()));
        self.kill();
    }

    /// Sends SIGKILL to everything until nothing is left. The exit status stays what it is.
    pub(super) fn kill(&mut self) {
        self.deadline = None;
        if matches!(self.phase, Phase::Killing { .. } | Phase::Exited) {
            return;
        }
        let now = Instant::now();
        self.phase = Phase::Killing { since: now, again: now };
        self.reap();
    }

    /// Nothing is left: writes and reports how the replica ended.
    pub(super) fn finish(&mut self) {
        if self.phase == Phase::Exited {
            return;
        }
        self.phase = Phase::Exited;
        // Accepts an agent that has just connected, so that it gets all reports. Orders come too late.
        self.control.read();
        self.handle_events();
        self.send_progress(true);
        self.finish_training();
        let metrics = self.metrics.as_mut().map(|collector| &mut collector.metrics);
        if let Some(notice) = self.output.finish(metrics) {
            self.control.notice(notice);
        }
        let metrics = self.finish_measuring();
        let outputs = self.collect_outputs();
        self.execs.finish();
        if let Some(store) = self.store.take() {
            store.close();
        }
        // Only a main process that hangs in the kernel has no status.
        let status = self.exit_status.take().unwrap_or(ExitStatus::Signal(9));
        let has_failed = !status.is_success() && !self.stopped_first;
        let message = termination_log::read(&self.launch, &self.directory, &self.namespaces)
            .or(self.output.exception.take().filter(|_| has_failed));
        let exit = Exit { status, after_stop: self.stopped_first, message };
        let record = ExitRecord { exit: exit.clone(), metrics, outputs };
        let mut written = record::write(&self.directory, EXIT, &record);
        self.control.stage(Stage::Exited(exit.clone()));
        if let Err(error) = &written {
            log_error(format_args!("cannot write how the replica ended ({exit:?}): {error}"));
        }
        // On a full disk only the shim knows it. It stays, and reports it to every agent that connects.
        if written.is_err() {
            // Perhaps the replica's own files have filled it.
            let _ = fs::remove_dir_all(self.directory.join(MOUNTS));
        }
        while written.is_err() && self.directory.exists() {
            let mut watched: Vec<PollFd<'_>> = self
                .control
                .descriptors()
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
                .collect();
            // Returns early when an agent connects, which gets its report at once.
            let _ = poll(&mut watched, Some(&WRITE_INTERVAL));
            drop(watched);
            self.control.read();
            written = record::write(&self.directory, EXIT, &record);
        }
    }
}
