//! The control socket, which carries orders to the shim and reports from it. Only the agent's
//! user and root may connect.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use muster_model::curves::CurveReport;
use muster_model::run_record::Software;
use muster_model::{Metric, Progress, StepOutputs, TrainingReport};

use crate::log_error;
use crate::protocol::{self, MAX_LINE_BYTES, Order, Report, Stage};
use crate::standby::{Forecast, Readiness};

/// Leaves room for the current agent and for the agent that replaces it.
const MAX_CONNECTIONS: usize = 4;

/// How many notices are buffered while no agent is connected.
const MAX_NOTICES: usize = 16;

#[derive(Debug)]
pub(super) struct Control {
    listener: UnixListener,
    connections: Vec<Connection>,
    stage: Stage,
    serving: Option<bool>,
    progress: Option<Progress>,
    metrics: Vec<Metric>,
    curves: Option<CurveReport>,
    software: Option<Box<Software>>,
    outputs: Option<StepOutputs>,
    training: Option<Box<TrainingReport>>,
    forecast: Option<Box<Forecast>>,
    readiness: Option<Readiness>,
    /// Notices that no agent has received.
    unsent: Vec<String>,
}

#[derive(Debug)]
struct Connection {
    stream: UnixStream,
    received: Vec<u8>,
}

