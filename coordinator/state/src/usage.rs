//! The usage ledger: who has held which resources, and when.
//!
//! An attempt has an [`Allocation`] while it holds resources, and a [`UsageRecord`] afterwards. Old
//! records are folded into a [`UsageSummary`] for each day, and old days into one for each month.
//! Every amount is in exactly one of these four tables. `Draft::finish` derives their changes from
//! those of the replicas.

mod period;
mod record;
mod report;
mod summary;

pub use period::Period;
pub use record::{Allocation, EndReason, GpuUse, UsageId, UsageRecord};
pub use report::{Grouping, UsageQuery};
pub use summary::{SummaryKey, UsageSummary};
