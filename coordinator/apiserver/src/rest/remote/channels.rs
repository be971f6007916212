//! The WebSocket protocols `v5.channel.k8s.io` and `v4.channel.k8s.io`, in which each message is a
//! channel byte followed by a payload (see `k8s.io/apimachinery/pkg/util/remotecommand`).

use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use muster_apimachinery::ApiStatus;
use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_input::Body as Input;
use serde::Deserialize;
use serde_json::{Value, json};

const PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];

const STDIN_CHANNEL: u8 = 0;
pub(super) const STDOUT_CHANNEL: u8 = 1;
pub(super) const STDERR_CHANNEL: u8 = 2;
const ERROR_CHANNEL: u8 = 3;
const RESIZE_CHANNEL: u8 = 4;
/// Closes the channel that the next byte names. Only in v5.
const CLOSE_SIGNAL: u8 = 255;

/// Negotiates the protocol version.
///
/// # Errors
/// When the client offers no supported version.
pub(super) fn negotiate(upgrade: WebSocketUpgrade) -> Result<WebSocketUpgrade, ApiStatus> {
    let upgrade = upgrade.protocols(PROTOCOLS);
    if upgrade.selected_protocol().is_none() {
        return Err(ApiStatus::bad_request(format!(
            "unable to upgrade: the client offers none of {}",
            PROTOCOLS.join(", ")
        )));
    }
    Ok(upgrade)
}

/// Decodes a message from the client. Returns `None` for unknown messages.
pub(super) fn input(message: Message) -> Option<Input> {
    let bytes = match message {
        Message::Binary(bytes) => bytes,
        // Some clients send input as text messages.
        Message::Text(text) => text.into(),
        _ => return None,
    };
    match (bytes.first()?, &bytes[1..]) {
        (&STDIN_CHANNEL, _) => Some(Input::Stdin(bytes.slice(1..))),
        (&CLOSE_SIGNAL, [STDIN_CHANNEL]) => Some(Input::StdinEnd(true)),
        (&RESIZE_CHANNEL, payload) => {
            let Size { width, height } = serde_json::from_slice(payload).ok()?;
            Some(Input::Size(wire::TerminalSize { rows: height, columns: width }))
        }
        _ => None,
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Size {
    width: u32,
    height: u32,
}

/// Encodes output for a channel.
pub(super) fn output(channel: u8, bytes: &[u8]) -> Message {
    Message::Binary([&[channel], bytes].concat().into())
}

/// Sends the exit status and closes the socket.
pub(super) async fn end(mut socket: WebSocket, exit: &How) {
    if socket.send(exit_message(exit)).await.is_ok() {
        close(socket).await;
    }
}

/// Closes the socket normally.
pub(super) async fn close(mut socket: WebSocket) {
    let close = CloseFrame { code: close_code::NORMAL, reason: "".into() };
    let _ = socket.send(Message::Close(Some(close))).await;
}

fn exit_message(exit: &How) -> Message {
    let status = match exit {
        How::Code(0) => json!({"metadata": {}, "status": "Success"}),
        How::Code(code) => exit_code_status(*code),
        How::Signal(signal) => exit_code_status(128 + signal),
        How::NotStarted(reason) | How::Gone(reason) => json!({
            "metadata": {},
            "status": "Failure",
            "message": reason,
            "reason": "InternalError",
            "code": 500,
        }),
    };
    output(ERROR_CHANNEL, status.to_string().as_bytes())
}

fn exit_code_status(code: u32) -> Value {
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "reason": "NonZeroExitCode",
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_understood() {
        let decode = |bytes: &[u8]| input(Message::Binary(bytes.to_vec().into()));
        assert_eq!(decode(b"\0hi"), Some(Input::Stdin(b"hi".to_vec().into())));
        assert_eq!(decode(&[255, 0]), Some(Input::StdinEnd(true)));
        let size = wire::TerminalSize { rows: 30, columns: 99 };
        assert_eq!(decode(b"\x04{\"Width\":99,\"Height\":30}\n"), Some(Input::Size(size)));
        assert_eq!(input(Message::Text("\0ls".into())), Some(Input::Stdin(b"ls".to_vec().into())));
        for unknown in [&b""[..], b"\x09x", b"\x04{", &[255, 1], &[255]] {
            assert_eq!(decode(unknown), None, "{unknown:?}");
        }
    }

    #[test]
    fn an_exit_code_is_told_as_kubectl_reads_it() {
        let Message::Binary(bytes) = exit_message(&How::Signal(9)) else {
            panic!("text is refused")
        };
        assert_eq!(bytes[0], 3);
        let status: Value = serde_json::from_slice(&bytes[1..]).unwrap();
        assert_eq!(status["details"]["causes"][0]["message"], "137");
    }
}
