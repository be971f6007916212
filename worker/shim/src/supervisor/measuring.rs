//! What the replica's program measures.

use std::time::{Duration, Instant};

use muster_model::{ExitStatus, HostPathKind, Metric, MetricsSource, StepOutputs, VolumeSource};

use super::{Phase, Supervisor};
use crate::collector::Collector;
use crate::events::Event;
use crate::image::User;
use crate::probe;

/// How long the program's endpoint may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Supervisor {
    pub(super) fn begin_measuring(&mut self) {
        let Some(spec) = self.launch.spec.metrics.clone() else { return };
        match Collector::new(&spec) {
            Ok(collector) => self.metrics = Some(collector),
            Err(why) => self.control.notice(format!("metrics are not read: {why}")),
        }
        if spec.source == MetricsSource::Pushed {
            let events = self.events.sender();
            let take = Box::new(move |values| events.send(Event::Pushed(values)));
            match self.network.serve_metrics(take) {
                Ok(address) => self.pushes_to = Some(address),
                Err(why) => {
                    let text =
                        format!("the program cannot send its metrics: {why}; let it print them");
                    self.control.notice(text);
                }
            }
        }
        let has_engine = self.launch.containers[self.main()].engine.is_some();
        if has_engine && self.metrics.as_ref().is_some_and(Collector::reads_files) {
            self.metrics = None;
            self.control.notice(
                "metrics are not read: files in a container of an engine cannot be seen; let the program print them, or \
                 run the agent without --engine"
                    .into(),
            );
        }
    }

    /// Lets the user of an image write to the folders that were made for what its program gives.
    pub(super) fn hand_over_folders(&self, user: &User) {
        if !self.metrics.as_ref().is_some_and(Collector::reads_at_end) || user.uid == 0 {
            return;
        }
        for volume in &self.launch.spec.role.pod.volumes {
            if let VolumeSource::HostPath { path, kind: HostPathKind::DirectoryOrCreate } =
                &volume.source
            {
                // Where the file system refuses it, the program says what it cannot write.
                let _ = std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid));
            }
        }
    }

    /// Where the main container stands among all.
    fn main(&self) -> usize {
        let pod = &self.launch.spec.role.pod;
        pod.init_containers.len() + pod.main
    }

    /// Reads and reports metrics when it is time.
    pub(super) fn measure(&mut self) {
        let (main, now) = (self.main(), Instant::now());
        let runs = self.phase == Phase::Running;
        let Some(collector) = &mut self.metrics else { return };
        if runs && collector.is_due(now) {
            if collector.reads_files() {
                // It looks again in a second.
                let _ = self.namespaces.within(main, || collector.read_files());
            } else if let Some((port, path)) = collector.endpoint() {
                let (path, events) = (path.to_owned(), self.events.sender());
                let _ = probe::begin(move || {
                    let until = Instant::now() + TIMEOUT;
                    if let Ok(answer) = probe::scrape("127.0.0.1", port, &path, until) {
                        events.send(Event::Scraped(answer));
                    }
                });
            }
        }
        if let Some(metrics) = collector.take(now, false) {
            self.control.metrics(metrics);
        }
    }

    /// Reads and reports the outputs of a step of a pipeline, before the replica's end is reported.
    pub(super) fn collect_outputs(&mut self) -> Option<StepOutputs> {
        let main = self.main();
        let succeeded = self.exit_status.as_ref().is_some_and(ExitStatus::is_success);
        let collector = self.metrics.as_ref().filter(|collector| collector.reads_at_end())?;
        // Of a container of an engine only the volumes can be seen.
        let has_engine = self.launch.containers[main].engine.is_some();
        let mounts = &self.launch.spec.role.pod.main_container().mounts;
        let volumes = self.namespaces.volumes();
        let find = |path: &str| {
            let mut mounts = mounts.iter().filter(|_| has_engine);
            mounts.find_map(|mount| volumes.outside(mount, path)).unwrap_or(path.into())
        };
        match self.namespaces.within(main, || collector.read_outputs(succeeded, find)) {
            Ok(outputs) => {
                self.control.outputs(outputs.clone());
                Some(outputs)
            }
            Err(error) => {
                self.control.notice(format!("what the program gives cannot be read: {error}"));
                None
            }
        }
    }

    /// Reports the last of it, before the replica's end is told. Answers all.
    pub(super) fn finish_measuring(&mut self) -> Vec<Metric> {
        let main = self.main();
        let Some(collector) = &mut self.metrics else { return Vec::new() };
        if collector.reads_files() {
            let read = self.namespaces.within(main, || collector.read_files());
            if let Err(error) = read {
                self.control.notice(format!("the last metrics cannot be read: {error}"));
            }
            collector.finish_files();
        }
        if let Some(metrics) = collector.take(Instant::now(), true) {
            self.control.metrics(metrics);
        }
        collector.metrics.all()
    }
}
