//! The simulated network: reachability and delays.
//!
//! Consensus messages may be lost, delayed, duplicated and reordered, but none arrives after the
//! notice that its sender has died. Agent sessions are streams like TCP: ordered, delayed while a
//! link is cut, and broken if the cut lasts. Client requests may be lost or delayed.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Links;
use crate::rng::Rng;
use crate::time::{SimTime, Span};
use crate::wire::SessionId;

/// An end of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Address {
    Member(u64),
    Agent(usize),
    Client(usize),
}

/// A stream can survive a cut that is shorter than this.
const STREAM_TIMEOUT: Span = Span::seconds(4);

/// The links between all members, agents and clients.
#[derive(Debug)]
pub(crate) struct Network {
    links: Links,
    rng: Rng,
    /// The time until which each direction of a link is cut.
    cuts: BTreeMap<(Address, Address), SimTime>,
    /// When the last datagram of each direction of a link arrives.
    datagrams: BTreeMap<(Address, Address), SimTime>,
    /// When the last packet of each direction of a stream arrives.
    streams: BTreeMap<(SessionId, Address), SimTime>,
    broken: BTreeSet<(SessionId, Address)>,
}

impl Network {
    pub(crate) fn new(seed: u64, links: Links) -> Self {
        let rng = Rng::new(seed, "network");
        Self {
            links,
            rng,
            cuts: BTreeMap::new(),
            datagrams: BTreeMap::new(),
            streams: BTreeMap::new(),
            broken: BTreeSet::new(),
        }
    }

    /// Ends all network faults.
    pub(crate) fn calm(&mut self) {
        self.cuts.clear();
        self.links = Links { lateness: 0, loss: 0, duplicate: 0, ..self.links };
    }

    /// Cuts one direction of a link until the given time.
    pub(crate) fn cut(&mut self, from: Address, to: Address, until: SimTime) {
        self.cuts.insert((from, to), until);
    }

    /// Returns the end of the cut, if the link is cut.
    pub(crate) fn is_cut(&self, from: Address, to: Address, now: SimTime) -> Option<SimTime> {
        self.cuts.get(&(from, to)).copied().filter(|until| *until > now)
    }

    /// Returns the arrival times of a packet's copies, or none if it is lost.
    pub(crate) fn datagram(&mut self, from: Address, to: Address, now: SimTime) -> Vec<SimTime> {
        let lost = self.rng.hits(self.links.loss);
        let copies = if self.rng.hits(self.links.duplicate) { 2 } else { 1 };
        let arrivals: Vec<SimTime> = (0..copies).map(|_| now + self.delay()).collect();
        if lost || self.is_cut(from, to, now).is_some() {
            return Vec::new();
        }
        let last = self.datagrams.entry((from, to)).or_default();
        *last = arrivals.iter().copied().fold(*last, SimTime::max);
        arrivals
    }

    /// Returns when the peer learns that a dead process's connections are closed, or `None` if it
    /// does not.
    pub(crate) fn closed(&mut self, from: Address, to: Address, now: SimTime) -> Option<SimTime> {
        let arrives = now + self.delay();
        let last = self.datagrams.get(&(from, to)).copied().unwrap_or_default();
        self.is_cut(from, to, now).is_none().then(|| arrives.max(last))
    }

    /// When a request or its answer arrives; `None` when it is lost.
    pub(crate) fn request(&mut self, from: Address, to: Address, now: SimTime) -> Option<SimTime> {
        self.datagram(from, to, now).into_iter().next()
    }

    /// When a packet of a stream arrives; `None` when the stream is broken.
    pub(crate) fn stream(
        &mut self,
        from: Address,
        to: Address,
        session: SessionId,
        now: SimTime,
    ) -> Option<SimTime> {
        let delay = self.delay();
        if self.broken.contains(&(session, from)) {
            return None;
        }
        let mut arrives = now + delay;
        if let Some(until) = self.is_cut(from, to, now) {
            if until > now + STREAM_TIMEOUT || self.rng.hits(5000) {
                self.broken.insert((session, from));
                return None;
            }
            arrives = until + delay;
        }
        let last = self.streams.entry((session, from)).or_default();
        *last = arrives.max(*last);
        Some(*last)
    }

    fn delay(&mut self) -> Span {
        let late = self.links.late;
        let usual = self.links.delay;
        let longest = if self.rng.hits(self.links.lateness) { late } else { usual };
        self.rng.span(Span::micros(50), longest)
    }
}
