//! How a machine numbers its GPUs, and their device files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The folder of the IMEX channels.
pub const IMEX_CHANNELS: &str = "/dev/nvidia-caps-imex-channels";

/// Larger than the number of cards in a host and of slices in a card.
pub const SLICE_INDEX_BASE: u32 = 100;

/// A card with one GPU, or with slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Card {
    /// Its position in the order of the driver's library, which for NVIDIA's is by bus id.
    pub index: u32,
    /// The number of its device file.
    pub minor: u32,
}

/// The device files of a node's AMD cards. Empty on other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AmdDevices {
    /// The minor number of each card's render file, by the card's index.
    pub render_minors: BTreeMap<u32, u32>,
    /// The groups that a process needs to open them.
    pub groups: BTreeSet<u32>,
}

impl AmdDevices {
    /// The file through which programs reach the driver.
    pub const DRIVER_FILE: &str = "/dev/kfd";

    pub fn render_file(minor: u32) -> String {
        format!("/dev/dri/renderD{minor}")
    }
}

/// Returns the index of a MIG slice. It is above all card indices, and stable as long as the card's
/// partitioning is.
pub fn slice_number(card: u32, slice: u32) -> u32 {
    SLICE_INDEX_BASE * (card + 1) + slice
}

/// Whether `path` is a file, or a folder that is not empty. An engine refuses an empty one.
pub fn has_devices(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => path.exists(),
    }
}
