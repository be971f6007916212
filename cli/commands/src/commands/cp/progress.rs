//! Shows how much of a copy has been transferred.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::DecimalBytes;
use muster_folders::tree::{OnBytes, Staging};

use crate::output::{SPINNER_DELAY, Spinner, stderr_is_terminal};

const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
/// Without a terminal, each update is a new line.
const PLAIN_INTERVAL: Duration = Duration::from_secs(10);

/// The bytes that have been transferred. Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct Counter(Arc<AtomicU64>);

/// A writer that adds its bytes to a [`Counter`].
pub(crate) struct Counted<T> {
    inner: T,
    counter: Counter,
}

impl Counter {
    pub(crate) fn wrap<T>(&self, inner: T) -> Counted<T> {
        Counted { inner, counter: self.clone() }
    }

    pub(crate) fn add(&self, bytes: usize) -> usize {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }

    pub(crate) fn on_bytes(&self) -> OnBytes {
        let counter = self.clone();
        Arc::new(move |bytes| {
            counter.add(bytes);
        })
    }

    /// Prepares a download whose bytes are counted.
    pub(crate) fn staging(&self, to: &Path) -> io::Result<Staging> {
        Staging::for_download(to, self.on_bytes())
    }

    /// Like [`Self::show_during`], for a download to `to`.
    pub(crate) async fn show_copy<T>(&self, to: &Path, copy: impl Future<Output = T>) -> T {
        self.show_during(&format!("copying to {}", to.display()), Box::pin(copy)).await
    }

    /// Waits for a copy, and shows the count if that takes long.
    pub(crate) async fn show_during<T>(&self, message: &str, copy: impl Future<Output = T>) -> T {
        let mut copy = Box::pin(copy);
        if let Ok(result) = tokio::time::timeout(SPINNER_DELAY, &mut copy).await {
            return result;
        }

        let spinner = Spinner::start(message);
        let interval = if stderr_is_terminal() { TERMINAL_INTERVAL } else { PLAIN_INTERVAL };
        loop {
            if let Ok(result) = tokio::time::timeout(interval, &mut copy).await {
                return result;
            }
            let bytes = DecimalBytes(self.0.load(Ordering::Relaxed));
            spinner.set_message(&format!("{message}: {bytes}"));
        }
    }
}

impl<T: Write> Write for Counted<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.counter.add(self.inner.write(bytes)?))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
