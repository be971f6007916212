//! Streams the view of an open page as JSON lines: first the whole view, then the sections that
//! changed.
//!
//! Tabs that show the same page to the same user share one view. Views are rendered from snapshots,
//! one at a time and with pauses, so that many open pages slow each other down but not the
//! coordinator. A slow reader skips to the latest view; nothing is queued.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use muster_apimachinery::Query;
use muster_apiserver::response::{self, HttpResponse, driver_status};
use muster_apiserver::{Caller, LeaderView, PendingReasons, RestContext};
use muster_diagnosis::reports::Reports;
use muster_driver::Clock;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::PreparationProgress;
use muster_sessions::traffic::Traffic;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::results::{self, RecordCache};
use super::subject::Result;
use super::utilization::Utilization;
use super::view::{MAX_STREAM_DURATION, View};

const RENDER_TASK: TaskKind =
    TaskKind { name: "web-view", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// Minimum time between two renderings of a view.
const MIN_RENDER_INTERVAL: Duration = Duration::from_millis(40);
/// Maximum time between two lines. The page uses them to detect a dead connection and to learn the
/// coordinator's time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The JSON of each section of a view, by its name.
type Sections = Arc<BTreeMap<String, String>>;

/// The views of open web pages.
#[derive(Debug)]
pub struct WebStreams {
    waits: Arc<PendingReasons>,
    details: Arc<PreparationProgress>,
    health: Arc<Mutex<Reports>>,
    traffic: Traffic,
    pub(super) utilization: Utilization,
    records: RecordCache,
    folders: muster_folders::Store,
    open: Mutex<Vec<Weak<Subscription>>>,
    /// Held while a view is rendered, and then for twice as long again.
    rendering: Arc<tokio::sync::Mutex<()>>,
    /// A separate lock for the first rendering of a view, so that a page that opens does not wait
    /// until all open pages have been refreshed.
    first_rendering: Arc<tokio::sync::Mutex<()>>,
    /// A separate lock for tables of results, runs and usage, whose rendering time grows with their
    /// rows, steps and records and must not delay other pages.
    slow_rendering: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Subscription {
    key: ViewKey,
    /// Only cloned and never read, so that each clone sees the latest view as new.
    sections: watch::Receiver<Sections>,
}

#[derive(Debug, Clone, PartialEq)]
struct ViewKey {
    caller: Caller,
    query: Query,
}

struct Reader {
    _subscription: Arc<Subscription>,
    sections: watch::Receiver<Sections>,
    sent: Sections,
}

impl WebStreams {
    /// Creates the registry of views from the information that only the leader has.
    pub fn new(
        waits: Arc<PendingReasons>,
        details: Arc<PreparationProgress>,
        health: Arc<Mutex<Reports>>,
        traffic: Traffic,
        folders: muster_folders::Store,
    ) -> Self {
        Self {
            waits,
            details,
            health,
            traffic,
            utilization: Utilization::default(),
            records: RecordCache::default(),
            folders,
            open: Mutex::default(),
            rendering: Arc::default(),
            first_rendering: Arc::default(),
            slow_rendering: Arc::default(),
        }
    }
}

pub(super) async fn open(
    context: &RestContext,
    streams: &Arc<WebStreams>,
    caller: Caller,
    query: Query,
) -> Result<HttpResponse> {
    context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let subscription = subscribe(context, streams, ViewKey { caller: caller.detached(), query });
    let sections = subscription.sections.clone();
    let reader = Reader { _subscription: subscription, sections, sent: Sections::default() };
    let lines = stream::unfold(reader, |mut reader| async {
        Some((Ok::<_, Infallible>(reader.next().await?), reader))
    });
    let lines = lines.take_until(sleep(MAX_STREAM_DURATION));
    Ok(response::bytes(200, "application/x-ndjson", Vec::new()).map(|_| Body::from_stream(lines)))
}

/// Ends a forwarded stream at its first error. The page reconnects, and then learns the reason.
pub(super) fn end_at_error(body: Body) -> Body {
    Body::from_stream(body.into_data_stream().take_while(|line| std::future::ready(line.is_ok())))
}

fn subscribe(context: &RestContext, streams: &Arc<WebStreams>, key: ViewKey) -> Arc<Subscription> {
    let mut open = streams.open.lock();
    open.retain(|weak| weak.upgrade().is_some_and(|view| view.sections.has_changed().is_ok()));
    if let Some(existing) = open.iter().filter_map(Weak::upgrade).find(|view| view.key == key) {
        return existing;
    }
    let (sender, sections) = watch::channel(Sections::default());
    let subscription = Arc::new(Subscription { key: key.clone(), sections });
    open.push(Arc::downgrade(&subscription));
    let context = context.clone();
    let streams = Arc::clone(streams);
    context.tasks.clone().spawn(RENDER_TASK, async move {
        tokio::select! {
            _ = keep_rendered(&context, &streams, &key, &sender) => {}
            _ = context.guard.ended(&key.caller) => {}
            _ = context.driver.deposed() => {}
            () = sender.closed() => {}
        }
        Ok::<(), Infallible>(())
    });
    subscription
}

/// Renders the view after every change, until the user's permissions change.
async fn keep_rendered(
    context: &RestContext,
    streams: &Arc<WebStreams>,
    key: &ViewKey,
    sender: &watch::Sender<Sections>,
) -> Option<()> {
    let watcher = context.hub.watch();
    let mut states = context.driver.states();
    let permissions = || match &key.caller {
        Caller::User { groups, .. } => {
            Some(context.guard.forwarded_caller(&key.caller.forwarded_name()?, groups))
        }
        _ => None,
    };
    let mut permission_changes = context.guard.changes();
    let initial_permissions = permissions();

    let (mut rendering, later_rendering) = match key.query.get("page") {
        Some(
            "experiment" | "run" | "runs" | "usage" | "pipeline" | "pipelines" | "schedule"
            | "schedules" | "jobs" | "model" | "models" | "lineage",
        ) => (&streams.slow_rendering, &streams.slow_rendering),
        _ => (&streams.first_rendering, &streams.rendering),
    };

    let mut readings = streams.utilization.changes();
    let shows_readings = matches!(
        key.query.get("page"),
        Some("cluster" | "jobs" | "job" | "nodes" | "node" | "services" | "service" | "notebook")
    );
    while permissions() == initial_permissions {
        let render_guard = Arc::clone(rendering).lock_owned().await;
        rendering = later_rendering;
        let started = Instant::now();
        let state = Arc::clone(&states.borrow_and_update());
        let pages = Arc::clone(streams);

        let ViewKey { caller, query } = key.clone();
        let rendered = tokio::task::spawn_blocking(move || {
            let leader = LeaderView { waits: &pages.waits, details: &pages.details };
            let utilization = &pages.utilization;
            let traffic = &pages.traffic;
            let view = View {
                state: &state,
                leader,
                health: &pages.health,
                utilization,
                traffic,
                records: &pages.records,
                folders: &pages.folders,
                caller: &caller,
                query: &query,
            }
            .render();

            let sections = view.as_object().into_iter().flatten();
            let sections: Sections =
                Arc::new(sections.map(|(name, value)| (name.clone(), value.to_string())).collect());

            // The closure owns the lock, because it keeps running if the page is closed.
            (sections, results::is_incomplete(&view), render_guard)
        });

        let (sections, is_incomplete, render_guard) = rendered.await.ok()?;
        if *sender.borrow() != sections {
            sender.send_replace(sections);
        }

        sleep(started.elapsed() * 2).await;
        drop(render_guard);
        sleep(MIN_RENDER_INTERVAL.saturating_sub(started.elapsed())).await;
        if is_incomplete {
            continue;
        }
        tokio::select! {
            changed = states.changed() => changed.ok()?,
            changed = permission_changes.changed() => changed.ok()?,
            _ = watcher.take() => {}
            _ = readings.changed(), if shows_readings => {}
        }
    }

    Some(())
}

impl Reader {
    async fn next(&mut self) -> Option<String> {
        if let Ok(changed) = timeout(HEARTBEAT_INTERVAL, self.sections.changed()).await {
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
