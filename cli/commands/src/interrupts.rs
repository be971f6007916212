//! Counts Ctrl-C from before anything is submitted, so that an interrupted command does not leave a
//! job behind. SIGTERM, which CI systems use to cancel commands, counts as well.

use std::sync::Arc;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Every clone receives all interrupts since [`Interrupts::listen`].
#[derive(Debug, Clone)]
pub struct Interrupts {
    count: watch::Receiver<u32>,
    handled: u32,
    /// Counts interrupts as long as there is a clone.
    _listener: Arc<JoinSet<()>>,
}

impl Interrupts {
    /// From now on, an interrupt does not end the process.
    ///
    /// # Errors
    /// If the signal handler cannot be installed.
    pub fn listen() -> std::io::Result<Self> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let (sender, count) = watch::channel(0);
        let mut listener = JoinSet::new();
        listener.spawn(async move {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                sender.send_modify(|count| *count += 1);
            }
        });
        Ok(Self { count, handled: 0, _listener: Arc::new(listener) })
    }

    /// Waits until the total number of interrupts reaches `times`.
    pub fn reached(&self, times: u32) -> impl Future<Output = ()> + use<> {
        let mut interrupts = Self { handled: times - 1, ..self.clone() };
        async move { interrupts.next().await }
    }

    /// Waits for the next interrupt.
    pub async fn next(&mut self) {
        let handled = self.handled;
        let received = self.count.wait_for(|count| *count > handled).await.is_ok();
        if !received {
            // The runtime is shutting down.
            std::future::pending().await
        }
        self.handled += 1;
    }
}
