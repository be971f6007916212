//! `muster exec`

use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use muster_client::api;
use muster_client::api::exec_end::How;
use muster_model::ErrorCode;
use rustix::termios::{OptionalActions, Termios, isatty, tcgetattr, tcsetattr};
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::args::{Exec, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::print_message;
use crate::program::{self, Input, Signals, Transport, window};
use crate::target::Target;

/// How long a program keeps running after its client has disconnected.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(global: &Global, args: &Exec) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let target = Target::parse(&args.job);
    let has_terminal = isatty(std::io::stdin());
    if args.tty && !has_terminal {
        print_message("standard input is not a terminal, so the program does not get one");
    }

    let tty = args.tty && has_terminal;
    let size = if tty { window() } else { None };
    let open = api::ExecOpen {
        id: Uuid::new_v4().to_string(),
        target: Some(api::ExecTarget {
            kind: target.kind,
            namespace: global.namespace.clone(),
            name: target.name,
            replica: args.replica.clone().unwrap_or_default(),
            ..api::ExecTarget::default()
        }),
        container: args.container.clone(),
        command: args.command.clone(),
        stdin: args.stdin,
        tty,
        size,
        linger_ms: u64::try_from(LINGER_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
        ..api::ExecOpen::default()
    };

    let raw = tty.then(RawMode::enter).transpose()?;
    let stdin = if args.stdin { program::standard_input() } else { mpsc::channel(1).1 };
    let input = Input { stdin, signals: Signals::take(tty)? };
    let ended =
        program::run(&Transport::Coordinator(client), &open, input, Some(LINGER_TIMEOUT)).await;
    drop(raw);
    exit_code(ended?)
}

/// Converts the way a program ended into an exit code, as a shell would report it.
pub(super) fn exit_code(end: How) -> Result<ExitCode, Failure> {
    let code = |code: u32| ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX));
    match end {
        How::Code(number) => Ok(code(number)),
        How::Signal(number) => Ok(code(128 + number)),
        How::NotStarted(reason) => Err(Failure::refused(ErrorCode::NOT_FOUND, reason)),
        How::Gone(reason) => Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, reason)),
    }
}

/// Puts the terminal into raw mode until this is dropped.
pub(super) struct RawMode(Termios);

impl RawMode {
    pub(super) fn enter() -> Result<Self, Failure> {
        let stdin = std::io::stdin();
        let before = tcgetattr(stdin.as_fd()).map_err(std::io::Error::from)?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(stdin.as_fd(), OptionalActions::Flush, &raw).map_err(std::io::Error::from)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(std::io::stdin().as_fd(), OptionalActions::Flush, &self.0);
    }
}
