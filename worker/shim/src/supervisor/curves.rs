//! Records and reports the curves of the replica.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use muster_agent_core::training::sanitize_text;
use muster_model::Rank;
use muster_model::curves::{Axis, CurveReport};

use super::Supervisor;
use crate::collector::wall_clock;
use crate::curves::event_files::{EventFileWatcher, Finding, SearchScope};
use crate::curves::points::MAX_POINT_BYTES;
use crate::curves::{Measurement, Recorder, Source};
use crate::protocol::Report;
use crate::training::StepValues;

/// A replica that ends sooner has not even imported a library that writes event files.
const WATCH_DELAY: Duration = Duration::from_millis(200);
const FINDINGS_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the search for event files.
#[derive(Debug, Default)]
pub(super) enum EventFiles {
    #[default]
    Ignored,
    Awaited {
        started: SystemTime,
        until: Instant,
    },
    Watched {
        watcher: EventFileWatcher,
        next_poll: Instant,
    },
}

impl Supervisor {
    /// Starts recording, if this is the replica whose values stand for the job.
    pub(super) fn start_curves(&mut self) {
        let spec = &self.launch.spec;
        let pod = &spec.role.pod;
        let is_measured = spec.id.rank == Rank(0) || spec.metrics.is_some();
        if !is_measured || pod.is_service() || !pod.options().records_curves() {
            return;
        }

        let mut recorder = Recorder::new(&self.launch.log.file, MAX_POINT_BYTES);
        recorder.continues_curves = spec.fence.generation.0 > 1 + spec.downloads.spent_generations;
        self.output.curves = Some(recorder);
        if self.launch.containers[self.main_index()].engine.is_none() {
            let until = Instant::now() + WATCH_DELAY;
            self.event_files = EventFiles::Awaited { started: SystemTime::now(), until };
        } else if pod.options().event_files().is_some() {
            self.control.notice(
                "event files are not read: files in a container of an engine cannot be seen; let \
                 the program print its values, or run the agent without --engine"
                    .into(),
            );
        }
    }

    pub(super) fn record_step(&mut self, StepValues { step, values }: &StepValues) {
        let Some(recorder) = &mut self.output.curves else { return };
        let at = wall_clock();
        let position = Some((Axis::Step, step.0));
        for (name, value) in values {
            if let Ok(value) = value.parse() {
                let measurement = Measurement { source: Source::Step, position, at, value };
                recorder.record(&sanitize_text(name), measurement);
            }
        }
    }

    pub(super) fn record_logged_values(&mut self) {
        let values = std::mem::take(&mut self.training.observers.logged);
        let Some(recorder) = &mut self.output.curves else { return };
        for logged in values {
            if let Ok(value) = logged.value.parse() {
                let name = sanitize_text(&logged.name);
                recorder.record_logged(&name, logged.step, wall_clock(), value);
            }
        }
    }

    pub(super) fn curves_deadline(&self) -> Option<Instant> {
        let files_at = match &self.event_files {
            EventFiles::Ignored => None,
            EventFiles::Awaited { until, .. } => Some(*until),
            EventFiles::Watched { next_poll, .. } => Some(*next_poll),
        };
        self.output.curves.as_ref()?.deadline().into_iter().chain(files_at).min()
    }

    pub(super) fn poll_curves(&mut self) {
        // A model version of the checkpoint takes its metrics from the summary.
        if std::mem::take(&mut self.training.has_begun_checkpoint)
            && let Some(recorder) = &mut self.output.curves
        {
            recorder.report_soon();
        }

        let now = Instant::now();
        match &mut self.event_files {
            &mut EventFiles::Awaited { started, until } if until <= now => {
                self.watch_event_files(started);
            }
            EventFiles::Watched { watcher, next_poll } if *next_poll <= now => {
                let findings: Vec<Finding> = watcher.take().collect();
                *next_poll = now + FINDINGS_INTERVAL;
                for finding in findings {
                    self.handle_finding(finding);
                }
            }
            _ => {}
        }

        let report = self.output.curves.as_mut().and_then(|recorder| recorder.poll(now));
        self.send_curves(report);
    }

    /// Reads the event files to their end.
    pub(super) fn finish_event_files(&mut self) {
        if let EventFiles::Awaited { started, .. } = self.event_files
            && self.launch.spec.role.pod.options().event_files().is_some()
        {
            self.watch_event_files(started);
        }
        if let EventFiles::Watched { watcher, .. } = std::mem::take(&mut self.event_files) {
            watcher.finish(|finding| self.handle_finding(finding));
        }
    }

    /// Sends and returns the final report, which precedes the exit report.
    pub(super) fn finish_curves(&mut self) -> Option<CurveReport> {
        let report = self.output.curves.as_mut()?.finish();
        self.send_curves(report.clone());
        report
    }

    fn watch_event_files(&mut self, started: SystemTime) {
        self.event_files = match self.search_scope(started).and_then(EventFileWatcher::start) {
            Ok(watcher) => EventFiles::Watched { watcher, next_poll: Instant::now() },
            Err(error) => {
                self.control.notice(format!("event files are not read: {error}"));
                EventFiles::Ignored
            }
        };
    }

    fn search_scope(&self, started: SystemTime) -> std::io::Result<SearchScope> {
        let pod = &self.launch.spec.role.pod;
        let mounts = pod.main_container().mounts.iter().filter(|mount| !mount.read_only);
        let directory = Path::new(self.main_program.as_ref().map_or("", |main| &main.directory));
        let mut folders = vec![directory.to_owned()];
        folders.extend(mounts.map(|mount| PathBuf::from(&mount.path)));
        let namespace = self.namespaces.of(self.main_index());
        Ok(SearchScope {
            namespace: namespace.map(|namespace| namespace.try_clone_to_owned()).transpose()?,
            folders,
            own_folder: pod.options().event_files().map(|path| directory.join(path)),
            groups: self.launch.groups.clone(),
            started,
        })
    }

    fn handle_finding(&mut self, finding: Finding) {
        match (finding, &mut self.output.curves) {
            (Finding::Values(values), Some(recorder)) => {
                for (name, measurement) in values {
                    recorder.record(&name, measurement);
                }
            }
            (Finding::Values(_), None) => {}
            (Finding::Notice(text), _) => self.control.notice(text),
        }
    }

    fn send_curves(&mut self, report: Option<CurveReport>) {
        for notice in self.output.curves.iter_mut().flat_map(Recorder::take_notices) {
            self.control.notice(notice);
        }
        if let Some(report) = report {
            self.control.report_change(Report::Curves(report));
        }
    }
}
