//! The stream of an open page: lines of JSON, first its whole view, then the sections of it that have changed.
//!
//! Tabs that show the same to the same user share a view. Views are rendered from snapshots, in turn and with pauses, so
//! that many pages make each other slower, and not the coordinator. A slow reader gets the latest view, and nothing queues up.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use muster_apimachinery::Query;
use muster_apiserver::answer::{self, Answer, driver_status};
use muster_apiserver::{Caller, LeaderView, PendingReasons, RestContext};
use muster_driver::Clock;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::PreparationProgress;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::subject::Result;
use super::view::{MAX_STREAM_DURATION, View};

const RENDER: TaskKind = TaskKind { name: "web-view", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// The least time between two renderings of a view.
const PAUSE: Duration = Duration::from_millis(40);
/// A line goes out at least so often. By that a page notices a dead connection, and knows the coordinator's time.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// The JSON of each section of a view, by its name.
type Sections = Arc<BTreeMap<String, String>>;

/// The views of open web pages.
#[derive(Debug)]
pub struct WebStreams {
    waits: Arc<PendingReasons>,
    details: Arc<PreparationProgress>,
    open: Mutex<Vec<Weak<Subscription>>>,
    /// Held while a view is rendered, and for twice as long after it.
    rendering: Arc<tokio::sync::Mutex<()>>,
    /// The same for experiments and runs, whose views take longer with every trial and step, and must not hold up the others.
    slow_rendering: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Subscription {
    wanted: Wanted,
    /// Never read itself, so that each copy begins with the latest view.
    sections: watch::Receiver<Sections>,
}

#[derive(Debug, Clone, PartialEq)]
struct Wanted {
    caller: Caller,
    query: Query,
}

struct Reader {
    _subscription: Arc<Subscription>,
    sections: watch::Receiver<Sections>,
    sent: Sections,
}

impl WebStreams {
    /// With what the leader knows beside the state.
    #[must_use]
    pub fn new(waits: Arc<PendingReasons>, details: Arc<PreparationProgress>) -> Self {
        Self {
            waits,
            details,
            open: Mutex::default(),
            rendering: Arc::default(),
            slow_rendering: Arc::default(),
        }
    }
}

pub(super) async fn open(
    context: &RestContext,
    streams: &Arc<WebStreams>,
    caller: Caller,
    query: Query,
) -> Result<Answer> {
    context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let subscription = subscribe(context, streams, Wanted { caller, query });
    let sections = subscription.sections.clone();
    let reader = Reader { _subscription: subscription, sections, sent: Sections::default() };
    let lines = stream::unfold(reader, |mut reader| async {
        Some((Ok::<_, Infallible>(reader.next().await?), reader))
    });
    let lines = lines.take_until(sleep(MAX_STREAM_DURATION));
    Ok(answer::bytes(200, "application/x-ndjson", Vec::new()).map(|_| Body::from_stream(lines)))
}

fn subscribe(
    context: &RestContext,
    streams: &Arc<WebStreams>,
    wanted: Wanted,
) -> Arc<Subscription> {
    let mut open = streams.open.lock();
    open.retain(|one| one.upgrade().is_some_and(|one| one.sections.has_changed().is_ok()));
    if let Some(same) = open.iter().filter_map(Weak::upgrade).find(|one| one.wanted == wanted) {
        return same;
    }
    let (sender, sections) = watch::channel(Sections::default());
    let subscription = Arc::new(Subscription { wanted: wanted.clone(), sections });
    open.push(Arc::downgrade(&subscription));
    let (context, streams) = (context.clone(), Arc::clone(streams));
    context.tasks.clone().spawn(RENDER, async move {
        tokio::select! {
            _ = keep_rendered(&context, &streams, &wanted, &sender) => {}
            _ = context.driver.deposed() => {}
            () = sender.closed() => {}
        }
        Ok::<(), Infallible>(())
    });
    subscription
}

/// Renders after every change, until the user's rights change.
async fn keep_rendered(
    context: &RestContext,
    streams: &Arc<WebStreams>,
    wanted: &Wanted,
    to: &watch::Sender<Sections>,
) -> Option<()> {
    let (watcher, mut states) = (context.hub.watch(), context.driver.states());
    let rights = || match &wanted.caller {
        Caller::User { name, groups, .. } => Some(context.guard.vouched(name, groups)),
        _ => None,
    };
    let mut changes_of_rights = context.guard.changes();
    let rights_at_first = rights();
    let rendering = match wanted.query.get("page") {
        Some("experiment" | "run" | "runs") => &streams.slow_rendering,
        _ => &streams.rendering,
    };
    while rights() == rights_at_first {
        let turn = Arc::clone(rendering).lock_owned().await;
        let (began, state) = (Instant::now(), Arc::clone(&states.borrow_and_update()));
        let (pages, Wanted { caller, query }) = (Arc::clone(streams), wanted.clone());
        let rendered = tokio::task::spawn_blocking(move || {
            let leader = LeaderView { waits: &pages.waits, details: &pages.details };
            let view = View { state: &state, leader, caller: &caller, query: &query }.render();
            let sections = view.as_object().into_iter().flatten();
            let sections: Sections =
                Arc::new(sections.map(|(name, value)| (name.clone(), value.to_string())).collect());
            // The lock is held here, because this goes on when its page is closed.
            (sections, turn)
        });
        let (sections, turn) = rendered.await.ok()?;
        if *to.borrow() != sections {
            to.send_replace(sections);
        }
        sleep(began.elapsed() * 2).await;
        drop(turn);
        sleep(PAUSE.saturating_sub(began.elapsed())).await;
        tokio::select! {
            changed = states.changed() => changed.ok()?,
            changed = changes_of_rights.changed() => changed.ok()?,
            _ = watcher.take() => {}
        }
    }
    Some(())
}

impl Reader {
    async fn next(&mut self) -> Option<String> {
        if let Ok(changed) = timeout(HEARTBEAT, self.sections.changed()).await {
            changed.ok()?;
        }
        let sections = Arc::clone(&self.sections.borrow_and_update());
        let mut line = format!("{{\"now\":{}", Clock.now().0);
        for (name, json) in
            sections.iter().filter(|(name, json)| self.sent.get(*name) != Some(json))
        {
            let _ = write!(line, ",\"{name}\":{json}");
        }
        for name in self.sent.keys().filter(|name| !sections.contains_key(*name)) {
            let _ = write!(line, ",\"{name}\":null");
        }
        self.sent = sections;
        Some(line + "}\n")
    }
}
