//! L2: `muster copier SETUP`, which replicates checkpoints that are written to the nodes' own
//! disks.
//!
//! The copier copies its replica's shards to another node and uploads them to the storage. Before a
//! replica resumes, the copier fetches the shards that its node lacks. The Python module starts one
//! copier in each replica, so it runs with the program's user, mounts and credentials. See
//! docs/reference/training/checkpoints.md.

mod copier;
mod error;
mod fetch;
mod inventory;
mod peers;
mod server;
mod shard;
mod store;
mod upload;

pub use copier::run;
pub use error::{Damage, Error};
pub use shard::verify;
