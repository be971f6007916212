//! Requests that come to a member that does not lead go on to the one that does, and its answers come back: clients
//! know one address.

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

use super::answer::{self, Answer};
use super::compression;
use super::context::{Received, RestContext};
use crate::access::Caller;

/// How many pieces of an answer may be on their way.
const OUTBOUND: usize = 64;

/// What of a request's head the leader needs.
const TOLD: [HeaderName; 4] =
    [header::ACCEPT, header::ACCEPT_ENCODING, header::CONTENT_TYPE, header::USER_AGENT];

/// The groups of an impersonated user, as JSON. Members set it; a client's own is not passed on.
const GROUPS: &str = "muster-groups";

const FORWARD: TaskKind =
    TaskKind { name: "rest-forward", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Where the leader is, when that is another member.
pub(super) fn leader(context: &RestContext) -> Option<String> {
    match context.driver.led_by_another()? {
        DriverError::NotLeader { address, .. } => address,
        _ => None,
    }
}

/// The address to forward a request to, unless this member has to answer it.
#[must_use]
pub fn destination(context: &RestContext, received: &Received) -> Option<String> {
    leader(context).filter(|_| !received.is_forwarded)
}

/// Sends a request to the leader. The body of the response fails if the leader's stream breaks off.
///
/// # Errors
/// When the leader cannot be reached.
pub async fn to_leader(
    context: &RestContext,
    address: &str,
    received: Received,
) -> Result<Answer, ApiStatus> {
    let unreachable = |why: &dyn std::fmt::Display| {
        ApiStatus::unavailable(format!("the leader at {address} cannot be reached: {why}"), 1)
    };
    let user = match &received.caller {
        Caller::Owner => String::new(),
        Caller::User { name, .. } => name.clone(),
        other => return Err(ApiStatus::bad_request(format!("{other} has no business here"))),
    };
    let text = |name: &HeaderName| {
        let value = received.headers.get(name)?.to_str().ok()?;
        Some((name.as_str().to_owned(), value.to_owned()))
    };
    let groups = (GROUPS.to_owned(), serde_json::json!(received.caller.named_groups()).to_string());
    let request = wire::ForwardRequest {
        user,
        method: received.method.to_string(),
        path: received.target.clone(),
        headers: TOLD.iter().filter_map(text).chain([groups]).collect(),
        body: received.bytes,
    };
    let mut client = context.dial.client(address).map_err(|error| unreachable(&error))?;
    let answers = client.forward(request).await.map_err(|status| unreachable(&status.message()))?;
    let mut answers = answers.into_inner();
    let first = answers.message().await.map_err(|status| unreachable(&status.message()))?;
    let head = first.and_then(|first| first.head).ok_or_else(|| unreachable(&"it said nothing"))?;
    let pieces = answers.map(|answer| answer.map(|answer| Bytes::from(answer.body)));
    let mut answer = Response::new(Body::from_stream(pieces));
    let status = u16::try_from(head.status).ok().and_then(|code| StatusCode::from_u16(code).ok());
    *answer.status_mut() = status.unwrap_or(StatusCode::BAD_GATEWAY);
    for one in head.headers {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(one.name), HeaderValue::from_bytes(&one.value))
        {
            answer.headers_mut().append(name, value);
        }
    }
    Ok(answer)
}

/// Answers another member's client with `respond`.
///
/// # Errors
/// When the request makes no sense.
pub async fn forwarded<F: Future<Output = Result<Answer, ApiStatus>>>(
    context: &RestContext,
    request: wire::ForwardRequest,
    respond: impl FnOnce(Received) -> F,
) -> Result<ReceiverStream<Result<wire::ForwardAnswer, Status>>, Status> {
    let invalid = |_| Status::invalid_argument("this is no request");
    let groups: Option<Vec<String>> =
        request.headers.get(GROUPS).and_then(|text| serde_json::from_str(text).ok());
    let mut headers = HeaderMap::new();
    for (name, value) in request.headers {
        let name = HeaderName::try_from(name).map_err(|_| invalid(()))?;
        headers.insert(name, HeaderValue::try_from(value).map_err(|_| invalid(()))?);
    }
    let received = Received {
        caller: context.guard.vouched(&request.user, &groups.unwrap_or_default()),
        method: Method::try_from(&*request.method).map_err(|_| invalid(()))?,
        target: request.path,
        headers,
        bytes: request.body,
        is_forwarded: true,
    };
    let takes_gzip = compression::is_accepted(&received.headers);
    let answer = match respond(received).await {
        Ok(answer) if takes_gzip => compression::gzip(answer).await,
        other => other,
    };
    let answer = answer.unwrap_or_else(|status| answer::refusal(&status));
    let (parts, body) = answer.into_parts();
    let headers = parts.headers.iter().map(|(name, value)| wire::ForwardHeader {
        name: name.to_string(),
        value: value.as_bytes().to_vec(),
    });
    let head =
        wire::ForwardHead { status: parts.status.as_u16().into(), headers: headers.collect() };
    let (answers, stream) = mpsc::channel(OUTBOUND);
    context.tasks.spawn(FORWARD, async move {
        let first = wire::ForwardAnswer { head: Some(head), body: Bytes::new().into() };
        let mut pieces = body.into_data_stream();
        if answers.send(Ok(first)).await.is_err() {
            return Ok::<(), Infallible>(());
        }
        loop {
            let piece = tokio::select! {
                piece = pieces.next() => piece,
                () = answers.closed() => return Ok(()),
            };
            let Some(piece) = piece else { return Ok(()) };
            let next = piece.map(|piece| wire::ForwardAnswer { head: None, body: piece.into() });
            if answers.send(next.map_err(|error| Status::aborted(error.to_string()))).await.is_err()
            {
                return Ok(());
            }
        }
    });
    Ok(ReceiverStream::new(stream))
}
