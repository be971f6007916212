//! Terminates the replica, from the first process exit to the exit status on disk.

use std::time::Instant;

use muster_model::{Exit, ExitStatus, Millis};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, kill_process_group};

use super::shutdown::{Action, Event, Replica};
use super::{Phase, Supervisor};
use crate::children::{ChildKind, ExitedChild};
use crate::failure::Failure;
use crate::log_error;
use crate::machine::cgroup::InheritedKills;
use crate::protocol::{Report, Stage};
use crate::record::{self, ExitRecord, MOUNTS_DIR};
use crate::signals::Received;
use crate::termination_log;

/// How often a failed write of the exit status is retried.
const WRITE_RETRY_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 300_000_000 };
/// How long a trial's collector may take to report after the main container has succeeded.
const COLLECTOR_TIMEOUT: Millis = Millis(60_000);

impl Supervisor {
    pub(super) fn handle_exit(&mut self, ended: &ExitedChild) {
        match ended.role {
            ChildKind::Init => self.init_ended(ended),
            ChildKind::Main => self.main_ended(ended),
            ChildKind::Probe => self.command_ended(ended),
            ChildKind::GpuProbe => self.gpu_probe_ended(ended),
            ChildKind::Sidecar if self.phase == Phase::Running => {
                let name = &self.container(ended.container).spec.name;
                let text = format!(
                    "container {name} has ended ({}) before the main container",
                    ended.status
                );
                self.control.notice(text);
                // A service would go on half broken for ever.
                let pod = &self.launch.spec.role.pod;
                if pod.is_service() && !ended.status.is_success() {
                    let grace = pod.termination_grace;
                    self.exit_status =
                        Some(self.classify_exit(ended.container, ended.status.clone()));
                    self.control.report(Report::Serving(false));
                    self.terminate(|role| role == ChildKind::Main, grace);
                }
            }
            ChildKind::Collector if !ended.status.is_success() && !self.shutdown.is_requested() => {
                let name = &self.container(ended.container).spec.name;
                let text = format!("the collector {name} has ended: {}", ended.status);
                self.control.notice(text);
            }
            ChildKind::Sidecar | ChildKind::Collector | ChildKind::Removal => {}
            ChildKind::Exec => self.execs.ended(ended.pid, &ended.status),
        }
    }

    pub(super) fn all_started_exited(&self) -> bool {
        [ChildKind::Init, ChildKind::Main, ChildKind::Sidecar, ChildKind::Collector]
            .into_iter()
            .all(|role| !self.children.any(role))
    }

