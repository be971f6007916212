//! Watches: one JSON document per line, for as long as the client listens.
//!
//! A watcher has a place in the history and no queue of its own: one that is too slow finds that its place is not kept any
//! more, is told so (410), and lists again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, Response, header};
use muster_apimachinery::ApiStatus;
use muster_service::{OnEnd, OnStop, TaskKind};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::answer::{Answer, driver_status};
use super::context::{ResourceRequest, RestContext};
use super::history::Change;
use super::read::{Filter, Form, bad, since, too_new};

/// How many pieces may be on their way to a watcher before it has to keep up.
const OUTBOUND: usize = 2;
/// Events are sent together until they have so many bytes.
const PIECE: usize = 64 * 1024;
/// How many changes are looked at together.
const BATCH: usize = 64;
/// How long a watch lasts when the client does not say.
const LASTS: Duration = Duration::from_secs(3600);
/// How much longer it may take until its end is said.
const LATE: Duration = Duration::from_secs(10);
/// How often a client that wants bookmarks gets one.
const BOOKMARKS: Duration = Duration::from_secs(60);

const WATCH: TaskKind = TaskKind { name: "rest-watch", on_stop: OnStop::Abort, on_end: OnEnd::Log };

struct Watch {
    context: RestContext,
    asked: ResourceRequest,
    filter: Filter,
    form: Form,
    /// Whether the columns of a table were told.
    told_columns: bool,
    bookmarks: bool,
    /// Everything up to here was sent.
    version: u64,
    events: mpsc::Sender<Bytes>,
    /// Events that are not sent yet.
    unsent: Vec<u8>,
}

/// What a watcher is told.
#[derive(Serialize)]
struct Event<'e> {
    r#type: &'e str,
    object: &'e Value,
}

/// Nobody listens any more.
struct Gone;

pub(super) async fn watch(
    context: &RestContext,
    asked: ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let query = &asked.query;
    let initial = query.flag("sendInitialEvents");
    let bookmarks = query.flag("allowWatchBookmarks");
    if initial && (!bookmarks || query.get("resourceVersionMatch") != Some("NotOlderThan")) {
        return Err(ApiStatus::bad_request(
            "sendInitialEvents needs resourceVersionMatch=NotOlderThan and allowWatchBookmarks=true",
        ));
    }
    let since = since(query)?;
    let filter = Filter::of(query)?;
    let lasts = query.number("timeoutSeconds").map_err(bad)?.filter(|seconds| *seconds > 0);
    let lasts = lasts.map_or(LASTS, Duration::from_secs).min(LASTS);
    let form = Form::of(&asked.headers, query);
    // What a watch begins with is as new as a list.
    let now = context.feed.read(|history| history.version()).await;
    let now = now.map_err(|error| driver_status(&error))?;
    if let Some(since) = since.filter(|since| *since > now) {
        return Err(too_new(since, now));
    }
    let (events, stream) = mpsc::channel(OUTBOUND);
    let replays = initial || since.is_none() && asked.query.get("sendInitialEvents").is_none();
    let watch = Watch {
        context: context.clone(),
        asked,
        filter,
        form,
        told_columns: false,
        bookmarks,
        version: since.unwrap_or(now),
        events,
        unsent: Vec::new(),
    };
    let follower = context.hub.follow();
    context.tasks.spawn(WATCH, async move {
        let _follower = follower;
        let end = Instant::now() + lasts;
        // One that does not read is not waited for longer than others.
        let _ = tokio::time::timeout_at(end + LATE, watch.run(replays, initial, end)).await;
        Ok::<(), Infallible>(())
    });
    let lines = ReceiverStream::new(stream).map(Ok::<_, Infallible>);
    let mut answer = Response::new(Body::from_stream(lines));
    let kind = HeaderValue::from_static("application/json");
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    Ok(answer)
}

impl Watch {
    async fn run(mut self, replays: bool, initial: bool, end: Instant) -> Result<(), Gone> {
        self.follow(replays, initial, end).await?;
        self.flush().await
    }

