//! The control socket, which carries orders to the shim and reports from it. Only the agent's
//! user and root may connect.

use std::io::{self, Read as _, Write as _};
use std::mem::discriminant;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use muster_model::TrainingReport;
use muster_model::run_record::Software;

use crate::log_error;
use crate::protocol::{self, MAX_LINE_BYTES, Order, Report, Stage};

/// Leaves room for the current agent and for the agent that replaces it.
const MAX_CONNECTIONS: usize = 4;

/// How many notices are buffered while no agent is connected.
const MAX_NOTICES: usize = 16;

#[derive(Debug)]
pub(super) struct Control {
    listener: UnixListener,
    connections: Vec<Connection>,
    stage: Stage,
    /// The latest report of each other kind, oldest first, for an agent that connects later.
    latest: Vec<Report>,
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
            latest: Vec::new(),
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
        if stage == Stage::Running && self.stage != Stage::Running {
            // The readiness of a standby was about this start, and says nothing about the next.
            self.latest.retain(|report| !matches!(report, Report::Readiness(_)));
        }
        self.stage = stage.clone();
        self.send(&Report::Stage(stage));
    }

    /// Sends a report that replaces the previous one of its kind.
    pub(super) fn report(&mut self, report: Report) {
        self.send(&report);
        self.latest.retain(|earlier| discriminant(earlier) != discriminant(&report));
        self.latest.push(report);
    }

    /// Like [`Self::report`], unless the previous report of its kind is the same.
    pub(super) fn report_change(&mut self, report: Report) {
        if !self.latest.contains(&report) {
            self.report(report);
        }
    }

    /// Like [`Self::report_change`], without a copy in each turn of the main loop.
    pub(super) fn training(&mut self, status: &TrainingReport) {
        let is_same =
            |report: &Report| matches!(report, Report::Training(sent) if **sent == *status);
        if !self.latest.iter().any(is_same) {
            self.report(Report::Training(Box::new(status.clone())));
        }
    }

    pub(super) fn software(&self) -> Option<&Software> {
        self.latest.iter().find_map(|report| match report {
            Report::Software(software) => Some(&**software),
            _ => None,
        })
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
    pub(super) fn send(&mut self, report: &Report) -> bool {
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
        for report in &self.latest {
            greeting.extend(protocol::line(report));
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

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;
    use crate::standby::Readiness;

    /// Returns what an agent receives when it connects after `report` was called.
    fn greeting(report: impl FnOnce(&mut Control)) -> Vec<Report> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("control");
        let mut control = Control::new(UnixListener::bind(&path).unwrap()).unwrap();
        report(&mut control);

        let agent = BufReader::new(UnixStream::connect(&path).unwrap());
        control.read();
        drop(control);
        agent.lines().map(|line| protocol::read(line.unwrap().as_bytes()).unwrap()).collect()
    }

    fn cold() -> Report {
        Report::Readiness(Readiness::Cold("no Python".into()))
    }

    #[test]
    fn a_new_agent_gets_the_latest_report_of_each_kind() {
        let reports = greeting(|control| {
            control.stage(Stage::Running);
            control.report(Report::Serving(false));
            control.report_change(cold());
            control.report(Report::Serving(true));
        });
        assert_eq!(reports, [Report::Stage(Stage::Running), cold(), Report::Serving(true)]);
    }

    #[test]
    fn a_standby_that_starts_forgets_its_readiness() {
        let reports = greeting(|control| {
            control.report_change(cold());
            control.stage(Stage::Running);
        });
        assert_eq!(reports, [Report::Stage(Stage::Running)]);
    }
}
