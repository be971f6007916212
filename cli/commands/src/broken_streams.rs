//! Lets a command that reads a stream to its end open it again.
//!
//! Streams break in a healthy cluster too, because the client closes its connection to a member
//! that is slow to answer a ping.

use muster_client::Error;
use muster_model::ErrorCode;

use crate::connect::RECONNECT_PAUSE;
use crate::exit::Failure;
use crate::output::print_message;

const MAX_BREAKS: u32 = 5;

/// Counts how often a stream has broken. The client itself retries the call that opens it.
#[derive(Debug, Default)]
pub struct Breaks(u32);

impl Breaks {
    /// Waits until the stream may be opened again after `error`.
    ///
    /// # Errors
    /// If the error would recur, or the stream has broken too often.
    pub async fn after_error(&mut self, error: Error) -> Result<(), Failure> {
        if !error.is_transient() {
            return Err(error.into());
        }
        self.count(error.into()).await
    }

    /// The same for a stream that has ended early, as when a coordinator shuts down.
    ///
    /// # Errors
    /// If the stream has broken too often.
    pub async fn after_early_end(&mut self, content: &str) -> Result<(), Failure> {
        let message =
            format!("the connection to the coordinator broke before {content} was complete");
        self.count(Failure::unreachable(ErrorCode::NO_COORDINATOR, message)).await
    }

    async fn count(&mut self, failure: Failure) -> Result<(), Failure> {
        self.0 += 1;
        if self.0 > MAX_BREAKS {
            return Err(failure);
        }
        print_message(format!("{failure}; retrying"));
        tokio::time::sleep(RECONNECT_PAUSE).await;
        Ok(())
    }
}
