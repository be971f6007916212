//! A member's simulated disk, and the state that survives a crash.
//!
//! A synced write becomes durable at a later simulated time, and the member blocks until then. A
//! crash before that time may keep or lose the write. An unsynced write becomes durable with the
//! next synced one. Each write is one checksummed batch, so a torn write is lost as a whole. The
//! applied records are a cache: they either survive or are rebuilt from the snapshot and the log.

use std::collections::VecDeque;
use std::rc::Rc;

use muster_consensus::{Boot, Entry, HardState, Index, Position, SnapshotMeta, Write};
use muster_state::{Changes, State};

use crate::rng::Rng;
use crate::time::{SimTime, Span};
use crate::wire::SnapshotData;

/// A snapshot and the state that it holds.
#[derive(Debug, Clone)]
struct Snapshot {
    meta: SnapshotMeta,
    state: Rc<State>,
}

#[derive(Debug, Clone)]
struct Image {
    hard_state: HardState,
    base: Position,
    entries: VecDeque<Entry>,
    snapshot: Snapshot,
}

/// One write.
#[derive(Debug, Clone)]
enum DiskOp {
    Write(Write),
    Install(Write, Snapshot),
    Snapshot(Snapshot, Index),
}

/// One simulated disk.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The contents as the running member reads them.
    visible: Image,
    /// The contents that survive a crash.
    durable: Image,
    /// Writes that are not durable yet, each with the time at which it will be. That time is unset
    /// until a sync.
    pending: VecDeque<(Option<SimTime>, DiskOp)>,
    records: State,
    rng: Rng,
    /// The times until which the disk is slow and full.
    pub(crate) slow_until: SimTime,
    pub(crate) full_until: SimTime,
}

impl Image {
    fn of(boot: Boot, state: Rc<State>) -> Self {
        Self {
            hard_state: boot.hard_state,
            base: boot.base,
            entries: boot.entries.into(),
            snapshot: Snapshot { meta: boot.snapshot, state },
        }
    }

    fn apply(&mut self, op: &DiskOp) {
        match op {
            DiskOp::Write(write) => self.append(write),
            DiskOp::Install(write, snapshot) => {
                self.base = snapshot.meta.at;
                self.entries.clear();
                self.snapshot = snapshot.clone();
                self.append(write);
            }
            DiskOp::Snapshot(snapshot, compact_to) => {
                self.snapshot = snapshot.clone();
                while self.entries.front().is_some_and(|entry| entry.index <= *compact_to) {
                    self.base = self.entries[0].position();
                    self.entries.pop_front();
                }
            }
        }
    }

    fn append(&mut self, write: &Write) {
        if let Some(first) = write.entries.first() {
            let keep = (first.index.0 - self.base.index.0 - 1) as usize;
            assert!(keep <= self.entries.len(), "a gap in what is written");
            self.entries.truncate(keep);
            self.entries.extend(write.entries.iter().cloned());
        }
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
    }

    fn position_of(&self, index: u64) -> Option<Position> {
        let entries = self.entries.iter().map(Entry::position);
        [self.base, self.snapshot.meta.at].into_iter().chain(entries).find(|at| at.index.0 == index)
    }
}

impl Disk {
    pub(crate) fn new(boot: Boot, state: State, rng: Rng) -> Self {
        let image = Image::of(boot, Rc::new(state.clone()));
        Self {
            visible: image.clone(),
            durable: image,
            pending: VecDeque::new(),
            records: state,
            rng,
            slow_until: SimTime::default(),
            full_until: SimTime::default(),
        }
    }

    /// Returns the duration of a sync that starts now.
    pub(crate) fn sync_takes(&mut self, now: SimTime) -> Span {
        let quick = self.rng.span(Span::micros(80), Span::millis(2));
        let slow = self.rng.span(Span::millis(50), Span::millis(900));
        if self.slow_until > now { slow } else { quick }
    }

