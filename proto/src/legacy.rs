//! Translation between calls and the messages that versions 0.1 and 0.2 use in their place.
//!
//! | Call | Request | Stream |
//! |---|---|---|
//! | log | `LogOpen` | `SendLog` |
//! | files | `LogOpen` with `files` | `SendLog`, with the archive in the text of the lines |
//! | exec | `ExecConnect` | `Exec` |
//! | port | `ExecConnect` with `port` | `Exec`, with the bytes as standard input and output |
//!
//! A coordinator uses this module for old agents, and an agent uses it for old coordinators.
//! `encode_*` produces the old messages, and `decode_*` reads them.

use crate::v1::call::Kind;
use crate::v1::call_input::Body as Input;
use crate::v1::call_output::Body as Output;
use crate::v1::exec_end::How;
use crate::v1::{
    Call, CallEnd, ExecCall, ExecConnect, ExecEnd, ExecInput, ExecOutput, FilesCall, LogCall,
    LogLine, LogLines, LogOpen, LogUpload, PortCall, coordinator_message, exec_input, exec_output,
};

/// The kind of data on a legacy stream, which its messages do not indicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// The stream's original payload: log lines, or the messages of a program.
    Native,
    /// An archive, or the traffic of a port.
    Bytes,
}

impl Payload {
    pub fn of(kind: &Kind) -> Self {
        match kind {
            Kind::Log(_) | Kind::Exec(_) => Self::Native,
            Kind::Files(_)
            | Kind::Port(_)
            | Kind::Points(_)
            | Kind::DataSet(_)
            | Kind::DataSetUpload(_) => Self::Bytes,
        }
    }
}

pub fn encode_call(stream: u64, kind: Kind) -> coordinator_message::Body {
    use coordinator_message::Body;
    match kind {
        Kind::Log(LogCall { job_uid, replica, generation, follow, tail, container }) => {
            let files = None;
            Body::LogOpen(LogOpen {
                stream,
                job_uid,
                replica,
                generation,
                follow,
                tail,
                container,
                files,
            })
        }
        Kind::Files(FilesCall { job_uid, replica, generation, files, .. }) => {
            let files = Some(files.unwrap_or_default());
            Body::LogOpen(LogOpen {
                stream,
                job_uid,
                replica,
                generation,
                files,
                ..LogOpen::default()
            })
        }
        // These agents keep no points, and fail a request for a log without a name.
        Kind::Points(_) | Kind::DataSet(_) | Kind::DataSetUpload(_) => {
            Body::LogOpen(LogOpen { stream, ..LogOpen::default() })
        }
        Kind::Exec(ExecCall { replica }) => {
            Body::ExecConnect(ExecConnect { stream, replica, port: 0 })
        }
        Kind::Port(PortCall { replica, port }) => {
            Body::ExecConnect(ExecConnect { stream, replica, port })
        }
    }
}

pub fn decode_log_open(open: LogOpen) -> Call {
    let LogOpen { stream, job_uid, replica, generation, follow, tail, container, files } = open;
    let kind = match files {
        None => Kind::Log(LogCall { job_uid, replica, generation, follow, tail, container }),
        Some(_) => {
            Kind::Files(FilesCall { job_uid, replica, generation, files, ..FilesCall::default() })
        }
    };
    Call { id: stream, kind: Some(kind) }
}

pub fn decode_exec_connect(connect: ExecConnect) -> Call {
    let ExecConnect { stream, replica, port } = connect;
    let kind = match port {
        0 => Kind::Exec(ExecCall { replica }),
        _ => Kind::Port(PortCall { replica, port }),
    };
    Call { id: stream, kind: Some(kind) }
}

pub fn encode_log_upload(stream: u64, output: Output) -> Option<LogUpload> {
    let upload = LogUpload { stream, ..LogUpload::default() };
    match output {
        Output::Lines(LogLines { lines }) => Some(LogUpload { lines, ..upload }),
        Output::Data(text) => {
            Some(LogUpload { lines: vec![LogLine { text, ..LogLine::default() }], ..upload })
        }
        Output::End(CallEnd { error }) => {
            Some(LogUpload { ended: true, error: error.unwrap_or_default(), ..upload })
        }
        Output::Call(_) | Output::Exec(_) => None,
    }
}

pub fn decode_log_upload(payload: Payload, upload: LogUpload) -> Vec<Output> {
    let LogUpload { lines, ended, error, stream: _ } = upload;
    let mut outputs = match payload {
        Payload::Native if lines.is_empty() => Vec::new(),
        Payload::Native => vec![Output::Lines(LogLines { lines })],
        // An agent of 0.1 ignores `files` and sends the log, whose lines have times.
        Payload::Bytes if lines.iter().any(|line| line.time_ns > 0) => {
            let error = "the agent of the replica's node is too old to send files; upgrade it";
            return vec![Output::End(CallEnd { error: Some(error.into()) })];
        }
        Payload::Bytes => lines.into_iter().map(|line| Output::Data(line.text)).collect(),
    };
    let error = Some(error).filter(|error| !error.is_empty());
    if ended || error.is_some() {
        outputs.push(Output::End(CallEnd { error }));
    }
    outputs
}

