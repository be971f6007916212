//! `pods/attach`: what the programs of a pod write from now on. They read from nowhere.

use axum::body::Body;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::http::{HeaderMap, Method};
use muster_apimachinery::ApiStatus;
use muster_proto::v1::exec_end::How;
use tokio_stream::StreamExt as _;

use super::super::answer::Answer;
use super::super::context::{Received, RestContext};
use super::super::dispatch::respond;
use super::channels;
use super::request::ConnectRequest;

pub(super) async fn serve(
    context: &RestContext,
    wanted: ConnectRequest,
    upgrade: WebSocketUpgrade,
) -> Result<Answer, ApiStatus> {
    let upgrade = channels::settle(upgrade)?;
    let ConnectRequest { caller, target, query } = wanted;
    let container =
        query.get("container").map_or(String::new(), |name| format!("&container={name}"));
    // What a log would show, wherever the leader is.
    let log = Received {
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
    Ok(upgrade.on_upgrade(async move |socket| carry(socket, log.into_body()).await))
}

async fn carry(mut socket: WebSocket, log: Body) {
    let mut log = log.into_data_stream();
    loop {
        tokio::select! {
            piece = log.next() => {
                let Some(Ok(piece)) = piece else { break };
                if socket.send(channels::output(channels::STDOUT, &piece)).await.is_err() {
                    return;
                }
            }
            said = socket.recv() => match said {
                Some(Ok(_)) => {}
                _ => return,
            },
        }
    }
    channels::end(socket, &How::Code(0)).await;
}