impl Control {
    pub(super) fn new(listener: UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self {
            listener,
            connections: Vec::new(),
            stage: Stage::Preparing { step: "starting".into() },
            serving: None,
            progress: None,
            metrics: Vec::new(),
            curves: None,
            software: None,
            outputs: None,
            training: None,
            forecast: None,
            readiness: None,
            unsent: Vec::new(),
        })
    }

    /// Returns the descriptors for the main loop to poll.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let connections = self.connections.iter().map(|connection| connection.stream.as_fd());
        std::iter::once(self.listener.as_fd()).chain(connections)
    }

    /// Reports the replica's lifecycle stage.
    pub(super) fn stage(&mut self, stage: Stage) {
        self.stage = stage.clone();
        self.send(&Report::Stage(stage));
    }

    /// Reports whether the readiness probes succeed.
    pub(super) fn serving(&mut self, serving: bool) {
        self.serving = Some(serving);
        self.send(&Report::Serving(serving));
    }

    /// Reports the program's progress.
    pub(super) fn progress(&mut self, progress: Progress) {
        self.progress = Some(progress.clone());
        self.send(&Report::Progress(progress));
    }

    /// Reports the program's metrics.
    pub(super) fn metrics(&mut self, metrics: Vec<Metric>) {
        self.metrics.clone_from(&metrics);
        self.send(&Report::Metrics(metrics));
    }

    /// Reports the summary of the program's curves, if it has changed.
    pub(super) fn curves(&mut self, curves: CurveReport) {
        if self.curves.as_ref() != Some(&curves) {
            self.curves = Some(curves.clone());
            self.send(&Report::Curves(curves));
        }
    }

    /// Reports the software of the main container, if it has changed.
    pub(super) fn report_software(&mut self, software: Software) {
        if self.software() != Some(&software) {
            self.software = Some(Box::new(software.clone()));
            self.send(&Report::Software(Box::new(software)));
        }
    }

    pub(super) fn software(&self) -> Option<&Software> {
        self.software.as_deref()
    }

    /// Reports the outputs of a pipeline step.
    pub(super) fn outputs(&mut self, outputs: StepOutputs) {
        self.outputs = Some(outputs.clone());
        self.send(&Report::Outputs(outputs));
    }

    /// Reports the training status, if it has changed.
    pub(super) fn training(&mut self, report: &TrainingReport) {
        if self.training.as_deref() != Some(report) {
            self.training = Some(Box::new(report.clone()));
            self.send(&Report::Training(Box::new(report.clone())));
        }
    }

    /// Reports what the next generation will start.
    pub(super) fn forecast(&mut self, forecast: Forecast) {
        self.forecast = Some(Box::new(forecast.clone()));
        self.send(&Report::Forecast(Box::new(forecast)));
    }

    /// Reports whether the next start will be warm, if that has changed.
    pub(super) fn readiness(&mut self, readiness: Readiness) {
        if self.readiness.as_ref() != Some(&readiness) {
            self.readiness = Some(readiness.clone());
            self.send(&Report::Readiness(readiness));
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Reports a message for the job's events.
    pub(super) fn notice(&mut self, text: String) {
        let report = Report::Notice { text };
        if self.send(&report) {
            return;
        }
        if let Report::Notice { text } = report
            && self.unsent.len() < MAX_NOTICES
        {
            self.unsent.push(text);
        }
    }

    /// Sends a report on all connections. Returns whether any connection received it.
    fn send(&mut self, report: &Report) -> bool {
        let line = protocol::line(report);
        self.connections.retain_mut(|connection| connection.stream.write_all(&line).is_ok());
        !self.connections.is_empty()
    }

    /// Accepts connections and reads orders.
    pub(super) fn read(&mut self) -> Vec<Order> {
        while let Ok((stream, _)) = self.listener.accept() {
            // Dropping it closes the connection.
            if self.connections.len() < MAX_CONNECTIONS && is_allowed(&self.listener, &stream) {
                self.accept(stream);
            }
        }
        let mut orders = Vec::new();
        self.connections.retain_mut(|connection| connection.read(&mut orders));
        orders
    }

    fn accept(&mut self, mut stream: UnixStream) {
        let mut greeting = protocol::line(&Report::Stage(self.stage.clone()));
        let progress = self.progress.clone().map(Report::Progress);
        let metrics = Some(&self.metrics).filter(|metrics| !metrics.is_empty());
        let metrics = metrics.cloned().map(Report::Metrics);
        let updates = self.serving.map(Report::Serving).into_iter().chain(progress).chain(metrics);
        let updates = updates.chain(self.outputs.clone().map(Report::Outputs));
        let updates = updates.chain(self.curves.clone().map(Report::Curves));
        let updates = updates.chain(self.software.clone().map(Report::Software));
        let updates = updates.chain(self.forecast.clone().map(Report::Forecast));
        for update in updates.chain(self.training.clone().map(Report::Training)) {
            greeting.extend(protocol::line(&update));
        }
        for text in self.unsent.drain(..) {
            greeting.extend(protocol::line(&Report::Notice { text }));
        }
        if stream.set_nonblocking(true).is_ok() && stream.write_all(&greeting).is_ok() {
            self.connections.push(Connection { stream, received: Vec::new() });
        }
    }
}

impl Connection {
    /// Reads the orders that have arrived. Returns whether the connection is still open.
    fn read(&mut self, orders: &mut Vec<Order>) -> bool {
        let mut chunk = [0; 4096];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return false,
                Ok(length) => self.received.extend_from_slice(&chunk[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return false,
            }
            if self.received.len() > MAX_LINE_BYTES {
                return false;
            }
        }
        while let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.received.drain(..=end).collect();
            match protocol::read(&line[..end]) {
                Some(order) => orders.push(order),
                None => log_error(format_args!(
                    "an unknown order, perhaps of a newer agent: {}",
                    String::from_utf8_lossy(&line[..end])
                )),
            }
        }
        true
    }
}

/// Whether the other end is root, or the user that created the listener.
///
/// In a confined shim's user namespace, root has the same id as all other foreign users. There the
/// mode of the socket's file keeps those out.
pub(super) fn is_allowed(listener: &UnixListener, stream: &UnixStream) -> bool {
    let creator = rustix::fs::fstat(listener).map(|socket| socket.st_uid);
    rustix::net::sockopt::socket_peercred(stream)
        .is_ok_and(|peer| Ok(peer.uid.as_raw()) == creator || peer.uid.is_root())
}
