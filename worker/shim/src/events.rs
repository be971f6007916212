//! Events from other threads for the shim's main thread, which waits for file descriptors.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use muster_model::ProbeKind;
use rustix::event::{EventfdFlags, eventfd};

use crate::network::PushedMetric;
use crate::probe;

/// Larger than the number of events expected between two reads. Senders block when the queue is
/// full.
const CHANNEL_CAPACITY: usize = 64;

/// An event from another thread.
#[derive(Debug)]
pub(super) enum Event {
    /// A probe has finished.
    Probed { container: usize, kind: ProbeKind, result: Result<(), probe::Error> },
    /// The program has reported its progress, as JSON.
    Progress(String),
    /// The response of the program's Prometheus endpoint.
    Scraped(String),
    /// The program has sent metrics.
    Pushed(Vec<PushedMetric>),
}

/// The receiving end.
#[derive(Debug)]
pub(super) struct Events {
    queue: Receiver<Event>,
    sender: EventSender,
}

/// The sending end.
#[derive(Debug, Clone)]
pub(super) struct EventSender {
    queue: SyncSender<Event>,
    /// An eventfd that is readable while events are waiting.
    ready: Arc<OwnedFd>,
}

impl Events {
    pub(super) fn new() -> io::Result<Self> {
        let ready = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let (sender, queue) = sync_channel(CHANNEL_CAPACITY);
        Ok(Self { queue, sender: EventSender { queue: sender, ready: Arc::new(ready) } })
    }

    pub(super) fn sender(&self) -> EventSender {
        self.sender.clone()
    }

    /// Returns a descriptor that is readable while events are queued.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.sender.ready.as_fd()
    }

    /// Takes all events.
    pub(super) fn take(&self) -> Vec<Event> {
        // Reset the eventfd first, so that a concurrent event sets it again. The read fails if
        // there are no events.
        let _ = rustix::io::read(&self.sender.ready, &mut [0; 8]);
        self.queue.try_iter().collect()
    }
}

impl EventSender {
    pub(super) fn send(&self, event: Event) {
        // The receiver is gone once the replica has exited.
        if self.queue.send(event).is_ok() {
            let _ = rustix::io::write(&self.ready, &1_u64.to_ne_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;

    #[test]
    fn an_event_makes_the_descriptor_readable_until_it_is_taken() {
        let events = Events::new().expect("there are descriptors");
        let sender = events.sender();
        std::thread::spawn(move || sender.send(Event::Progress("x".into())));
        let mut watched = [PollFd::from_borrowed_fd(events.descriptor(), PollFlags::IN)];
        assert_eq!(poll(&mut watched, None), Ok(1));
        assert!(matches!(&events.take()[..], [Event::Progress(text)] if text == "x"));
        assert!(events.take().is_empty());
        let now = rustix::event::Timespec { tv_sec: 0, tv_nsec: 0 };
        assert_eq!(poll(&mut watched, Some(&now)), Ok(0));
    }
}
