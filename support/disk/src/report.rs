//! What `muster disk` shows.

use std::path::PathBuf;

/// The caches that share a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BudgetUsage {
    /// The limit in bytes, if there is one.
    pub limit: Option<u64>,
    pub caches: Vec<CacheUsage>,
}

/// The current size of a cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheUsage {
    pub name: &'static str,
    pub path: PathBuf,
    /// The size in bytes.
    pub size: u64,
}

impl BudgetUsage {
    /// The size of all caches together, in bytes.
    pub fn size(&self) -> u64 {
        self.caches.iter().map(|cache| cache.size).sum()
    }
}
