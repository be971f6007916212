//! The table of jobs, trials, runs and model versions, whose parameters and metrics are columns.
//!
//! The coordinator filters and sorts all rows, and sends one page of them.

mod cache;
mod column;
mod filter;
mod lists;
mod names;
mod record;
mod table;

pub(crate) use cache::RecordCache;
pub(crate) use column::Column;
pub(crate) use lists::{is_incomplete, jobs, overlay, runs};
pub(crate) use record::{Record, Values};
pub(crate) use table::{Entry, Order, Table};
