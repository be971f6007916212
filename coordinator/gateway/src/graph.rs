//! Executes a graph, as KServe's router does.

use std::panic::catch_unwind;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use muster_model::ObjectKey;
use muster_model::routes::{
    Graph, GraphNode, GraphStep, NodeKind, ROOT_NODE, StepTarget, check_condition,
};
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::time::timeout;

use crate::address::Address;
use crate::backend::{duration, healthy};
use crate::call::{Call, Lineage};
use crate::egress::{self, Post, Reply};
use crate::gateway::Gateway;
use crate::refusal::{Outcome, Refusal, json_response};

/// The headers that every step gets, so that a request can be traced through the graph.
const PROPAGATED_HEADERS: [&str; 4] = ["x-request-id", "ce-id", "traceparent", "tracestate"];

struct Execution<'a> {
    gateway: &'a Arc<Gateway>,
    object: &'a ObjectKey,
    graph: &'a Graph,
    headers: HeaderMap,
}

pub(crate) async fn execute(
    gateway: &Arc<Gateway>,
    object: &ObjectKey,
    graph: &Graph,
    call: &mut Call,
) -> Outcome {
    if call.method.is_safe() {
        return Ok(healthy(call));
    }
    if call.is_grpc || call.method != Method::POST {
        return Err(Refusal::Malformed("a graph takes JSON in a POST request over HTTP".into()));
    }
    let input = call.body.read_all(&gateway.budget).await?;
    serde_json::from_slice::<IgnoredAny>(&input)
        .map_err(|error| Refusal::Malformed(format!("the request is not JSON: {error}")))?;
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for name in PROPAGATED_HEADERS {
        if let Some(value) = call.headers.get(name) {
            headers.insert(name, value.clone());
        }
    }
    let execution = Execution { gateway, object, graph, headers };
    let root = execution.node(ROOT_NODE, input, call.lineage.step()?);
    let reply = timeout(duration(graph.timeout), root).await;
    let reply = reply.map_err(|_| Refusal::Timeout(graph.timeout))??;
    Ok(json_response(reply.status, reply.body))
}

impl Execution<'_> {
    fn node<'e>(
        &'e self,
        name: &'e str,
        input: Bytes,
        lineage: Lineage,
    ) -> BoxFuture<'e, Result<Reply, Refusal>> {
        Box::pin(async move {
            let missing = || Refusal::Broken(format!("the graph has no node {name:?}"));
            let node = self.graph.nodes.get(name).ok_or_else(missing)?;
            let step = match node.kind {
                NodeKind::Sequence => return self.sequence(node, input, &lineage).await,
                NodeKind::Ensemble => return self.ensemble(node, input, &lineage).await,
                NodeKind::Splitter => self.gateway.draw(node.steps.iter(), |step| step.weight),
                NodeKind::Switch => node.steps.iter().find(|step| matches(step, &input)),
            };
            self.step(step.ok_or_else(|| Refusal::NoBranch(name.into()))?, input, &lineage).await
        })
    }

    async fn sequence(
        &self,
        node: &GraphNode,
        input: Bytes,
        lineage: &Lineage,
    ) -> Result<Reply, Refusal> {
        let mut last = Reply { status: StatusCode::OK, body: input.clone() };
        for step in &node.steps {
            if !matches(step, &last.body) {
                break;
            }
            let request = match (step.maps_predictions, step.takes_response) {
                (true, _) => predictions_as_instances(&last.body).unwrap_or(last.body),
                (false, true) => last.body,
                (false, false) => input.clone(),
            };
            last = self.soft_step(step, request, lineage).await?;
            if step.is_hard && !last.status.is_success() {
                break;
            }
        }
        Ok(last)
    }

    async fn ensemble(
        &self,
        node: &GraphNode,
        input: Bytes,
        lineage: &Lineage,
    ) -> Result<Reply, Refusal> {
        let mut replies = FuturesOrdered::new();
        for step in &node.steps {
            replies.push_back(self.soft_step(step, input.clone(), lineage));
        }
        let mut entries = Vec::new();
        while let Some(reply) = replies.next().await {
            let reply = reply?;
            let step = &node.steps[entries.len()];
            if step.is_hard && !reply.status.is_success() {
                return Ok(reply);
            }
            let key = Value::from(step.name.clone().unwrap_or_else(|| entries.len().to_string()));
            entries.push(match as_json(&reply.body) {
                Some(json) => format!("{key}:{json}"),
                None => format!("{key}:{}", Value::from(String::from_utf8_lossy(&reply.body))),
            });
        }
        Ok(Reply { status: StatusCode::OK, body: format!("{{{}}}", entries.join(",")).into() })
    }

    /// Runs a step. Unless it is hard, a step that cannot be reached counts as one that has failed.
    async fn soft_step(
        &self,
        step: &GraphStep,
        input: Bytes,
        lineage: &Lineage,
    ) -> Result<Reply, Refusal> {
        match self.step(step, input, lineage).await {
            Err(refusal) if !step.is_hard => {
                Ok(Reply { status: refusal.status(), body: refusal.to_json().into() })
            }
            result => result,
        }
    }

    async fn step(
        &self,
        step: &GraphStep,
        body: Bytes,
        lineage: &Lineage,
    ) -> Result<Reply, Refusal> {
        let post = Post { headers: self.headers.clone(), body, lineage: lineage.step()? };
        let sent: BoxFuture<'_, Result<Reply, Refusal>> = match &step.target {
            StepTarget::Node(name) => return self.node(name, post.body, post.lineage).await,
            StepTarget::Route(name) => {
                let address = Address { namespace: &self.object.namespace, name };
                egress::post_to_route(self.gateway, address, None, post)
            }
            StepTarget::Url(url) => Box::pin(egress::post(self.gateway, self.object, url, post)),
        };
        let limit = self.graph.step_timeout.unwrap_or(self.graph.timeout);
        timeout(duration(limit), sent).await.map_err(|_| Refusal::Timeout(limit))?
    }
}

fn as_json(body: &[u8]) -> Option<&str> {
    std::str::from_utf8(body).ok().filter(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

/// Whether a step has no condition, or one that finds something in `body`.
fn matches(step: &GraphStep, body: &[u8]) -> bool {
    step.condition.as_deref().is_none_or(|condition| exists(condition, body))
}

fn exists(path: &str, body: &[u8]) -> bool {
    let Some(json) = as_json(body) else { return false };
    if check_condition(path).is_err() {
        return false;
    }
    // gjson panics on some malformed paths.
    catch_unwind(|| gjson::get(json, path).exists()).unwrap_or(false)
}

fn predictions_as_instances(response: &[u8]) -> Option<Bytes> {
    let predictions = gjson::get(as_json(response)?, "predictions");
    predictions.exists().then(|| format!(r#"{{"instances":{}}}"#, predictions.json()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_of_the_documented_forms_are_evaluated() {
        let body =
            br#"{"userId": 1, "instances": [{"mail": "a@b", "age": 30}], "predictions": [1.0]}"#;
        for (path, expected) in [
            ("[@this].#(userId==1)", true),
            ("[@this].#(userId==2)", false),
            ("instances.#(age>20)", true),
            (r#"instances.#(mail=="a@b")"#, true),
            ("missing", false),
            ("[@this,@this]|[@this,@this]", false),
        ] {
            assert_eq!(exists(path, body), expected, "{path}");
        }
        assert!(!exists("a", b"not JSON"));
        assert_eq!(predictions_as_instances(body).unwrap(), r#"{"instances":[1.0]}"#);
    }
}
