//! The store's contract: acknowledged writes are recovered after any crash.

mod damage;
mod disk_full;
mod history;
mod kill;
mod log;
mod model;
mod power_cut;
mod scratch;
mod writer;
