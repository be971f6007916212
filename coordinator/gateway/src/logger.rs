//! Sends copies of requests and responses to a URL, as CloudEvents in binary mode.
//!
//! Delivery never delays a request. Events that cannot be delivered are counted and reported.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use muster_driver::Clock;
use muster_model::routes::Logging;
use muster_service::{OnEnd, OnStop, TaskKind};
use serde_json::{Map, Value};
use thiserror::Error;
use tokio::sync::Semaphore;
use uuid::Uuid;

use crate::backend::Backend;
use crate::body::{Body, Observer};
use crate::call::{Call, Lineage};
use crate::egress::{self, Post};
use crate::gateway::Gateway;
use crate::refusal::Refusal;

const DELIVERY_TASK: TaskKind =
    TaskKind { name: "gateway-logger", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const REQUEST_EVENT: &str = "org.kubeflow.serving.inference.request";
const RESPONSE_EVENT: &str = "org.kubeflow.serving.inference.response";
/// The memory for the undelivered events of one backend.
const MAX_BACKLOG_BYTES: usize = 32 << 20;
/// What an event costs besides its data.
const EVENT_OVERHEAD_BYTES: usize = 8 << 10;
const MAX_DELIVERIES: usize = 16;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pauses before the attempts to deliver an event.
const ATTEMPT_DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(200), Duration::from_secs(2)];

/// Why an event was lost.
#[derive(Debug, Error)]
pub(crate) enum DeliveryError {
    #[error("more than {} MiB wait for delivery", MAX_BACKLOG_BYTES >> 20)]
    BacklogFull,
    #[error("its URL responds with {0}")]
    Rejected(StatusCode),
    #[error("its URL does not respond")]
    Timeout,
    #[error(transparent)]
    Unsent(Refusal),
}

/// The limits on the events of one backend.
pub(crate) struct Logger {
    backlog: Arc<Semaphore>,
    deliveries: Semaphore,
}

impl Default for Logger {
    fn default() -> Self {
        let backlog = Arc::new(Semaphore::new(MAX_BACKLOG_BYTES));
        Self { backlog, deliveries: Semaphore::new(MAX_DELIVERIES) }
    }
}

/// What the events of one request have in common.
#[derive(Clone)]
pub(crate) struct Event {
    gateway: Arc<Gateway>,
    backend: Arc<Backend>,
    url: String,
    headers: HeaderMap,
}

/// Logs a request. Returns the event for its response, if responses are logged.
pub(crate) async fn begin(
    gateway: &Arc<Gateway>,
    backend: &Arc<Backend>,
    logging: &Logging,
    call: &mut Call,
) -> Result<Option<Event>, Refusal> {
    if call.method != Method::POST || call.is_grpc || call.lineage.is_event {
        return Ok(None);
    }
    let url = logging.url.clone();
    let headers = attributes(logging, &gateway.url, &call.headers);
    let event = Event { gateway: Arc::clone(gateway), backend: Arc::clone(backend), url, headers };
    if logging.requests {
        call.body.fill(&gateway.budget).await?;
        event.clone().describing(&call.headers).send(REQUEST_EVENT, call.body.bytes().cloned());
    }
    Ok(logging.responses.then_some(event))
}

fn attributes(logging: &Logging, source: &str, request: &HeaderMap) -> HeaderMap {
    let mut metadata = Map::new();
    for name in &logging.headers {
        let values = request.get_all(name.as_str()).iter().filter_map(|value| value.to_str().ok());
        let values: Vec<Value> = values.map(Value::from).collect();
        if !values.is_empty() {
            metadata.insert(name.clone(), values.into());
        }
    }
    let id = request.get("ce-id").and_then(|id| id.to_str().ok());
    let id = id.map_or_else(|| Uuid::new_v4().to_string(), str::to_owned);
    let metadata = Value::Object(metadata).to_string();
    let own = [("specversion", "1.0"), ("id", &*id), ("source", source), ("metadata", &*metadata)];
    let configured = logging.attributes.iter().map(|(name, value)| (&**name, &**value));
    let header = |name: &str, value: &str| {
        let name = HeaderName::try_from(format!("ce-{name}")).ok()?;
        Some((name, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    };
    configured.chain(own).filter_map(|(name, value)| header(name, value)).collect()
}

impl Event {
    /// Logs a successful response once it has been sent.
    pub(crate) fn attach(self, response: &mut Response<Body>) {
        if response.status() == StatusCode::OK {
            let event = self.describing(response.headers());
            response.body_mut().observe(Box::new(Recording { event, data: Some(Vec::new()) }));
        }
    }

    /// Copies the headers that say how to read the event's data.
    fn describing(mut self, message: &HeaderMap) -> Self {
        for name in [header::CONTENT_TYPE, header::CONTENT_ENCODING] {
            if let Some(value) = message.get(&name) {
                self.headers.insert(name, value.clone());
            }
        }
        self
    }

    /// Delivers the event in the background. `data` is `None` if it was too large to keep.
    fn send(mut self, kind: &'static str, data: Option<Bytes>) {
        let backlog = Arc::clone(&self.backend.logger.backlog);
        let reserved = data.and_then(|data| {
            let size = u32::try_from(data.len() + EVENT_OVERHEAD_BYTES).ok()?;
            Some((backlog.try_acquire_many_owned(size).ok()?, data))
        });
        let Some((permit, data)) = reserved else {
            return self.backend.meter.lose_event(&DeliveryError::BacklogFull);
        };
        self.headers.insert("ce-type", HeaderValue::from_static(kind));
        let now = i64::try_from(Clock.now().0).unwrap_or_default();
        let time = jiff::Timestamp::from_millisecond(now).unwrap_or_default();
        if let Ok(time) = HeaderValue::try_from(time.to_string()) {
            self.headers.insert("ce-time", time);
        }
        let tasks = self.gateway.dialer.tasks.clone();
        tasks.spawn(DELIVERY_TASK, async move {
            let _permit = permit;
            if let Err(error) = self.deliver(data).await {
                self.backend.meter.lose_event(&error);
            }
            Ok::<(), Infallible>(())
        });
    }

    async fn deliver(&self, data: Bytes) -> Result<(), DeliveryError> {
        let _delivery = self.backend.logger.deliveries.acquire().await;
        let mut failure = DeliveryError::Timeout;
        for delay in ATTEMPT_DELAYS {
            tokio::time::sleep(delay).await;
            let headers = self.headers.clone();
            let body = data.clone();
            let post = Post { headers, body, lineage: Lineage::of_event() };
            let sent = egress::post(&self.gateway, &self.backend.id.object, &self.url, post);
            failure = match tokio::time::timeout(DELIVERY_TIMEOUT, sent).await {
                Ok(Ok(reply)) if reply.status.is_success() => return Ok(()),
                Ok(Ok(reply)) => DeliveryError::Rejected(reply.status),
                Ok(Err(refusal)) => DeliveryError::Unsent(refusal),
                Err(_) => DeliveryError::Timeout,
            };
        }
        Err(failure)
    }
}

/// Collects a response while it is sent.
struct Recording {
    event: Event,
    /// `None` once it is too large.
    data: Option<Vec<u8>>,
}

impl Observer for Recording {
    fn data(&mut self, data: &Bytes) {
        self.data.take_if(|copy| copy.len() + data.len() > MAX_BACKLOG_BYTES);
        if let Some(copy) = &mut self.data {
            copy.extend_from_slice(data);
        }
    }

    fn end(self: Box<Self>) {
        let Self { event, data } = *self;
        event.send(RESPONSE_EVENT, data.map(Bytes::from));
    }
}
