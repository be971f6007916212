//! Finds the best of the queues' offers in one lane.
//!
//! A start raises its user's usage, and so changes the offer of every queue in which that user is
//! next. One account may submit to a thousand queues. Queues in which only one user waits are
//! therefore compared within that user's band, in which the usage makes no difference.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;

use super::{Heap, Key};
use crate::quotas::Precedence;

/// A queue's best job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Offer {
    pub(super) precedence: Precedence,
    pub(super) key: Key,
}

/// Where a queue's offers are compared.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seat {
    pub(super) band: usize,
    /// The position among the queues of the band.
    pub(super) index: usize,
}

/// The band of the queues that are in no user's band.
pub(super) const COMMON_BAND: usize = 0;

pub(super) struct Offers {
    bands: Vec<Bounds>,
    best_of_bands: Bounds,
}

impl Offers {
    pub(super) fn new(bands: usize) -> Self {
        let bands = std::iter::repeat_with(Bounds::default).take(bands).collect();
        Self { bands, best_of_bands: Bounds::default() }
    }

    /// Must be called whenever a queue's offer may have become better.
    pub(super) fn update(&mut self, seat: Seat, offer: Offer) {
        self.bands[seat.band].lower(seat.index, offer.within(seat.band));
        if self.bands.len() > 1 {
            self.best_of_bands.lower(seat.band, offer);
        }
    }

    /// Returns the seat with the best offer. `current` gives the present offer of a seat.
    pub(super) fn best(&mut self, mut current: impl FnMut(Seat) -> Option<Offer>) -> Option<Seat> {
        if let [only] = &mut self.bands[..] {
            let index = only.settle(|index| current(Seat { band: COMMON_BAND, index }))?;
            return Some(Seat { band: COMMON_BAND, index });
        }

        let mut best = None;
        self.best_of_bands.settle(|band| {
            let index = self.bands[band]
                .settle(|index| Some(current(Seat { band, index })?.within(band)))?;
            best = Some(Seat { band, index });
            current(Seat { band, index })
        })?;
        best
    }
}

impl Offer {
    fn within(self, band: usize) -> Self {
        if band == COMMON_BAND { self } else { Self { key: Key { usage: 0, ..self.key }, ..self } }
    }
}

/// A heap of lower bounds. A bound is brought up to date only when it reaches the top.
#[derive(Default)]
struct Bounds {
    heap: Heap<Offer>,
    /// The bound of each owner. Its other entries in the heap are obsolete.
    bounds: Vec<Option<Offer>>,
}

impl Bounds {
    fn lower(&mut self, owner: usize, offer: Offer) {
        if self.bounds.len() <= owner {
            self.bounds.resize(owner + 1, None);
        }
        if self.bounds[owner].is_none_or(|bound| offer < bound) {
            self.bounds[owner] = Some(offer);
            self.heap.push(Reverse((offer, owner)));
        }
    }

    /// Returns the owner with the best offer.
    fn settle(&mut self, mut current: impl FnMut(usize) -> Option<Offer>) -> Option<usize> {
        loop {
            let mut top = self.heap.peek_mut()?;
            let Reverse((stored, owner)) = *top;
            if self.bounds[owner] != Some(stored) {
                PeekMut::pop(top);
                continue;
            }
            self.bounds[owner] = current(owner);
            match self.bounds[owner] {
                Some(offer) if offer == stored => return Some(owner),
                Some(offer) => *top = Reverse((offer, owner)),
                None => drop(PeekMut::pop(top)),
            }
        }
    }
}
