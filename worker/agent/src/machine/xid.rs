//! XID errors, which the NVIDIA driver reports by number.

use std::collections::{BTreeMap, BTreeSet};

use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::{EventSet, Nvml};
use tracing::{info, warn};

use super::gpu::{self, Gpu};

/// The XIDs after which a card needs a reset: uncorrectable memory errors (48, 95, 140), a failed
/// memory remapping (64), NVLink errors (74), falling off the bus (79), and firmware errors (119,
/// 120). Many other XIDs are caused by programs.
const FATAL_XIDS: [u64; 8] = [48, 64, 74, 79, 95, 119, 120, 140];
/// The maximum number of events read from a card in one poll.
const MAX_EVENTS_PER_POLL: usize = 1000;

/// Collects the XIDs that cards report after the monitor was created.
pub(crate) struct XidMonitor {
    gpus: Vec<Gpu>,
    by_card: BTreeMap<u32, EventSet<'static>>,
}

impl XidMonitor {
    /// Call this only once, because it leaks the NVML handle.
    pub(crate) fn new(gpus: &[Gpu]) -> Self {
        let library: Option<&Nvml> = gpu::load_nvml().map(|library| &*Box::leak(Box::new(library)));
        let watch = |card: u32| {
            let (device, set) = (library?.device_by_index(card), library?.create_event_set());
            let set = device.ok()?.register_events(EventTypes::CRITICAL_XID_ERROR, set.ok()?);
            Some((
                card,
                set.inspect_err(|error| info!(card, %error, "a GPU reports no XIDs")).ok()?,
            ))
        };
        let cards: BTreeSet<u32> = gpus.iter().map(|gpu| gpu.card).collect();
        Self { gpus: gpus.to_vec(), by_card: cards.into_iter().filter_map(watch).collect() }
    }

    /// Returns the indices of the GPUs whose card has reported a fatal XID since the last call.
    pub(crate) fn broken(&self) -> BTreeSet<u32> {
        let mut broken = BTreeSet::new();
        for (card, set) in &self.by_card {
            let events = std::iter::from_fn(|| set.wait(0).ok()).take(MAX_EVENTS_PER_POLL);
            let xids = events.filter_map(|event| match event.event_data? {
                XidError::Value(xid) => Some(xid),
                XidError::Unknown => None,
            });
            for xid in xids.collect::<BTreeSet<u64>>() {
                warn!(card, xid, "the driver reports an error of a GPU");
                if FATAL_XIDS.contains(&xid) {
                    let card_gpus = self.gpus.iter().filter(|gpu| gpu.card == *card);
                    broken.extend(card_gpus.map(|gpu| gpu.index));
                }
            }
        }
        broken
    }
}
