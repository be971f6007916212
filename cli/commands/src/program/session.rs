//! The state of an exec session, which outlives its connections.

use std::collections::VecDeque;

use muster_client::api as wire;
use muster_client::api::exec_input::Body;

/// How much input may be unacknowledged, in bytes, unless the shim allows more.
const MIN_INPUT_WINDOW_BYTES: usize = 128 << 10;
/// Received output is acknowledged after this many bytes.
const ACK_INTERVAL_BYTES: u64 = 64 << 10;
/// The maximum size of an input message, in bytes.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

/// The state of an exec session.
#[derive(Debug, Default)]
pub(super) struct Session {
    received: wire::ExecReceived,
    /// How many bytes of received output were acknowledged.
    acknowledged: u64,
    /// Input that the program may not have received.
    input: VecDeque<u8>,
    /// The offset of `input` in standard input.
    taken: u64,
    /// How much of `input` was sent on this connection. `None` until the shim has said where the
    /// input continues.
    sent: Option<usize>,
    /// How much of `input` the shim has offered to hold.
    input_window: usize,
    input_ended: bool,
    input_end_sent: bool,
    /// Whether the program was started, possibly on an earlier connection.
    is_started: bool,
}

impl Session {
    /// The first message of a connection.
    pub(super) fn open(&mut self, open: &wire::ExecOpen) -> wire::ExecInput {
        self.sent = None;
        let received = Some(self.received);
        message(Body::Open(wire::ExecOpen { resume: self.is_started, received, ..open.clone() }))
    }

    /// The program is running, and has received its input up to `taken`.
    pub(super) fn opened(&mut self, taken: u64) {
        self.is_started = true;
        self.input_taken(taken);
        self.sent = Some(0);
        self.input_end_sent = false;
    }

    pub(super) fn set_input_window(&mut self, bytes: u32) {
        self.input_window = bytes as usize;
    }

    /// The program has received its input up to this offset.
    pub(super) fn input_taken(&mut self, upto: u64) {
        let taken = usize::try_from(upto.saturating_sub(self.taken)).unwrap_or(usize::MAX);
        let taken = taken.min(self.input.len());
        self.input.drain(..taken);
        self.taken += taken as u64;
        self.sent = self.sent.map(|sent| sent.saturating_sub(taken));
    }

    /// Counts received output. Returns an acknowledgement if it is due.
    pub(super) fn received_stdout(&mut self, bytes: usize) -> Option<wire::ExecInput> {
        self.received.stdout += bytes as u64;
        self.acknowledge()
    }

    /// Like [`Session::received_stdout`], for stderr.
    pub(super) fn received_stderr(&mut self, bytes: usize) -> Option<wire::ExecInput> {
        self.received.stderr += bytes as u64;
        self.acknowledge()
    }

    fn acknowledge(&mut self) -> Option<wire::ExecInput> {
        let total = self.received.stdout + self.received.stderr;
        (total - self.acknowledged >= ACK_INTERVAL_BYTES).then(|| {
            self.acknowledged = total;
            message(Body::Received(self.received))
        })
    }

    /// Acknowledges the program's end.
    pub(super) fn acknowledge_end(&self) -> wire::ExecInput {
        message(Body::Received(wire::ExecReceived { end: true, ..self.received }))
    }

    /// Whether more input can be added.
    pub(super) fn accepts_input(&self) -> bool {
        !self.input_ended && self.input.len() < self.input_window.max(MIN_INPUT_WINDOW_BYTES)
    }

    /// Adds input. An empty slice marks the end of the input.
    pub(super) fn push_input(&mut self, input: &[u8]) {
        self.input.extend(input);
        self.input_ended |= input.is_empty();
    }

    /// The next input to send.
    pub(super) fn next_input(&mut self) -> Option<wire::ExecInput> {
        let sent = self.sent.as_mut()?;
        let piece: Vec<u8> =
            self.input.iter().skip(*sent).take(MAX_MESSAGE_BYTES).copied().collect();
        *sent += piece.len();
        if !piece.is_empty() {
            return Some(message(Body::Stdin(piece.into())));
        }
        let ends = self.input_ended && !self.input_end_sent;
        self.input_end_sent |= ends;
        ends.then(|| message(Body::StdinEnd(true)))
    }
}

pub(super) fn message(body: Body) -> wire::ExecInput {
    wire::ExecInput { body: Some(body) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(session: &mut Session) -> (Vec<u8>, bool) {
        let mut bytes = Vec::new();
        let mut ended = false;
        while let Some(message) = session.next_input() {
            match message.body {
                Some(Body::Stdin(piece)) => bytes.extend(&piece),
                Some(Body::StdinEnd(_)) => ended = true,
                other => panic!("{other:?}"),
            }
        }
        (bytes, ended)
    }

    #[test]
    fn input_that_was_lost_with_a_connection_is_sent_again() {
        let mut session = Session::default();
        session.push_input(b"hello world");
        assert_eq!(sent(&mut session), (vec![], false), "the program is not started yet");
        session.opened(0);
        assert_eq!(sent(&mut session), (b"hello world".to_vec(), false));
        session.input_taken(3);
        session.push_input(b"!");
        session.push_input(b"");
        assert_eq!(sent(&mut session), (b"!".to_vec(), true));
        // The connection breaks after the program has received five bytes.
        assert!(
            matches!(session.open(&wire::ExecOpen::default()).body, Some(Body::Open(o)) if o.resume)
        );
        assert_eq!(sent(&mut session), (vec![], false), "the offset is not known yet");
        session.opened(5);
        assert_eq!(sent(&mut session), (b" world!".to_vec(), true));
    }

    #[test]
    fn new_input_waits_until_a_new_connection_has_its_offset() {
        let mut session = Session::default();
        session.opened(0);
        session.push_input(b"lost");
        sent(&mut session);

        session.open(&wire::ExecOpen::default());
        session.push_input(b" new");
        assert_eq!(sent(&mut session), (vec![], false));
        session.opened(0);
        assert_eq!(sent(&mut session), (b"lost new".to_vec(), false));
    }

    #[test]
    fn output_is_acknowledged_from_time_to_time() {
        let mut session = Session::default();
        assert!(session.received_stdout(1000).is_none());
        assert!(session.received_stderr(24).is_none());
        let sent = session.received_stdout(64 << 10).expect("an acknowledgement").body;
        let expected = wire::ExecReceived { stdout: 1000 + (64 << 10), stderr: 24, end: false };
        assert_eq!(sent, Some(Body::Received(expected)));
        assert!(session.received_stdout(1).is_none());
    }
}
