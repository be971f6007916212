//! L1: the decisions about a job's files.
//!
//! Each node describes its copy of the job's folder with a [version](versions::Version) for each
//! path. From these, [`versions`] decides what a restarting gang continues with, [`combine`] builds
//! the one listing of the job's outputs, and [`place`] names the files of a download.

mod class;
mod deletions;
#[cfg(test)]
mod histories;
pub mod in_place;
mod listing;
pub mod moved;
mod placement;
mod user_file;
pub mod versions;
pub mod weights;

pub use class::{CACHE_MARKERS, Class, RESTART_COPIES, is_bookkeeping};
pub use deletions::{DELETIONS_DIR, Deletion};
pub use listing::{
    Area, Combined, Held, Location, NodeListing, Output, PARENT_FOLDER, TMP_FOLDER, combine,
    is_missed,
};
pub use placement::{Rivals, place};
pub use user_file::{UserFile, UserFileKind};
