//! Signals and terminal size changes that are forwarded to the program.

use std::io;

use muster_client::api::TerminalSize;
use muster_client::api::exec_input::Body;
use rustix::termios::tcgetwinsize;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives signals of this process.
pub struct Signals {
    /// The streams for [`FORWARDED`], in the same order.
    forwarded: [Signal; 3],
    /// Changes of the terminal's size.
    resizes: Option<Signal>,
}

const FORWARDED: [SignalKind; 3] =
    [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];

impl Signals {
    /// Installs the handlers. From now on, these signals do not end this process.
    pub fn take(has_terminal: bool) -> io::Result<Self> {
        let [interrupt, terminate, hangup] = FORWARDED;
        let resizes = has_terminal.then(|| signal(SignalKind::window_change())).transpose()?;
        Ok(Self { forwarded: [signal(interrupt)?, signal(terminate)?, signal(hangup)?], resizes })
    }

    /// The next message for the program. Cancel safe.
    pub(super) async fn next(&mut self) -> Body {
        loop {
            let [interrupt, terminate, hangup] = &mut self.forwarded;
            let resized = async {
                match &mut self.resizes {
                    Some(resizes) => resizes.recv().await,
                    None => std::future::pending().await,
                }
            };
            let kind = tokio::select! {
                _ = interrupt.recv() => SignalKind::interrupt(),
                _ = terminate.recv() => SignalKind::terminate(),
                _ = hangup.recv() => SignalKind::hangup(),
                _ = resized => match window() {
                    Some(size) => return Body::Size(size),
                    None => continue,
                },
            };
            return Body::Signal(u32::try_from(kind.as_raw_value()).unwrap_or_default());
        }
    }
}

/// The terminal's size.
pub(crate) fn window() -> Option<TerminalSize> {
    let size = tcgetwinsize(std::io::stdout()).ok()?;
    Some(TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
}
