//! `muster mark` and `muster note`

use std::process::ExitCode;

use clap::Args;
use muster_client::api;
use serde_json::json;

use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};
use crate::resolve;
use crate::target::Target;

/// `muster mark`
#[derive(Debug, Args)]
pub(crate) struct Mark {
    /// NAME, NAME@NUMBER or KIND/NAME.
    #[arg(value_name = "RUN")]
    pub(super) run: String,
    /// Also give the run this note.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    /// Remove the mark.
    #[arg(long)]
    remove: bool,
    #[command(flatten)]
    output: Output,
}

/// `muster note`
#[derive(Debug, Args)]
pub(crate) struct Note {
    /// NAME, NAME@NUMBER or KIND/NAME.
    #[arg(value_name = "RUN")]
    pub(super) run: String,
    /// Replaces the run's note. An empty text removes it.
    #[arg(allow_hyphen_values = true)]
    text: String,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn mark(global: &Global, args: &Mark) -> Result<ExitCode, Failure> {
    let Mark { run, note, remove, output } = args;
    let change = api::MarkRunRequest { run: None, is_marked: Some(!remove), note: note.clone() };
    let outcome = if *remove { "unmarked" } else { "marked" };
    apply(global, run, change, output, outcome).await
}

pub(super) async fn note(global: &Global, args: &Note) -> Result<ExitCode, Failure> {
    let Note { run, text, output } = args;
    let change = api::MarkRunRequest { run: None, is_marked: None, note: Some(text.clone()) };
    let outcome = if text.trim().is_empty() { "has no note" } else { "has its note" };
    apply(global, run, change, output, outcome).await
}

async fn apply(
    global: &Global,
    run: &str,
    change: api::MarkRunRequest,
    output: &Output,
    outcome: &str,
) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let Target { kind, name } = resolve::job(&client, global, Target::parse(run)).await?;
    let run = Some(api::RunName { kind, namespace: global.namespace.clone(), name });
    let api::MarkRunReply { name, is_marked, note, warnings } =
        client.mark_run(api::MarkRunRequest { run, ..change }).await?;

    for warning in warnings {
        print_message(format!("warning: {warning}"));
    }
    if let format @ (Format::Json | Format::Yaml) = output.output {
        print_value(&json!({"run": name, "isMarked": is_marked, "note": note}), format)?;
    } else {
        line(format!("{name} {outcome}"));
    }
    Ok(ExitCode::SUCCESS)
}
