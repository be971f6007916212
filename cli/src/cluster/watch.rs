//! Watches objects across broken connections and changes of the leader.

use std::time::Duration;

use muster_client::{Client, Error, WatchStream, api};

const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// A watch that reopens itself. Streams break in a healthy cluster too, because the client closes
/// its connection to a member that is slow to answer a ping.
pub(crate) struct Watch<'c> {
    client: &'c Client,
    request: api::WatchRequest,
    events: WatchStream,
}

pub(crate) enum Update {
    Event(Box<api::WatchEvent>),
    /// All objects follow again, and then `Synced`. Those deleted in between have no event.
    Reopened,
}

impl<'c> Watch<'c> {
    pub(crate) async fn open(
        client: &'c Client,
        request: api::WatchRequest,
    ) -> Result<Self, Error> {
        let events = client.watch(request.clone()).await?;
        Ok(Self { client, request, events })
    }

    /// Fails if the watch is refused, or if the client's retries reach no leader.
    pub(crate) async fn next(&mut self) -> Result<Update, Error> {
        match self.events.next().await {
            Ok(Some(event)) => Ok(Update::Event(Box::new(event))),
            Err(error) if !error.is_transient() => Err(error),
            // A coordinator that shuts down ends its streams without an error.
            Ok(None) | Err(_) => {
                tokio::time::sleep(RECONNECT_PAUSE).await;
                self.events = self.client.watch(self.request.clone()).await?;
                Ok(Update::Reopened)
            }
        }
    }
}
