//! Watches, which stream one JSON event per line until the client disconnects.
//!
//! A watcher has a position in the shared history instead of its own queue. If it falls too far
//! behind, its position expires and it receives a 410 error, after which the client lists again.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, Response, header};
use muster_apimachinery::ApiStatus;
use muster_model::JobId;
use muster_service::{OnEnd, OnStop, TaskKind};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::cached::CachedObject;
use super::context::{ResourceRequest, RestContext};
use super::history::Change;
use super::read::{Filter, OutputFormat, bad_request, requested_version, version_too_large};
use super::response::{HttpResponse, driver_status};

/// Number of chunks buffered for a watcher before backpressure applies.
const CHANNEL_CAPACITY: usize = 2;
/// Events are batched into chunks of about this size.
const CHUNK_BYTES: usize = 64 * 1024;
/// Maximum number of changes read from the history at a time.
const MAX_BATCH_CHANGES: usize = 64;
/// The default and maximum duration of a watch.
const MAX_WATCH_DURATION: Duration = Duration::from_secs(3600);
/// Extra time for sending the last events after a watch has timed out.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between bookmarks, for clients that request them.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

const WATCH_TASK: TaskKind =
    TaskKind { name: "rest-watch", on_stop: OnStop::Abort, on_end: OnEnd::Log };

struct Watch {
    context: RestContext,
    request: ResourceRequest,
    filter: Filter,
    format: OutputFormat,
    /// Whether the column definitions of a table have been sent.
    sent_columns: bool,
    bookmarks: bool,
    /// The version up to which changes have been sent.
    version: u64,
    events: mpsc::Sender<Bytes>,
    /// Serialized events that have not been flushed yet.
    unsent: Vec<u8>,
}

/// One line of a watch response.
#[derive(Serialize)]
struct Event<'e> {
    r#type: &'e str,
    object: &'e Value,
}

/// The client has disconnected, or the feed has stopped.
struct Closed;

pub(super) async fn watch(
    context: &RestContext,
    request: ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let query = &request.query;
    let send_initial_events = query.flag("sendInitialEvents");
    let bookmarks = query.flag("allowWatchBookmarks");
    if send_initial_events
        && (!bookmarks || query.get("resourceVersionMatch") != Some("NotOlderThan"))
    {
        return Err(ApiStatus::bad_request(
            "sendInitialEvents needs resourceVersionMatch=NotOlderThan and \
             allowWatchBookmarks=true",
        ));
    }

    let since = requested_version(query)?;
    let filter = Filter::of_request(&request)?;
    let duration =
        query.number("timeoutSeconds").map_err(bad_request)?.filter(|seconds| *seconds > 0);
    let duration = duration.map_or(MAX_WATCH_DURATION, Duration::from_secs).min(MAX_WATCH_DURATION);
    let format = OutputFormat::negotiate(&request.headers, query);

    // A watch must start from a state that is as recent as a list would be.
    let current_version = context.feed.read(|history| history.version()).await;
    let current_version = current_version.map_err(|error| driver_status(&error))?;
    if let Some(since) = since.filter(|since| *since > current_version) {
        return Err(version_too_large(since, current_version));
    }

    let (events, stream) = mpsc::channel(CHANNEL_CAPACITY);
    let send_existing =
        send_initial_events || since.is_none() && request.query.get("sendInitialEvents").is_none();
    let watch = Watch {
        context: context.clone(),
        request,
        filter,
        format,
        sent_columns: false,
        bookmarks,
        version: since.unwrap_or(current_version),
        events,
        unsent: Vec::new(),
    };

    let follower = context.hub.register_http_watcher();
    context.tasks.spawn(WATCH_TASK, async move {
        let _follower = follower;
        let deadline = Instant::now() + duration;
        // The timeout also ends a watch whose client has stopped reading.
        let _ = tokio::time::timeout_at(
            deadline + CLOSE_TIMEOUT,
            watch.run(send_existing, send_initial_events, deadline),
        )
        .await;
        Ok::<(), Infallible>(())
    });

    let lines = ReceiverStream::new(stream).map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::from_stream(lines));
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    Ok(response)
}

impl Watch {
    async fn run(
        mut self,
        send_existing: bool,
        send_initial_events: bool,
        deadline: Instant,
    ) -> Result<(), Closed> {
        self.follow(send_existing, send_initial_events, deadline).await?;
        self.flush().await
    }

