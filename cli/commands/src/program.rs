//! Runs a program in a replica, with this process's standard input and output.
//!
//! If the connection breaks, it is opened again, and both sides continue where they were
//! (`muster/v1/exec.proto`). The program does not notice when a coordinator or an agent is
//! replaced.

pub mod exit_status;
pub(crate) mod raw_mode;
mod session;
mod signals;
mod transport;

pub use self::signals::Signals;
pub(crate) use self::signals::window;
pub use self::transport::Transport;

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use muster_client::api as wire;
use muster_client::api::exec_end::How;
use muster_client::api::exec_output::Body as Output;
use muster_model::ErrorCode;
use tokio::sync::mpsc;

use self::session::{Session, message};
use self::transport::{Connection, Error};
use crate::connect::RECONNECT_PAUSE;
use crate::exit::Failure;

/// How long to wait at the end for the other side to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// The input and signals that this process forwards to the program.
pub struct Input {
    /// Standard input, with an empty piece at its end.
    pub stdin: mpsc::Receiver<Vec<u8>>,
    pub signals: Signals,
}

/// Runs a program until it ends. `timeout`: how long to try to reconnect; `None` is forever.
pub async fn run(
    transport: &Transport,
    open: &wire::ExecOpen,
    input: Input,
    timeout: Option<Duration>,
) -> Result<How, Failure> {
    run_into(transport, open, input, timeout, &mut io::stdout()).await
}

/// Like [`run`], and writes the program's standard output to `stdout`.
pub(crate) async fn run_into(
    transport: &Transport,
    open: &wire::ExecOpen,
    mut input: Input,
    timeout: Option<Duration>,
    stdout: &mut impl Write,
) -> Result<How, Failure> {
    let mut session = Session::default();
    let mut last_contact = Instant::now();
    loop {
        let error = match transport.connect(session.open(open)).await {
            Ok(mut connection) => {
                let ended = relay(&mut session, &mut connection, &mut input, stdout).await?;
                if let Some(end_state) = ended {
                    connection.send(session.acknowledge_end()).await;
                    connection.close(CLOSE_TIMEOUT).await;
                    return Ok(end_state);
                }
                if connection.has_received {
                    last_contact = Instant::now();
                }
                None
            }
            Err(Error::Permanent(failure)) => return Err(failure),
            Err(Error::Transient(failure)) => Some(failure),
        };

        if timeout.is_some_and(|timeout| last_contact.elapsed() > timeout) {
            return Err(error.unwrap_or_else(|| {
                Failure::unreachable(
                    ErrorCode::NO_COORDINATOR,
                    "the connection to the program broke",
                )
            }));
        }

        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

/// Relays input and output until the program ends, or the connection breaks (`None`).
async fn relay(
    session: &mut Session,
    connection: &mut Connection,
    input: &mut Input,
    stdout: &mut impl Write,
) -> Result<Option<How>, Failure> {
    loop {
        while let Some(message) = session.next_input() {
            connection.send(message).await;
        }

        let reply = tokio::select! {
            output = connection.receive() => match output {
                Some(Output::Stdout(bytes)) => {
                    write(stdout, &bytes)?;
                    session.received_stdout(bytes.len())
                }
                Some(Output::Stderr(bytes)) => {
                    write(&mut io::stderr().lock(), &bytes)?;
                    session.received_stderr(bytes.len())
                }
                Some(Output::Opened(opened)) => {
                    session.opened(opened.stdin_taken);
                    session.set_input_window(opened.stdin_window);
                    None
                }
                Some(Output::StdinTaken(upto)) => {
                    session.input_taken(upto);
                    None
                }
                Some(Output::End(end)) => {
                    let unknown =
                        || How::Gone("it ended in a way that this version does not know".into());
                    return Ok(Some(end.how.unwrap_or_else(unknown)));
                }
                None => return Ok(None),
            },
            Some(bytes) = input.stdin.recv(), if session.accepts_input() => {
                session.push_input(&bytes);
                None
            }
            signal = input.signals.next() => Some(message(signal)),
        };

        if let Some(reply) = reply {
            connection.send(reply).await;
        }
    }
}

/// Writes output. An error, such as a closed pipe, ends the program.
fn write(out: &mut impl Write, bytes: &[u8]) -> Result<(), Failure> {
    Ok(out.write_all(bytes).and_then(|()| out.flush())?)
}

pub(crate) fn standard_input() -> mpsc::Receiver<Vec<u8>> {
    input_from(io::stdin())
}

/// Reads `source` in a separate thread, because reads can block forever. Sends an empty piece at
/// the end.
pub fn input_from(mut source: impl Read + Send + 'static) -> mpsc::Receiver<Vec<u8>> {
    let (pieces, input) = mpsc::channel(4);
    std::thread::spawn(move || {
        let mut chunk = [0; 16 << 10];
        loop {
            let length = match source.read(&mut chunk) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => 0,
            };
            let sent = pieces.blocking_send(chunk[..length].to_vec());
            if length == 0 || sent.is_err() {
                return;
            }
        }
    });
    input
}
