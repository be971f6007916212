//! Joins the instances of V1 `:predict` requests, and splits the predictions again.
//!
//! Values are copied as text, so their numbers stay exactly as they were written.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use muster_model::routes::Batching;
use muster_service::{OnEnd, OnStop, TaskKind};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::{Notify, oneshot};
use uuid::Uuid;

use crate::backend::{Backend, duration};
use crate::body::Body;
use crate::call::{Call, Lineage};
use crate::gateway::Gateway;
use crate::refusal::{Refusal, json_response};

const BATCH_TASK: TaskKind =
    TaskKind { name: "gateway-batch", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// A batch of this size is sent even if it has few instances.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// The batches of a backend that still take requests, by their paths.
#[derive(Default)]
pub(crate) struct Batcher(Mutex<HashMap<String, Arc<Batch>>>);

#[derive(Default)]
struct Batch {
    members: Mutex<Vec<BatchedRequest>>,
    is_full: Notify,
}

struct BatchedRequest {
    instances: Instances,
    /// `None` tells the request to go to a replica by itself.
    reply: oneshot::Sender<Result<Option<String>, Refusal>>,
}

/// The elements of a request's list, without its brackets.
#[derive(Debug, PartialEq, Eq)]
struct Instances {
    json: Bytes,
    count: usize,
}

impl Instances {
    /// Returns `None` if the request has anything but instances, which a batch could not keep
    /// apart.
    fn of(body: &Bytes) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Request {
            instances: Vec<IgnoredAny>,
        }
        let count = serde_json::from_slice::<Request>(body).ok()?.instances.len();
        let start = body.iter().position(|byte| *byte == b'[')?;
        let end = body.iter().rposition(|byte| *byte == b']')?;
        let is_object = body.trim_ascii_start().starts_with(b"{");
        (is_object && count > 0).then(|| Self { json: body.slice(start + 1..end), count })
    }
}

/// Adds a call to a batch. Returns `None` if it has to be sent alone: because it cannot be batched,
/// or because its batch failed, which may be the fault of another request.
pub(crate) async fn join(
    gateway: &Arc<Gateway>,
    backend: &Arc<Backend>,
    batching: Batching,
    call: &Call,
) -> Result<Option<Response<Body>>, Refusal> {
    let is_prediction =
        call.method == http::Method::POST && call.target.path().ends_with(":predict");
    if !is_prediction {
        return Ok(None);
    }
    let Some(instances) = call.body.bytes().and_then(Instances::of) else {
        return Ok(None);
    };
    let (reply, replied) = oneshot::channel();
    add(gateway, backend, batching, &call.target, BatchedRequest { instances, reply });
    let json = replied.await.unwrap_or(Ok(None))?;
    Ok(json.map(|json| json_response(StatusCode::OK, json)))
}

fn add(
    gateway: &Arc<Gateway>,
    backend: &Arc<Backend>,
    batching: Batching,
    target: &PathAndQuery,
    member: BatchedRequest,
) {
    let mut open = backend.batcher.0.lock();
    let batch = Arc::clone(open.entry(target.to_string()).or_insert_with(|| {
        let batch = Arc::new(Batch::default());
        let gateway = Arc::clone(gateway);
        let backend = Arc::clone(backend);
        let target = target.clone();
        let tasks = gateway.dialer.tasks.clone();
        let waiting = Arc::clone(&batch);
        tasks.spawn(BATCH_TASK, async move {
            let is_full = waiting.is_full.notified();
            let _ = tokio::time::timeout(duration(batching.max_latency), is_full).await;
            backend.batcher.0.lock().retain(|_, batch| !Arc::ptr_eq(batch, &waiting));
            let members = std::mem::take(&mut *waiting.members.lock());
            run(&gateway, &backend, target, members).await;
            Ok::<(), Infallible>(())
        });
        batch
    }));

    let mut members = batch.members.lock();
    members.push(member);
    let count: usize = members.iter().map(|member| member.instances.count).sum();
    let bytes: usize = members.iter().map(|member| member.instances.json.len()).sum();
    if count >= batching.max_size as usize || bytes >= MAX_BATCH_BYTES {
        open.remove(target.as_str());
        batch.is_full.notify_one();
    }
}

async fn run(
    gateway: &Gateway,
    backend: &Backend,
    target: PathAndQuery,
    mut members: Vec<BatchedRequest>,
) {
    members.retain(|member| !member.reply.is_closed());
    if members.is_empty() {
        return;
    }

    let lists: Vec<&[u8]> = members.iter().map(|member| &*member.instances.json).collect();
    let body = [&b"{\"instances\":["[..], &lists.join(&b','), &b"]}"[..]].concat();
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));

    let mut call = Call::post(target, headers, body.into(), Lineage::default());
    let counts: Vec<usize> = members.iter().map(|member| member.instances.count).collect();
    let replies = match backend.send(gateway, &mut call).await {
        Ok(mut response) if response.status() == StatusCode::OK => {
            let body = response.body_mut().read_all(&gateway.budget).await.unwrap_or_default();
            Ok(split(&body, &counts, &Uuid::new_v4().to_string()))
        }
        Ok(_) => Ok(None),
        Err(refusal) => Err(refusal),
    };

    let mut replies = replies.map(|replies| replies.unwrap_or_default().into_iter());
    for member in members {
        let reply = replies.as_mut().map(Iterator::next).map_err(|refusal| refusal.clone());
        let _ = member.reply.send(reply);
    }
}

/// Returns a response for each request, or `None` unless there is one prediction for each instance.
fn split(response: &[u8], counts: &[usize], batch: &str) -> Option<Vec<String>> {
    serde_json::from_slice::<IgnoredAny>(response).ok()?;
    let list = gjson::get(std::str::from_utf8(response).ok()?, "predictions");
    let predictions = list.array();
    if list.kind() != gjson::Kind::Array || predictions.len() != counts.iter().sum::<usize>() {
        return None;
    }
    let mut predictions = predictions.iter().map(gjson::Value::json);
    let reply = |count: &usize| {
        let own = predictions.by_ref().take(*count).collect::<Vec<_>>().join(",");
        format!(r#"{{"message":"","batchId":"{batch}","predictions":[{own}]}}"#)
    };
    Some(counts.iter().map(reply).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_lists_of_instances_are_batched() {
        let instances = |json: &'static str| Instances::of(&Bytes::from(json));
        let expected = Instances { json: r#"[1.10], {"a": "]"}"#.into(), count: 2 };
        assert_eq!(instances(r#" {"instances": [[1.10], {"a": "]"}] }"#), Some(expected));
        for other in [
            r#"{"instances": []}"#,
            r#"{"instances": [1], "parameters": {}}"#,
            r#"{"instances": [1], "instances": [2]}"#,
            r#"{"instances": [1"#,
            "[[1]]",
        ] {
            assert_eq!(instances(other), None, "{other}");
        }
    }

    #[test]
    fn each_request_gets_its_own_predictions_or_none_does() {
        let response = br#"{"predictions": [1.10, [2], "3"]}"#;
        let replies = split(response, &[1, 2], "b").unwrap();
        assert_eq!(replies[0], r#"{"message":"","batchId":"b","predictions":[1.10]}"#);
        assert!(replies[1].ends_with(r#"[[2],"3"]}"#));
        assert_eq!(split(response, &[1, 1], "b"), None);
        assert_eq!(split(br#"{"predictions": 1}"#, &[1], "b"), None);
    }
}