    async fn follow(&mut self, replays: bool, initial: bool, end: Instant) -> Result<(), Gone> {
        let mut moved = self.context.feed.moved();
        if replays {
            self.replay().await?;
        }
        if initial {
            self.bookmark(true).await?;
        }
        let mut next_bookmark = Instant::now() + BOOKMARKS;
        loop {
            moved.borrow_and_update();
            let (resource, version) = (self.asked.target.resource.collection(), self.version);
            let found = self.context.feed.peek(|history| history.since(resource, version, BATCH));
            let (changes, reached) = match found {
                Some(Ok(found)) => found,
                Some(Err(status)) => return self.error(&status).await,
                // Another member leads now.
                None => return Ok(()),
            };
            for change in &changes {
                self.tell(change).await?;
            }
            self.version = reached;
            if !changes.is_empty() {
                continue;
            }
            self.flush().await?;
            tokio::select! {
                changed = moved.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                }
                () = tokio::time::sleep_until(end) => {
                    return if self.bookmarks { self.bookmark(false).await } else { Ok(()) };
                }
                () = tokio::time::sleep_until(next_bookmark), if self.bookmarks => {
                    self.bookmark(false).await?;
                    next_bookmark = Instant::now() + BOOKMARKS;
                }
                () = self.events.closed() => return Err(Gone),
            }
        }
    }

    /// Everything that there is, the oldest change first, so that a client can go on behind any of it.
    async fn replay(&mut self) -> Result<(), Gone> {
        let target = &self.asked.target;
        let namespace = target.namespace.as_ref().map(|namespace| namespace.as_str());
        let found = self.context.feed.peek(|history| {
            let entries = history.list_after(
                target.resource.collection(),
                namespace,
                self.filter.name(),
                None,
            );
            let wanted = entries.filter(|(_, entry)| self.wants(&entry.object));
            let mut found: Vec<(u64, Arc<Value>)> =
                wanted.map(|(_, entry)| (entry.version, Arc::clone(&entry.object))).collect();
            found.sort_by_key(|(version, _)| *version);
            (found, history.version())
        });
        let Some((found, version)) = found else { return Err(Gone) };
        for (_, object) in found {
            self.event("ADDED", &object).await?;
        }
        self.version = version;
        Ok(())
    }

    fn wants(&self, object: &Value) -> bool {
        let namespace = self.asked.target.namespace.as_ref();
        let is_there = namespace.is_none_or(|one| object["metadata"]["namespace"] == one.as_str());
        is_there && self.filter.matches(object)
    }

    /// A change, as it looks through the selectors: what does not match any more is gone.
    async fn tell(&mut self, change: &Change) -> Result<(), Gone> {
        let was = change.before.as_ref().is_some_and(|before| self.wants(before));
        let is = !change.gone && self.wants(&change.object);
        let kind = match (was, is) {
            (false, false) => return Ok(()),
            (false, true) => "ADDED",
            (true, true) => "MODIFIED",
            (true, false) => "DELETED",
        };
        self.event(kind, &change.object).await
    }

    async fn event(&mut self, kind: &str, object: &Value) -> Result<(), Gone> {
        if self.form == Form::Whole {
            // Without a copy: every watcher is told of a change.
            return self.send(kind, object).await;
        }
        let object = self.form.one(self.asked.target.resource, object, !self.told_columns);
        self.told_columns = true;
        self.send(kind, &object).await
    }

    async fn bookmark(&mut self, ends_initial: bool) -> Result<(), Gone> {
        let info = self.asked.target.info();
        let mut metadata = json!({"resourceVersion": self.version.to_string()});
        if ends_initial {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let object =
            json!({"kind": info.kind, "apiVersion": info.api_version(), "metadata": metadata});
        let object = match self.form {
            Form::Whole => object,
            form => form.one(self.asked.target.resource, &object, false),
        };
        self.send("BOOKMARK", &object).await
    }

    async fn error(&mut self, status: &ApiStatus) -> Result<(), Gone> {
        self.send("ERROR", &status.to_value()).await
    }

    async fn send(&mut self, r#type: &str, object: &Value) -> Result<(), Gone> {
        // Writing to memory does not fail, and values have text as keys.
        let _ = serde_json::to_writer(&mut self.unsent, &Event { r#type, object });
        self.unsent.push(b'\n');
        if self.unsent.len() < PIECE { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), Gone> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let piece = std::mem::take(&mut self.unsent);
        self.events.send(piece.into()).await.map_err(|_| Gone)
    }
}