    fn init_ended(&mut self, ended: &ExitedChild) {
        if !matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }
        // Kill its remaining processes, as far as they can be distinguished from those of other
        // containers.
        let _ = kill_process_group(ended.pid, Signal::KILL);
        self.launch.groups.kill_container(ended.container);
        if ended.status.is_success() {
            return self.next_init();
        }
        let status = self.classify_exit(ended.container, ended.status.clone());
        let name = &self.container(ended.container).spec.name;
        let text = format!("init container {name} has failed: {status}; its output is in the log");
        self.control.notice(text);
        // The program itself failed, as a main container can, so this is not a start failure.
        let status = status.of_init_container(&self.container(ended.container).spec.name);
        self.exit_status = self.exit_status.take().or(Some(status));
        self.kill();
    }

    fn main_ended(&mut self, ended: &ExitedChild) {
        let failed = !ended.status.is_success();
        let any_running = self.children.any(ChildKind::Main);
        if self.exit_status.is_none() && (failed || !any_running) {
            let status = self.blame_rank(ended.status.clone());
            let status = self.check_daemons(status);
            self.exit_status = Some(self.classify_exit(ended.container, status));
        }
        if !matches!(self.phase, Phase::Running | Phase::Stopping) {
            return;
        }
        let grace = self.launch.spec.role.pod.termination_grace;
        let has_succeeded = self.exit_status.as_ref().is_some_and(ExitStatus::is_success);
        if any_running && self.exit_status.is_some() {
            self.terminate(|role| role == ChildKind::Main, grace);
        } else if has_succeeded && self.children.any(ChildKind::Collector) {
            self.terminate(|role| role == ChildKind::Sidecar, grace.max(COLLECTOR_TIMEOUT));
        } else if !any_running && !self.all_started_exited() {
            self.terminate(|role| matches!(role, ChildKind::Sidecar | ChildKind::Collector), grace);
        } else if !any_running {
            self.terminate_orphans();
        }
    }

    /// Handles the orphans that remain after all started processes have exited. A shell exits on
    /// SIGTERM at once, but the program that it runs may not. After a stop order, orphans get the
    /// rest of the grace period.
    pub(super) fn terminate_orphans(&mut self) {
        self.dismiss_interpreters();
        if self.shutdown.is_requested() && self.shutdown.kill_at().is_some() {
            self.phase = Phase::Stopping;
            self.children.terminate_orphans();
        } else {
            self.kill();
        }
    }

    /// Sends SIGTERM to some processes, and SIGKILL to everything after the grace period.
    pub(super) fn terminate(&mut self, wanted: impl Fn(ChildKind) -> bool, grace: Millis) {
        if let Some(Action::Terminate { is_first }) =
            self.shutdown.handle(Event::Terminate(grace), Instant::now())
        {
            self.send_sigterm(wanted, is_first);
        }
    }

    fn send_sigterm(&mut self, wanted: impl Fn(ChildKind) -> bool, is_first: bool) {
        let has_failed = self.exit_status.as_ref().is_some_and(|status| !status.is_success());
        let is_after_failure =
            self.is_after_failure || (has_failed && !self.shutdown.is_requested());
        if is_after_failure && is_first && wanted(ChildKind::Main) {
            self.suspect_ranks(|_| true);
        }
        self.phase = Phase::Stopping;
        self.children.terminate(wanted);
    }

    /// Returns the exit status of a process, using its control group to distinguish an OOM kill
    /// from other SIGKILLs.
    pub(super) fn classify_exit(&mut self, container: usize, status: ExitStatus) -> ExitStatus {
        if status.is_success() || self.shutdown.is_forced() {
            return status;
        }
        // 137: a shell whose child was killed.
        let was_killed = matches!(status, ExitStatus::Signal(9) | ExitStatus::Code(137));
        if was_killed && self.has_run_out_of_memory(container) {
            return ExitStatus::OutOfMemory;
        }
        let kills = self.launch.groups.oom_kills(container);
        if kills > 0 {
            let origin = self.launch.spec.role.pod.options().origin();
            self.control.notice(format!(
                "{kills} processes{} were killed by the kernel because memory ran out",
                origin.container_phrase("of", &self.container(container).spec.name)
            ));
        }
        status
    }

    /// Whether a lack of memory explains a SIGKILL in a container.
    pub(super) fn has_run_out_of_memory(&self, container: usize) -> bool {
        match self.launch.groups.counted_oom_kills(container) {
            Some(kills) => kills > 0,
            None => self.inherited_kills.as_ref().is_some_and(InheritedKills::has_grown),
        }
    }

    /// Sends SIGTERM, and SIGKILL after the grace period.
    pub(super) fn stop(&mut self, grace: Millis) {
        self.handle_stop(Event::Stop(grace, self.replica()));
    }

    /// Like [`Self::stop`], but lets the program save first.
    pub(super) fn save_and_stop(&mut self, grace: Millis) {
        if grace != Millis(0) {
            self.training.trainers.stop();
        }
        self.handle_stop(Event::Order(grace, self.replica()));
    }

    pub(super) fn stop_by_force(&mut self) {
        self.stop(Millis(0));
        self.shutdown.handle(Event::Kill { is_forced: true }, Instant::now());
    }

    fn replica(&self) -> Replica {
        match self.phase {
            Phase::Running if self.training.trainers.is_save_requested() => Replica::Saving,
            Phase::Running => Replica::Running,
            _ if self.exit_status.is_some() => Replica::Ended,
            _ => Replica::Idle,
        }
    }

    fn handle_stop(&mut self, event: Event) {
        let is_unstarted = matches!(self.phase, Phase::Preparing { .. } | Phase::Ready);
        if is_unstarted {
            self.exit_status = Some(ExitStatus::NeverStarted);
        }
        match self.shutdown.handle(event, Instant::now()) {
            Some(Action::AwaitCheckpoint) => self.phase = Phase::Stopping,
            Some(Action::SendPreemptionSignal) => {
                self.send_preemption_signal();
                self.phase = Phase::Stopping;
            }
            Some(Action::Terminate { is_first }) => {
                self.dismiss_interpreters();
                if self.is_interrupted
                    && is_first
                    && let Some(kill_at) = self.shutdown.kill_at()
                {
                    let now = Instant::now();
                    self.children
                        .prefer_interrupt(now + kill_at.saturating_duration_since(now) / 2);
                }
                self.send_sigterm(|_| true, is_first);
                if is_unstarted && self.all_started_exited() {
                    self.kill();
                }
            }
            Some(Action::Kill) | None => {
                self.dismiss_interpreters();
                self.kill();
            }
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.exit_status = self.exit_status.take().or(Some(failure.into()));
        self.kill();
    }

    /// Sends SIGKILL to everything until nothing is left. The exit status stays what it is.
    pub(super) fn kill(&mut self) {
        if matches!(self.phase, Phase::Killing { .. } | Phase::Exited) {
            return;
        }
        let now = Instant::now();
        self.shutdown.handle(Event::Kill { is_forced: false }, now);
        self.phase = Phase::Killing { since: now, next_kill: now };
        self.reap();
    }

    /// Writes and reports the exit status once no process is left.
    pub(super) fn finish(&mut self) {
        if self.phase == Phase::Exited {
            return;
        }

        self.phase = Phase::Exited;
        // Accept an agent that has just connected, so that it gets all reports. Its orders no
        // longer apply.
        self.control.read();
        self.handle_events();
        self.send_progress(true);
        self.finish_training();

        let metrics = self.metrics.as_mut().map(|collector| &mut collector.metrics);
        if let Some(notice) = self.output.finish(metrics) {
            self.control.notice(notice);
        }

        let metrics = self.finish_metrics();
        let curves = self.finish_curves();
        self.finish_health();
        let outputs = self.collect_outputs();
        self.execs.finish();
        let is_store_unused = self.store.as_ref().is_some_and(|store| !store.has_accepted());
        if let Some(store) = self.store.take() {
            store.close();
        }

        // Only a main process that hangs in the kernel has no status.
        let status = self.exit_status.take().unwrap_or(ExitStatus::Signal(9));
        let status = self.excuse_warm_start(status);
        let has_failed = !status.is_success() && !self.shutdown.is_requested();
        if !self.shutdown.is_requested() {
            self.explain_default_processes(&status, is_store_unused);
        }
        if let Some(directory) = self.substitute_directory.take()
            && (has_failed || directory.may_have_files())
        {
            self.control.notice(directory.warning);
        }

        let exception = self.output.exception.take();
        let message = termination_log::read(&self.launch, &self.directory, &self.namespaces)
            .or_else(|| {
                if self.shutdown.is_requested() {
                    return None;
                }
                self.output.last_output.as_mut()?.last_lines()
            })
            .or(if has_failed { exception } else { None })
            .or_else(|| self.metrics.as_ref()?.metrics.telling_line(has_failed));

        let exit = Exit { status, after_stop: self.shutdown.is_requested(), message };
        // This completes the log, which readers use as soon as the exit is reported.
        self.deletions = None;
        let software = self.finish_software().map(Box::new);
        let record = ExitRecord { exit: exit.clone(), metrics, outputs, curves, software };
        let mut written = record::write_exit(&self.directory, &record);
        self.control.stage(Stage::Exited(exit.clone()));
        if let Err(error) = &written {
            log_error(format_args!("cannot write how the replica ended ({exit:?}): {error}"));
        }

        // If the disk is full, only the shim knows the status. It keeps running and reports it to
        // every agent that connects.
        if written.is_err() {
            // The replica's own files may have filled the disk.
            let _ = muster_disk::remove_tree(&self.directory.join(MOUNTS_DIR));
        }

        // A failed disk must not delay the machine's shutdown.
        while written.is_err() && self.directory.exists() && !self.is_terminating {
            let mut watched: Vec<PollFd<'_>> = self
                .control
                .descriptors()
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
                .collect();
            // Returns early when an agent connects, which gets its report at once.
            let _ = poll(&mut watched, Some(&WRITE_RETRY_INTERVAL));
            drop(watched);
            self.control.read();
            self.is_terminating =
                self.signals.read().into_iter().any(|signal| matches!(signal, Received::Terminate));
            written = record::write_exit(&self.directory, &record);
        }
    }
}
