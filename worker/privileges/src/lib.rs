//! L2: what root does to confine a process or a thread to an account.
//!
//! Every change of user or file ownership on a node that isolates users goes through this crate. It
//! parses no input and opens no connection. See
//! `docs/development/adr/0031-jobs-run-as-accounts.md`.

mod account;
mod confinement;
pub mod device_cgroup;
pub mod devices;
pub mod ownership;
pub mod untrusted;
mod view;
pub mod workers;

pub use account::{Account, FALLBACK_NAMESPACE_IDS, TEMPORARY_IDS, drop_capabilities};
pub use confinement::{Confinement, access_files, spawn_group};
pub use view::bind;