pub fn encode_exec_output(output: Output) -> Option<ExecOutput> {
    let body = match output {
        Output::Exec(output) => return Some(output),
        Output::Call(id) => exec_output::Body::Stream(id),
        Output::Data(bytes) => exec_output::Body::Stdout(bytes),
        Output::End(CallEnd { error }) => {
            exec_output::Body::End(ExecEnd { how: Some(error.map_or(How::Code(0), How::Gone)) })
        }
        Output::Lines(_) => return None,
    };
    Some(ExecOutput { body: Some(body) })
}

pub fn decode_exec_output(payload: Payload, output: ExecOutput) -> Option<Output> {
    if payload == Payload::Native {
        return Some(Output::Exec(output));
    }
    match output.body? {
        exec_output::Body::Stdout(bytes) => Some(Output::Data(bytes)),
        exec_output::Body::End(end) => {
            let error = match end.how? {
                How::NotStarted(error) | How::Gone(error) => Some(error),
                How::Code(_) | How::Signal(_) => None,
            };
            Some(Output::End(CallEnd { error }))
        }
        _ => None,
    }
}

pub fn encode_exec_input(input: Input) -> ExecInput {
    let body = match input {
        Input::Exec(input) => return input,
        Input::Data(bytes) => exec_input::Body::Stdin(bytes),
        Input::DataEnd(end) => exec_input::Body::StdinEnd(end),
    };
    ExecInput { body: Some(body) }
}

pub fn decode_exec_input(payload: Payload, input: ExecInput) -> Option<Input> {
    if payload == Payload::Native {
        return Some(Input::Exec(input));
    }
    match input.body? {
        exec_input::Body::Stdin(bytes) => Some(Input::Data(bytes)),
        exec_input::Body::StdinEnd(end) => Some(Input::DataEnd(end)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{FilesWanted, ReplicaRef};

    fn end(error: Option<&str>) -> Output {
        Output::End(CallEnd { error: error.map(Into::into) })
    }

    #[test]
    fn every_call_survives_the_old_messages() {
        let replica = Some(ReplicaRef { job: 1, rank: 2, attempt: 3, generation: 4 });
        let files = Some(FilesWanted { path: "out".into(), ..FilesWanted::default() });
        let log = LogCall {
            job_uid: "uid".into(),
            replica: "worker-0".into(),
            generation: 2,
            follow: true,
            tail: Some(5),
            container: Some("init".into()),
        };

        for kind in [
            Kind::Log(log),
            Kind::Files(FilesCall {
                job_uid: "uid".into(),
                replica: "worker-0".into(),
                generation: 2,
                files,
                ..FilesCall::default()
            }),
            Kind::Exec(ExecCall { replica }),
            Kind::Port(PortCall { replica, port: 80 }),
        ] {
            let decoded = match encode_call(7, kind.clone()) {
                coordinator_message::Body::LogOpen(open) => decode_log_open(open),
                coordinator_message::Body::ExecConnect(connect) => decode_exec_connect(connect),
                other => panic!("an old agent does not know {other:?}"),
            };
            assert_eq!(decoded, Call { id: 7, kind: Some(kind) });
        }
    }

    #[test]
    fn bytes_survive_both_old_streams() {
        for output in [Output::Data("abc".into()), end(None), end(Some("refused"))] {
            let upload = encode_log_upload(7, output.clone()).unwrap();
            assert_eq!(decode_log_upload(Payload::Bytes, upload), std::slice::from_ref(&output));
            let exec = encode_exec_output(output.clone()).unwrap();
            assert_eq!(decode_exec_output(Payload::Bytes, exec), Some(output));
        }
        for input in [Input::Data("abc".into()), Input::DataEnd(true)] {
            let exec = encode_exec_input(input.clone());
            assert_eq!(decode_exec_input(Payload::Bytes, exec), Some(input));
        }
    }

    #[test]
    fn a_log_is_not_taken_for_an_archive() {
        let lines = vec![LogLine { time_ns: 1, text: "loss=1".into(), ..LogLine::default() }];
        let log = Output::Lines(LogLines { lines });
        let upload = encode_log_upload(7, log.clone()).unwrap();
        assert_eq!(decode_log_upload(Payload::Native, upload.clone()), [log]);
        let outputs = decode_log_upload(Payload::Bytes, upload);
        assert!(matches!(&outputs[..], [Output::End(CallEnd { error: Some(_) })]), "{outputs:?}");
    }
}
