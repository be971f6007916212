//! XID errors, which the NVIDIA driver reports by number.

use std::collections::{BTreeMap, BTreeSet};

use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, EventSet};
use thiserror::Error;
use tracing::warn;

use super::gpu_health::GpuMonitor;

/// The XIDs after which NVIDIA's catalog prescribes a reset of the card or the node. 109 is left
/// out because programs cause it too. Whether 144 to 150 and 154 need a reset depends on their
/// details, and shows in the card's recovery action.
const DEFAULT_FATAL_XIDS: [u64; 16] =
    [46, 48, 62, 64, 74, 79, 95, 110, 119, 120, 136, 140, 143, 155, 156, 158];
/// The maximum number of events read from a card in one poll.
const MAX_EVENTS_PER_POLL: usize = 1000;

/// The value of `MUSTER_FATAL_XIDS` is malformed.
#[derive(Debug, Error)]
#[error(
    "MUSTER_FATAL_XIDS={0} is not a list of XIDs to add or, with a minus, to remove, such as \
     109,-74"
)]
pub struct InvalidXids(String);

/// The XIDs after which a card is no longer offered.
#[derive(Debug, Clone)]
pub struct FatalXids(BTreeSet<u64>);

impl FatalXids {
    /// Applies changes such as `109,-74` to the default list.
    pub fn with_changes(changes: &str) -> Result<Self, InvalidXids> {
        let mut xids = BTreeSet::from(DEFAULT_FATAL_XIDS);
        let parse = |xid: &str| xid.parse::<u64>().map_err(|_| InvalidXids(changes.to_owned()));
        for change in changes.split(',').map(str::trim).filter(|change| !change.is_empty()) {
            match change.strip_prefix('-') {
                Some(xid) => xids.remove(&parse(xid)?),
                None => xids.insert(parse(change)?),
            };
        }
        Ok(Self(xids))
    }
}

/// An XID after which a card is no longer offered.
#[derive(Debug, Clone, Copy)]
pub struct FatalXid {
    pub card: u32,
    pub xid: u64,
}

/// Collects the XIDs that cards report after the monitor was created.
pub struct XidMonitor {
    fatal: FatalXids,
    by_card: BTreeMap<u32, EventSet<'static>>,
}

impl XidMonitor {
    pub fn new(monitor: &GpuMonitor, fatal: FatalXids) -> Self {
        let watch = |(&card, device): (&u32, &Device<'static>)| {
            let set = subscribe(device).inspect_err(|error| {
                warn!(card, %error, "a GPU reports no XIDs; this is normal on WSL2 or with MIG");
            });
            Some((card, set.ok()?))
        };
        let by_card = monitor.cards.iter().filter_map(watch).collect();
        Self { fatal, by_card }
    }

    /// Returns the fatal XIDs since the last call. Others, such as those that a program causes with
    /// an illegal address, are only logged.
    pub fn poll(&self) -> Vec<FatalXid> {
        let mut fatal = Vec::new();
        for (card, set) in &self.by_card {
            let events = std::iter::from_fn(|| set.wait(0).ok()).take(MAX_EVENTS_PER_POLL);
            let xids = events.filter_map(|event| match event.event_data? {
                XidError::Value(xid) => Some(xid),
                XidError::Unknown => None,
            });
            for xid in xids.collect::<BTreeSet<u64>>() {
                warn!(card, xid, "the driver reports an error of a GPU");
                if self.fatal.0.contains(&xid) {
                    fatal.push(FatalXid { card: *card, xid });
                }
            }
        }
        fatal
    }
}

/// Asks the driver to report a card's XIDs.
pub(super) fn subscribe<'nvml>(card: &Device<'nvml>) -> Result<EventSet<'nvml>, NvmlError> {
    let set = card.nvml().create_event_set()?;
    card.register_events(EventTypes::CRITICAL_XID_ERROR, set).map_err(|failure| failure.error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_add_and_remove_fatal_xids() {
        let FatalXids(xids) = FatalXids::with_changes("109, -74,").unwrap();
        assert_eq!([109, 74, 79].map(|xid| xids.contains(&xid)), [true, false, true]);
        for malformed in ["all", "--1", "4 8", "-"] {
            assert!(FatalXids::with_changes(malformed).is_err(), "{malformed}");
        }
    }
}
