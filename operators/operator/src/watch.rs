//! Keeps a cache in step with a collection. The watcher of kube-runtime is not used, because it
//! repeats a watch for ever that is answered with 410 or 404.

use std::time::Duration;

use futures_util::StreamExt as _;
use kube::core::WatchEvent;
use muster_model::{MetaField, ObjectMeta};
use muster_service::Backoff;
use serde_json::Value;

use crate::api::{Api, ApiError, with_query};

/// The server ends a watch after this time. One that lasts much longer has lost its connection.
const WATCH_SECONDS: u64 = 120;
const WATCH_MARGIN: Duration = Duration::from_secs(15);

/// After this many failures in a row, the version itself may be the cause, as after a restore of
/// etcd.
const MAX_WATCH_FAILURES: u32 = 3;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// What happens to a collection.
pub(crate) enum Change {
    /// A list begins. Objects that it does not have are gone.
    ListStarted,
    Listed(Value),
    ListEnded,
    Applied(Value),
    Deleted(Value),
}

/// Passes on all changes of a collection, until it turns out to be missing or forbidden.
pub(crate) async fn follow(
    api: &Api,
    collection: &str,
    labels: &str,
    apply: &mut dyn FnMut(Change),
) -> ApiError {
    let mut version = None;
    let mut backoff = RETRY_BACKOFF;
    loop {
        let result = match &mut version {
            Some(version) => watch(api, collection, labels, version, apply).await,
            None => {
                apply(Change::ListStarted);
                let listed =
                    api.list(collection, labels, &mut |object| apply(Change::Listed(object))).await;
                listed.map(|listed| {
                    version = Some(listed);
                    apply(Change::ListEnded);
                })
            }
        };

        match result {
            Ok(()) => backoff.reset(),
            Err(error) if error.is(ApiError::NOT_FOUND) || error.is(ApiError::FORBIDDEN) => {
                return error;
            }
            Err(error) => {
                if error.is(ApiError::GONE) || backoff.failures() >= MAX_WATCH_FAILURES {
                    version = None;
                } else if backoff.failures() == 0 {
                    tracing::warn!("cannot watch {collection}, and keep trying: {error}");
                }
                backoff.wait().await;
            }
        }
    }
}

/// Follows one watch to its end, and keeps `version` at the last event.
async fn watch(
    api: &Api,
    collection: &str,
    labels: &str,
    version: &mut String,
    apply: &mut dyn FnMut(Change),
) -> Result<(), ApiError> {
    let timeout = WATCH_SECONDS.to_string();
    let query = [
        ("watch", "true"),
        ("allowWatchBookmarks", "true"),
        ("labelSelector", labels),
        ("resourceVersion", version.as_str()),
        ("timeoutSeconds", timeout.as_str()),
    ];

    let mut events = api.watch(&with_query(collection, &query)).await?;
    let start = tokio::time::Instant::now();
    let deadline = start + Duration::from_secs(WATCH_SECONDS) + WATCH_MARGIN;
    while let Ok(Some(event)) = tokio::time::timeout_at(deadline, events.next()).await {
        let (object, change): (_, fn(Value) -> Change) = match event? {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => (object, Change::Applied),
            WatchEvent::Deleted(object) => (object, Change::Deleted),
            WatchEvent::Bookmark(bookmark) => {
                *version = bookmark.metadata.resource_version;
                continue;
            }
            WatchEvent::Error(status) => return Err(kube::Error::Api(status).into()),
        };
        if let Some(latest) = object.meta(MetaField::ResourceVersion).as_str() {
            latest.clone_into(version);
        }
        apply(change(object));
    }

    // A server that ends every watch at once must not be asked in a tight loop.
    tokio::time::sleep_until(start + Duration::from_secs(1)).await;
    Ok(())
}
