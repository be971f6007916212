//! Reports the health of the training, and the stacks of its processes.

use std::time::{Duration, Instant};

use muster_health::{NotFiniteLoss, REPORT_INTERVAL, ReplicaHealth};
use muster_model::ProcessRank;

use super::{Phase, Supervisor};
use crate::machine::processes;
use crate::protocol::{self, Report};
use crate::stacks::{self, Program};
use crate::training::StackRequest;
use crate::{log_error, warm};

/// A report has to fit into the buffer of the control socket.
const MAX_REPORT_BYTES: usize = 128 << 10;
/// Further requests get only the answers of the module.
const MAX_STACK_READERS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct HealthReporter {
    next_report: Option<Instant>,
    /// Whether the last report had any content, which the next one has to replace.
    has_reported: bool,
    stack_readers: Vec<std::thread::JoinHandle<()>>,
}

impl Supervisor {
    pub(super) fn health_deadline(&self) -> Option<Instant> {
        self.health.next_report
    }

    pub(super) fn poll_health(&mut self) {
        self.training.observers.admit(|pid| self.children.is_in_program(pid));
        self.poll_settings();
        if let Some(text) = self.training.observers.failure.take() {
            self.control.notice(text);
        }
        for request in std::mem::take(&mut self.training.stack_requests) {
            self.answer_stacks(request);
        }

        let now = Instant::now();
        let has_news = self.health.has_reported
            || !self.training.observers.is_empty()
            || self.not_finite_loss().is_some();
        if self.phase != Phase::Running || !has_news {
            self.health.next_report = None;
        } else if self.health.next_report.is_none_or(|at| at <= now) {
            self.report_health();
            let interval = Duration::from_millis(REPORT_INTERVAL.0);
            self.health.next_report = Some(Instant::now() + interval);
        }
    }

    /// Sends the final report, which precedes the exit report.
    pub(super) fn finish_health(&mut self) {
        self.poll_health();
        self.report_health();
    }

    fn not_finite_loss(&self) -> Option<NotFiniteLoss> {
        self.output.curves.as_ref()?.not_finite_loss()
    }

    fn report_health(&mut self) {
        if !self.launch.spec.role.pod.options().is_observed() {
            return;
        }
        let health = ReplicaHealth {
            processes: self.training.observers.report(Instant::now(), self.read_stack),
            not_finite_loss: self.not_finite_loss(),
        };
        let has_content = health != ReplicaHealth::default();
        if !std::mem::replace(&mut self.health.has_reported, has_content) && !has_content {
            return;
        }

        let report = Report::Health(Box::new(health));
        if protocol::line(&report).len() > MAX_REPORT_BYTES {
            let text = "it has too many training processes to report their health";
            return self.training.observers.fail(text);
        }
        self.control.send(&report);
    }

    /// Returns the Python processes of the job's program that are not launchers or workers.
    pub(super) fn python_programs(&self) -> Vec<Program> {
        let mut all = self.children.program_processes();
        if warm::is_offered(&self.launch) {
            all.extend(processes::warm_forks(&all));
        }
        if !self.monitors.is_empty() {
            let mut contained = processes::marked(&self.launch.marker);
            contained.retain(|process| all.iter().all(|other| other.pid != process.pid));
            all.extend(contained);
        }

        let known = self.training.observers.pids().chain(self.training.pids()).collect();
        stacks::programs(&all, &known)
    }

    fn answer_stacks(&mut self, request: StackRequest) {
        self.health.stack_readers.retain(|reader| !reader.is_finished());
        if self.health.stack_readers.len() >= MAX_STACK_READERS {
            return request.answer(|answers| answers);
        }

        let programs = self.python_programs();
        let rank = ProcessRank(self.launch.spec.id.rank.0);
        let reader = self.read_stack;
        let read = move || request.answer(|answers| stacks::read(reader, &programs, answers, rank));
        match std::thread::Builder::new().spawn(read) {
            Ok(thread) => self.health.stack_readers.push(thread),
            Err(error) => log_error(format_args!("cannot read stacks: {error}")),
        }
    }
}
