//! `pods/attach`, which streams a pod's new output. Input is discarded.

use axum::body::Body;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::http::{HeaderMap, Method};
use muster_apimachinery::ApiStatus;
use muster_proto::v1::exec_end::How;
use tokio_stream::StreamExt as _;

use super::super::context::{ReceivedRequest, RestContext};
use super::super::dispatch::respond;
use super::super::response::HttpResponse;
use super::channels;
use super::request::ConnectRequest;
use crate::access::until_ended;

pub(super) async fn serve(
    context: &RestContext,
    request: ConnectRequest,
    upgrade: WebSocketUpgrade,
) -> Result<HttpResponse, ApiStatus> {
    let upgrade = channels::negotiate(upgrade)?;
    let ConnectRequest { caller, target, query } = request;
    let ended = context.guard.ended(&caller);
    let container =
        query.get("container").map_or(String::new(), |name| format!("&container={name}"));
    // Follow the pod's log through the normal handler, which forwards to the leader if needed.
    let log = ReceivedRequest {
        caller,
        method: Method::GET,
        target: format!(
            "/api/v1/namespaces/{}/pods/{}/log?follow=true&tailLines=0{container}",
            target.namespace_text(),
            target.name
        ),
        headers: HeaderMap::new(),
        bytes: Vec::new(),
        is_forwarded: false,
    };
    let log = respond(context, log).await?;
    if !log.status().is_success() {
        return Ok(log);
    }
    Ok(upgrade.on_upgrade(move |socket| until_ended(ended, relay_log(socket, log.into_body()))))
}

async fn relay_log(mut socket: WebSocket, log: Body) {
    let mut log = log.into_data_stream();
    loop {
        tokio::select! {
            chunk = log.next() => {
                let Some(Ok(chunk)) = chunk else { break };
                if socket.send(channels::output(channels::STDOUT_CHANNEL, &chunk)).await.is_err() {
                    return;
                }
            }
            message = socket.recv() => match message {
                Some(Ok(_)) => {}
                _ => return,
            },
        }
    }
    channels::end(socket, &How::Code(0)).await;
}
