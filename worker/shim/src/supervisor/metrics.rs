//! Collects and reports the replica's metrics and step outputs.

use std::fmt::Display;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use muster_model::{
    ExitStatus, HostPathKind, JobOrigin, Metric, MetricsSource, StepOutputs, VolumeSource,
};

use super::{Phase, Supervisor};
use crate::collector::{Collector, wall_clock};
use crate::events::Event;
use crate::image::User;
use crate::probe;
use crate::protocol::Report;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

impl Supervisor {
    /// Returns the listener for [`Self::serve_metrics`] if the program pushes its metrics.
    pub(super) fn start_metrics(&mut self) -> Option<TcpListener> {
        let spec = self.launch.spec.metrics.clone()?;
        match Collector::new(&spec) {
            Ok(collector) => self.metrics = Some(collector),
            Err(reason) => self.control.notice(format!("metrics are not read: {reason}")),
        }
        let has_engine = self.launch.containers[self.main_index()].engine.is_some();
        if has_engine && self.metrics.as_ref().is_some_and(Collector::reads_files) {
            self.metrics = None;
            self.control.notice(
                "metrics are not read: files in a container of an engine cannot be seen; let the \
                 program print them, or run the agent without --engine"
                    .into(),
            );
        }
        if spec.source != MetricsSource::Pushed {
            return None;
        }
        let bound = self.network.bind_metrics();
        let (listener, address) = bound.map_err(|error| self.refuse_pushes(&error)).ok()?;
        self.metrics_address = Some(address);
        Some(listener)
    }

    /// Starts a thread, so it must follow the creation of namespaces: only a process with a single
    /// thread can enter a user namespace.
    pub(super) fn serve_metrics(&mut self, listener: TcpListener) {
        let events = self.events.sender();
        let on_metrics = Box::new(move |values| events.send(Event::Pushed(values)));
        if let Err(error) = self.network.serve_metrics(listener, on_metrics) {
            self.refuse_pushes(&error);
        }
    }

    fn refuse_pushes(&mut self, reason: &dyn Display) {
        let text = format!("the program cannot send its metrics: {reason}; let it print them");
        self.control.notice(text);
    }

    /// Gives the image's user ownership of the directories that were created for a step's outputs.
    pub(super) fn chown_output_dirs(&self, user: &User) {
        if !self.metrics.as_ref().is_some_and(Collector::reads_at_end) || user.uid == 0 {
            return;
        }
        for volume in &self.launch.spec.role.pod.volumes {
            if let VolumeSource::HostPath { path, kind: HostPathKind::DirectoryOrCreate } =
                &volume.source
            {
                // If this fails, the program reports the path that it cannot write.
                let _ = std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid));
            }
        }
    }

    /// Returns the index of the main container, counting init containers first.
    pub(super) fn main_index(&self) -> usize {
        let pod = &self.launch.spec.role.pod;
        pod.init_containers.len() + pod.main
    }

    /// Records the values that the program has given to `muster.step`, or its framework has logged.
    fn record_steps(&mut self) {
        self.record_logged_values();
        for step in std::mem::take(&mut self.training.step_values) {
            self.record_step(&step);
            if let Some(collector) = &mut self.metrics {
                collector.metrics.step(wall_clock(), &step.values);
            }
        }

        if std::mem::take(&mut self.training.has_new_process)
            && let Some(recorder) = &mut self.output.curves
        {
            recorder.enter_training(self.training.trainers.round(), wall_clock());
        }
    }

    /// In a search from the command line, any curve can be a metric. A manifest keeps to the source
    /// that it names.
    fn follow_curves(&mut self, now: Instant, ended: bool) {
        if let (Some(collector), Some(recorder)) = (&mut self.metrics, &self.output.curves)
            && !collector.reads_at_end()
            && self.launch.spec.role.pod.options().origin() == JobOrigin::CommandLine
        {
            let is_due = collector.may_report(now, ended);
            collector.metrics.follow(recorder, is_due);
        }
    }

    /// Polls and reports metrics when they are due.
    pub(super) fn poll_metrics(&mut self) {
        self.record_steps();
        let main = self.main_index();
        let now = Instant::now();
        self.follow_curves(now, false);
        let is_running = self.phase == Phase::Running;
        let Some(collector) = &mut self.metrics else { return };
        if is_running && collector.is_due(now) {
            if collector.reads_files() {
                // A failure is retried at the next poll.
                let _ = self.namespaces.within(main, || collector.read_files());
            } else if let Some((port, path)) = collector.endpoint() {
                let path = path.to_owned();
                let events = self.events.sender();
                let _ = probe::spawn_thread(move || {
                    let until = Instant::now() + SCRAPE_TIMEOUT;
                    if let Ok(response) = probe::scrape("127.0.0.1", port, &path, until) {
                        events.send(Event::Scraped(response));
                    }
                });
            }
        }
        for notice in collector.take_notices() {
            self.control.notice(notice);
        }
        if let Some(metrics) = collector.take(now, false) {
            self.control.report(Report::Metrics(metrics));
        }
    }

    /// Reads and reports the outputs of a step of a pipeline, before the replica's end is reported.
    pub(super) fn collect_outputs(&mut self) -> Option<StepOutputs> {
        let main = self.main_index();
        let succeeded = self.exit_status.as_ref().is_some_and(ExitStatus::is_success);
        let collector = self.metrics.as_ref().filter(|collector| collector.reads_at_end())?;
        // For an engine container only the volumes are accessible.
        let has_engine = self.launch.containers[main].engine.is_some();
        let mounts = &self.launch.spec.role.pod.main_container().mounts;
        let volumes = self.namespaces.volumes();
        let find = |path: &str| {
            if !has_engine {
                return path.into();
            }
            mounts.iter().find_map(|mount| volumes.host_path(mount, path)).unwrap_or(path.into())
        };
        match self.namespaces.within(main, || collector.read_outputs(succeeded, find)) {
            Ok(outputs) => {
                self.control.report(Report::Outputs(outputs.clone()));
                Some(outputs)
            }
            Err(error) => {
                self.control.notice(format!("the step's outputs cannot be read: {error}"));
                None
            }
        }
    }

    /// Sends the final metrics report, which precedes the exit report. Returns all metrics.
    pub(super) fn finish_metrics(&mut self) -> Vec<Metric> {
        self.record_steps();
        self.finish_event_files();
        self.follow_curves(Instant::now(), true);
        let main = self.main_index();
        let Some(collector) = &mut self.metrics else { return Vec::new() };
        if collector.reads_files() {
            let read = self.namespaces.within(main, || collector.read_files_to_end());
            if let Err(error) = read {
                self.control.notice(format!("the last metrics cannot be read: {error}"));
            }
        }
        for notice in collector.take_notices() {
            self.control.notice(notice);
        }
        if let Some(metrics) = collector.take(Instant::now(), true) {
            self.control.report(Report::Metrics(metrics));
        }
        collector.metrics.all()
    }
}
