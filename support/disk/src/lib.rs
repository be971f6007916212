//! L2: atomic writes, disk usage, cache eviction, and the entries of data directories.
//!
//! A directory that grows implements [`Cache`] and joins a [`Pool`], which keeps its members within
//! one limit. All functions block.

mod atomic;
mod cache;
mod daemon_data;
mod descriptor;
mod links;
mod locked;
mod pool;
mod private;
mod proc;
mod read;
mod remove;
mod rename;
mod report;
mod reserved;
mod space;
mod times;
mod trash;
mod walk;

pub use atomic::{Durability, write_atomic, write_atomic_private, write_atomic_readable};
pub use cache::{Cache, Entry, assign_shared_sizes};
pub use daemon_data::{DATA_MARKER, ignore_slurm_logs, is_daemon_data, is_data_directory};
pub use descriptor::{descriptor_path, open_directory};
pub use links::shallow_links;
pub use locked::LockedFile;
pub use pool::{Pool, PooledCache, shrink};
pub use private::create_private_dir;
pub use proc::{ProcessStat, boot_id};
pub use read::{
    entries, metadata_optional, optional, parse_optional, read_optional, read_text_optional,
    unreadable,
};
pub use remove::remove_tree;
pub use rename::{rename_new, try_exchange};
pub use report::{BudgetUsage, CacheUsage};
pub use reserved::{remove_reserved, write_reserved};
pub use space::{FileSystem, Usage, bytes_in, human_size, sync_file_system, usage};
pub use times::{Touch, is_stored_time};
pub use trash::{Discarded, Trash};
pub use walk::{
    Walk, WalkEntry, copy_tree, is_too_deep, too_deep, walk, walk_beneath, walk_inside,
};
