//! `muster exec`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use muster_client::api;
use rustix::termios::isatty;
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::print_message;
use crate::program::exit_status::exit_code;
use crate::program::raw_mode::RawMode;
use crate::program::{self, Input, Signals, Transport, window};
use crate::resolve::{self, Intent, Replica};
use crate::target::Target;

/// How long a program keeps running after its client has disconnected.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(30);

/// `muster exec`
#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// A job, notebook, service or pod, as NAME or KIND/NAME.
    #[arg(value_name = "NAME")]
    pub(crate) job: String,
    /// The replica, such as worker-0. [default: the first one]
    #[arg(value_name = "REPLICA")]
    pub(crate) replica: Option<String>,
    /// The container. [default: the main one]
    #[arg(long, short, default_value = "", hide_default_value = true)]
    pub(crate) container: String,
    /// Pass standard input to the program.
    #[arg(long, short = 'i')]
    pub(crate) stdin: bool,
    /// Allocate a terminal (TTY).
    #[arg(long, short = 't')]
    pub(crate) tty: bool,
    /// The program and its arguments, after --.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

pub(super) async fn run(global: &Global, args: &Exec) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let Replica { job: target, name: named_replica, .. } =
        resolve::replica(&client, global, Target::parse(&args.job), Intent::Connect).await?;
    if let (Some(named), Some(other)) = (&named_replica, &args.replica) {
        let message = format!("{} is the replica {named}; leave out {other}", args.job);
        return Err(Failure::usage(message));
    }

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
            replica: args.replica.clone().or(named_replica).unwrap_or_default(),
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
