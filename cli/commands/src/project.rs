//! The user's project on this machine: which of its files a program uses, and which are results.

pub(crate) mod fetched;
pub(crate) mod mentions;
