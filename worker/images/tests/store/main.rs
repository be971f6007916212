//! The store with images that the tests make, from Debian's docker-registry and from a server that
//! fails on purpose.

mod archives;
mod concurrency;
mod faults;
mod image;
mod pruning;
mod registry;
mod server;
mod sharing;
mod unpacking;

use std::path::Path;
use std::time::Duration;

use muster_images::{Error, Image, Progress, Registries, RetryPolicy, Source, Store};
use tokio::sync::watch;

/// Pulls without a login and with short timeouts.
async fn pull(store: &Store, image: &str) -> Result<Image, Error> {
    let image: Source = image.parse()?;
    store.pull(&image, &registries(), None, &watch::channel(Progress::default()).0).await
}

fn registries() -> Registries {
    let retry_policy = RetryPolicy {
        max_attempts: 4,
        initial_delay: Duration::from_millis(5),
        max_delay: Duration::from_secs(5),
        idle_timeout: Duration::from_secs(2),
    };
    Registries { retry_policy, ..Registries::default() }
}

fn open(folder: &Path) -> Store {
    Store::open(&folder.join("store")).expect("a store")
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
