//! `muster top`: the resource usage of nodes and jobs. It refreshes continuously on a terminal, and
//! prints once otherwise.

mod screen;
mod snapshot;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use muster_client::Client;

use self::screen::Screen;
use self::snapshot::Snapshot;
use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::interrupts::Interrupts;
use crate::output::{line, print_value, stderr_is_terminal};
use crate::program;

/// How long CPU time is sampled for the first snapshot.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two snapshots.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// `muster top`
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Show jobs in all namespaces.
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

pub(super) async fn run(global: &Global, args: &Top) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let namespace = if args.all_namespaces { "" } else { &*global.namespace };
    let format = args.output.output;
    let is_table = matches!(format, Format::Table | Format::Wide);
    let is_live = is_table
        && std::io::stdin().is_terminal()
        && std::io::stdout().is_terminal()
        && stderr_is_terminal();
    let first = client.usage(namespace).await?;
    tokio::time::sleep(FIRST_SAMPLE_INTERVAL).await;
    let snapshot = Snapshot::new(&first, client.usage(namespace).await?);
    match format {
        _ if is_live => live(&client, namespace, snapshot).await?,
        Format::Json | Format::Yaml => print_value(&snapshot.to_json(), format)?,
        Format::Name => snapshot.names().for_each(line),
        Format::Table | Format::Wide => snapshot.lines(args.all_namespaces).iter().for_each(line),
    }
    Ok(ExitCode::SUCCESS)
}

/// Redraws the screen until the user presses q or Ctrl-C.
async fn live(client: &Client, namespace: &str, mut snapshot: Snapshot) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let screen = Screen::enter()?;
    let mut keys = program::standard_input();
    let draw = async {
        let mut error_line = None;
        loop {
            let mut lines = snapshot.lines(namespace.is_empty());
            lines.extend(error_line.take());
            screen.draw(&lines)?;
            tokio::time::sleep(REFRESH_INTERVAL).await;
            match client.usage(namespace).await {
                Ok(usage) => snapshot = Snapshot::new(snapshot.usage(), usage),
                // For example, the coordinator is being replaced.
                Err(error) if error.is_transient() => {
                    error_line = Some(format!("{error}; showing the last known usage, retrying"));
                }
                Err(error) => return Err(error.into()),
            }
        }
    };

    let quit = async {
        while let Some(typed) = keys.recv().await {
            // In raw mode, Ctrl-C arrives as a key. Empty input means that the terminal was closed.
            if typed.is_empty() || typed.iter().any(|key| matches!(key, b'q' | b'Q' | 3 | 4)) {
                return;
            }
        }
    };

    tokio::select! {
        ended = draw => ended,
        () = quit => Ok(()),
        () = interrupts.next() => Ok(()),
    }
}
