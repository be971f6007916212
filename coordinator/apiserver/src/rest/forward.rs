//! Forwards requests from a follower to the leader and relays the responses, so that clients need
//! only one address.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use muster_apimachinery::ApiStatus;
use muster_driver::DriverError;
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::compression;
use super::context::{ReceivedRequest, RestContext};
use super::response::{self, HttpResponse};
use crate::access::RevocableBody;
use crate::audit::{self, Entry};

/// Number of response chunks that can be buffered.
const CHANNEL_CAPACITY: usize = 64;

/// The request headers that the leader needs.
const FORWARDED_HEADERS: [HeaderName; 4] =
    [header::ACCEPT, header::ACCEPT_ENCODING, header::CONTENT_TYPE, header::USER_AGENT];

/// The header with the groups of an impersonated user, as JSON. Only members set it; a client's
/// value is not forwarded.
const GROUPS_HEADER: &str = "muster-groups";

/// The header with what the leader's audit log needs to know about the client, as JSON. Only
/// members set it.
const ORIGIN_HEADER: &str = "muster-origin";

const FORWARD_TASK: TaskKind =
    TaskKind { name: "rest-forward", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Returns the leader's address if another member is the leader.
pub(super) fn leader(context: &RestContext) -> Option<String> {
    match context.driver.redirect_to_leader()? {
        DriverError::NotLeader { address, .. } => address,
        _ => None,
    }
}

/// Returns the address to forward a request to, or `None` if this member must handle it.
pub fn destination(context: &RestContext, received: &ReceivedRequest) -> Option<String> {
    if received.is_forwarded { None } else { leader(context) }
}

/// Sends a request to the leader. The body of the response fails if the leader's stream breaks off.
///
/// # Errors
/// When the leader cannot be reached.
pub async fn to_leader(
    context: &RestContext,
    address: &str,
    received: ReceivedRequest,
) -> Result<HttpResponse, ApiStatus> {
    let unreachable = |reason: &dyn std::fmt::Display| {
        ApiStatus::unavailable(format!("the leader at {address} cannot be reached: {reason}"), 1)
    };
    let user = received.caller.forwarded_name().ok_or_else(|| {
        ApiStatus::bad_request(format!("{} is not allowed to use this API", received.caller))
    })?;

    let header_pair = |name: &HeaderName| {
        let value = received.headers.get(name)?.to_str().ok()?;
        Some((name.as_str().to_owned(), value.to_owned()))
    };
    let groups = (
        GROUPS_HEADER.to_owned(),
        serde_json::json!(received.caller.impersonated_groups()).to_string(),
    );
    let origin = (ORIGIN_HEADER.to_owned(), serde_json::json!(audit::origin()).to_string());

    // `attach` forwards a read on behalf of a request that this member records.
    let is_recorded_by_leader = !received.method.is_safe() || !audit::is_change();
    let request = wire::ForwardRequest {
        user,
        method: received.method.to_string(),
        path: received.target.clone(),
        headers: FORWARDED_HEADERS.iter().filter_map(header_pair).chain([groups, origin]).collect(),
        body: received.bytes,
    };

    let mut client = context.dial.client(address).map_err(|error| unreachable(&error))?;
    let messages =
        client.forward(request).await.map_err(|status| unreachable(&status.message()))?;
    let mut messages = messages.into_inner();
    let first = messages.message().await.map_err(|status| unreachable(&status.message()))?;
    let head =
        first.and_then(|first| first.head).ok_or_else(|| unreachable(&"it sent no response"))?;
    if is_recorded_by_leader {
        audit::forwarded();
    }

    let chunks = messages.map(|result| result.map(|message| Bytes::from(message.body)));
    let mut response = Response::new(Body::from_stream(chunks));
    let status = u16::try_from(head.status).ok().and_then(|code| StatusCode::from_u16(code).ok());
    *response.status_mut() = status.unwrap_or(StatusCode::BAD_GATEWAY);

    for header in head.headers {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(header.name), HeaderValue::from_bytes(&header.value))
        {
            response.headers_mut().append(name, value);
        }
    }

    Ok(response)
}

/// Handles a request forwarded by another member with `respond`, and streams the response back.
///
/// # Errors
/// When the method or headers are invalid.
pub async fn serve_forwarded<F: Future<Output = Result<HttpResponse, ApiStatus>>>(
    context: &RestContext,
    request: wire::ForwardRequest,
    respond: impl FnOnce(ReceivedRequest) -> F,
) -> Result<ReceiverStream<Result<wire::ForwardAnswer, Status>>, Status> {
    let invalid =
        |_| Status::invalid_argument("the forwarded request has an invalid method or header");
    let groups: Option<Vec<String>> =
        request.headers.get(GROUPS_HEADER).and_then(|text| serde_json::from_str(text).ok());
    let origin =
        request.headers.get(ORIGIN_HEADER).and_then(|text| serde_json::from_str(text).ok());
    let mut headers = HeaderMap::new();
    for (name, value) in request.headers {
        let name = HeaderName::try_from(name).map_err(|_| invalid(()))?;
        headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid(()))?);
    }

    let received = ReceivedRequest {
        caller: context.guard.forwarded_caller(&request.user, &groups.unwrap_or_default()),
        method: Method::try_from(&*request.method).map_err(|_| invalid(()))?,
        target: request.path,
        headers,
        bytes: request.body,
        is_forwarded: true,
    };

    // Only this member learns which rights the request uses.
    let ended = context.guard.ended(&received.caller);
    let accepts_gzip = compression::is_accepted(&received.headers);
    let entry = Entry::http(context.guard.audit_log(), &received.method, received.path(), None);
    let response = entry.with_origin(origin.unwrap_or_default()).record(async move {
        audit::caller(&received.caller);
        let response = respond(received).await;
        let status = response.as_ref().map(|response| response.status().as_u16());
        audit::conclude_http(status.unwrap_or_else(|status| status.code()));
        response
    });

    let response = match response.await {
        Ok(response) if accepts_gzip => {
            compression::gzip(response, compression::MIN_API_BYTES).await
        }
        other => other,
    };

    let response = response.unwrap_or_else(|status| response::error(&status));
    let (parts, body) = response.into_parts();
    let headers = parts.headers.iter().map(|(name, value)| wire::ForwardHeader {
        name: name.to_string(),
        value: value.as_bytes().to_vec(),
    });
    let head =
        wire::ForwardHead { status: parts.status.as_u16().into(), headers: headers.collect() };

    let (sender, stream) = mpsc::channel(CHANNEL_CAPACITY);
    context.tasks.spawn(FORWARD_TASK, async move {
        let first = wire::ForwardAnswer { head: Some(head), body: Bytes::new().into() };
        let mut chunks = RevocableBody::http(body, ended).into_data_stream();
        if sender.send(Ok(first)).await.is_err() {
            return Ok::<(), Infallible>(());
        }

        loop {
            let chunk = tokio::select! {
                chunk = chunks.next() => chunk,
                () = sender.closed() => return Ok(()),
            };
            let Some(chunk) = chunk else { return Ok(()) };
            let next = chunk.map(|chunk| wire::ForwardAnswer { head: None, body: chunk.into() });
            if sender.send(next.map_err(|error| Status::aborted(error.to_string()))).await.is_err()
            {
                return Ok(());
            }
        }
    });

    Ok(ReceiverStream::new(stream))
}
