//! Tracks the streams that other members have open to this one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// Counts the open streams per member. A member with an open stream is alive, even if its listener
/// refuses connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct InboundStreams(Arc<Mutex<BTreeMap<u64, usize>>>);

/// A guard that counts one stream as open until it is dropped.
pub(super) struct InboundStream {
    streams: InboundStreams,
    from: u64,
}

impl InboundStreams {
    pub(super) fn open(&self, from: u64) -> InboundStream {
        *self.counts().entry(from).or_default() += 1;
        InboundStream { streams: self.clone(), from }
    }

    pub(super) fn any_from(&self, member: u64) -> bool {
        self.counts().contains_key(&member)
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        self.0.lock()
    }
}

impl Drop for InboundStream {
    fn drop(&mut self) {
        let mut counts = self.streams.counts();
        if let Some(count) = counts.get_mut(&self.from) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_streams_until_the_last_one_ends() {
        let streams = InboundStreams::default();
        let first = streams.open(2);
        let second = streams.open(2);
        drop(first);
        assert!(streams.any_from(2) && !streams.any_from(3));
        drop(second);
        assert!(!streams.any_from(2));
    }
}