    async fn follow(
        &mut self,
        send_existing: bool,
        send_initial_events: bool,
        deadline: Instant,
    ) -> Result<(), Closed> {
        let mut updates = self.context.feed.updates();
        if send_existing {
            self.replay().await?;
        }
        if send_initial_events {
            self.bookmark(true).await?;
        }

        let mut next_bookmark = Instant::now() + BOOKMARK_INTERVAL;
        loop {
            updates.borrow_and_update();
            let resource = self.request.target.resource.collection();
            let version = self.version;
            let found = self
                .context
                .feed
                .peek(|history| history.since(resource, version, MAX_BATCH_CHANGES));

            let (changes, reached) = match found {
                Some(Ok(found)) => found,
                Some(Err(status)) => return self.error(&status).await,
                // This member is no longer the leader.
                None => return Ok(()),
            };
            for change in &changes {
                self.send_change(change).await?;
            }

            self.version = reached;
            if !changes.is_empty() {
                continue;
            }

            self.flush().await?;
            tokio::select! {
                changed = updates.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                }
                () = tokio::time::sleep_until(deadline) => {
                    return if self.bookmarks { self.bookmark(false).await } else { Ok(()) };
                }
                () = tokio::time::sleep_until(next_bookmark), if self.bookmarks => {
                    self.bookmark(false).await?;
                    next_bookmark = Instant::now() + BOOKMARK_INTERVAL;
                }
                () = self.events.closed() => return Err(Closed),
            }
        }
    }

    /// Sends all matching objects as `ADDED` events in version order, so that a client can resume
    /// after any of them.
    async fn replay(&mut self) -> Result<(), Closed> {
        let target = &self.request.target;
        let namespace = target.namespace.as_ref().map(|namespace| namespace.as_str());
        let found = self.context.feed.peek(|history| {
            let entries = history.list_after(
                target.resource.collection(),
                namespace,
                self.filter.name(),
                None,
            );
            let matching = entries.filter(|(_, entry)| self.matches(&entry.object));
            let mut found: Vec<(u64, CachedObject)> =
                matching.map(|(_, entry)| (entry.version, entry.object)).collect();
            found.sort_by_key(|(version, _)| *version);
            (found, history.version(), history.archive.clone())
        });

        let Some((found, version, archive)) = found else { return Err(Closed) };
        let archived: Vec<JobId> =
            archive.jobs(self.filter.archive_query(&self.request), JobId(0)).collect();
        for id in archived {
            let entries = archive.matching(self.filter.archive_query(&self.request), id);
            for (_, entry) in entries {
                self.event("ADDED", &entry.object).await?;
            }
            tokio::task::yield_now().await;
        }

        for (_, object) in found {
            self.event("ADDED", &object).await?;
        }
        self.version = version;
        Ok(())
    }

    fn matches(&self, object: &CachedObject) -> bool {
        let namespace = self.request.target.namespace.as_ref();
        let is_in_namespace = namespace.is_none_or(|name| object.namespace() == name.as_str());
        is_in_namespace && self.filter.matches(object)
    }

    /// Sends a change as seen through the selectors: an object that stops matching is reported
    /// as deleted.
    async fn send_change(&mut self, change: &Change) -> Result<(), Closed> {
        let matched_before = change.before.as_ref().is_some_and(|before| self.matches(before));
        let matches_now = !change.is_deleted && self.matches(&change.object);
        let kind = match (matched_before, matches_now) {
            (false, false) => return Ok(()),
            (false, true) => "ADDED",
            (true, true) => "MODIFIED",
            (true, false) => "DELETED",
        };
        self.event(kind, &change.object).await
    }

    async fn event(&mut self, kind: &str, object: &CachedObject) -> Result<(), Closed> {
        let object = &*object.value();
        if self.format == OutputFormat::Full {
            // Avoid a copy, because every watcher receives each change.
            return self.send(kind, object).await;
        }
        let object =
            self.format.render_object(self.request.target.resource, object, !self.sent_columns);
        self.sent_columns = true;
        self.send(kind, &object).await
    }

    async fn bookmark(&mut self, ends_initial: bool) -> Result<(), Closed> {
        let info = self.request.target.info();
        let mut metadata = json!({"resourceVersion": self.version.to_string()});
        if ends_initial {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let object =
            json!({"kind": info.kind, "apiVersion": info.api_version(), "metadata": metadata});
        let object = match self.format {
            OutputFormat::Full => object,
            format => format.render_object(self.request.target.resource, &object, false),
        };
        self.send("BOOKMARK", &object).await
    }

    async fn error(&mut self, status: &ApiStatus) -> Result<(), Closed> {
        self.send("ERROR", &status.to_value()).await
    }

    async fn send(&mut self, r#type: &str, object: &Value) -> Result<(), Closed> {
        // Writing JSON with string keys to memory cannot fail.
        let _ = serde_json::to_writer(&mut self.unsent, &Event { r#type, object });
        self.unsent.push(b'\n');
        if self.unsent.len() < CHUNK_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), Closed> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.unsent);
        self.events.send(chunk.into()).await.map_err(|_| Closed)
    }
}