    /// Returns the time needed to write a snapshot in the background.
    pub(crate) fn snapshot_takes(&mut self, now: SimTime) -> Span {
        let longer = self.rng.span(Span::micros(0), Span::millis(300));
        self.sync_takes(now) + longer
    }

    /// Writes to the log. `durable_at` is `None` for a write without a sync.
    pub(crate) fn write(&mut self, write: &Write, durable_at: Option<SimTime>) {
        self.enqueue(DiskOp::Write(write.clone()), durable_at);
    }

    /// A snapshot that came from the leader replaces log and records.
    pub(crate) fn install(
        &mut self,
        (meta, state): SnapshotData,
        write: &Write,
        durable_at: SimTime,
    ) {
        self.records = (*state).clone();
        self.enqueue(DiskOp::Install(write.clone(), Snapshot { meta, state }), Some(durable_at));
    }

    /// Stores the member's own snapshot. Returns the index up to which the log is compacted.
    pub(crate) fn save(
        &mut self,
        (meta, state): SnapshotData,
        tail: u64,
        durable_at: SimTime,
    ) -> Index {
        let compact_to = Index(meta.at.index.0.saturating_sub(tail).max(self.visible.base.index.0));
        self.enqueue(DiskOp::Snapshot(Snapshot { meta, state }, compact_to), Some(durable_at));
        compact_to
    }

    fn enqueue(&mut self, op: DiskOp, durable_at: Option<SimTime>) {
        self.visible.apply(&op);
        if durable_at.is_some() {
            // The log is one file, so a sync also makes earlier writes durable.
            for (at, _) in self.pending.iter_mut().rev().take_while(|(at, _)| at.is_none()) {
                *at = durable_at;
            }
        }
        self.pending.push_back((durable_at, op));
    }

    /// Applies the writes that are durable by now to the durable image.
    pub(crate) fn settle(&mut self, now: SimTime) {
        while self.pending.front().is_some_and(|(at, _)| at.is_some_and(|at| at <= now)) {
            let (_, op) = self.pending.pop_front().expect("it was just seen");
            self.durable.apply(&op);
        }
    }

    pub(crate) fn record(&mut self, index: Index, changes: &Changes) {
        self.records.apply(muster_state::Index(index.0), changes);
    }

    pub(crate) fn newest(&self) -> SnapshotData {
        (self.visible.snapshot.meta.clone(), Rc::clone(&self.visible.snapshot.state))
    }

    /// Simulates a crash. `last_observed` is the last entry that the history has seen applied.
    /// Records and snapshots beyond it are dropped, because they would hide the entries in between
    /// from the history.
    pub(crate) fn crash(&mut self, now: SimTime, last_observed: u64) {
        self.settle(now);
        // Some writes may have reached the disk without being acknowledged.
        let reached = self.rng.between(0, self.pending.len() as u64);
        let is_observed = |op: &DiskOp| match op {
            DiskOp::Snapshot(snapshot, _) => snapshot.meta.at.index.0 <= last_observed,
            _ => true,
        };
        let left = self.pending.drain(..).map(|(_, op)| op);
        for op in left.take(reached as usize).take_while(is_observed) {
            self.durable.apply(&op);
        }
        self.visible = self.durable.clone();
        // The records can survive only if the log survived that far.
        let applied = self.records.applied().0;
        let are_known = applied <= last_observed && self.durable.position_of(applied).is_some();
        if !are_known || self.rng.hits(4000) {
            self.records = (*self.durable.snapshot.state).clone();
        }
    }

    /// Returns the state for the next start: the log, the applied state, and its position.
    pub(crate) fn boot(&self) -> Option<(Boot, State, Position)> {
        let image = &self.durable;
        let state = self.records.clone();
        let applied = image.position_of(state.applied().0)?;
        let boot = Boot {
            hard_state: image.hard_state,
            base: image.base,
            snapshot: image.snapshot.meta.clone(),
            entries: image.entries.iter().cloned().collect(),
            applied: applied.index,
        };
        Some((boot, state, applied))
    }
}
