//! The errors that NVIDIA's driver reports by number (XIDs).

use std::collections::{BTreeMap, BTreeSet};

use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::{EventSet, Nvml};
use tracing::{info, warn};

use super::gpu::{self, Gpu};

/// After these a card needs a reset: uncorrectable memory errors (48, 95, 140), a failed remapping of memory (64), NVLink
/// (74), a lost bus (79), firmware (119, 120). Many others are caused by programs.
const FATAL: [u64; 8] = [48, 64, 74, 79, 95, 119, 120, 140];
/// How many events of a card are read at a time.
const AT_A_TIME: usize = 1000;

/// Collects the XIDs of cards from its creation on.
pub(crate) struct Xids {
    gpus: Vec<Gpu>,
    by_card: BTreeMap<u32, EventSet<'static>>,
}

impl Xids {
    /// To be called once: the library stays loaded for good.
    pub(crate) fn of(gpus: &[Gpu]) -> Self {
        let library: Option<&Nvml> = gpu::open().map(|library| &*Box::leak(Box::new(library)));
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

    /// The numbers of the GPUs whose card has had a fatal one since the last call.
    pub(crate) fn broken(&self) -> BTreeSet<u32> {
        let mut broken = BTreeSet::new();
        for (card, set) in &self.by_card {
            let events = std::iter::from_fn(|| set.wait(0).ok()).take(AT_A_TIME);
            let xids = events.filter_map(|event| match event.event_data? {
                XidError::Value(xid) => Some(xid),
                XidError::Unknown => None,
            });
            for xid in xids.collect::<BTreeSet<u64>>() {
                warn!(card, xid, "the driver reports an error of a GPU");
                if FATAL.contains(&xid) {
                    let of_card = self.gpus.iter().filter(|gpu| gpu.card == *card);
                    broken.extend(of_card.map(|gpu| gpu.index));
                }
            }
        }
        broken
    }
}
