//! `muster cancel`

use std::process::ExitCode;

use clap::Args;
use muster_client::api;
use muster_model::ArrayIndexes;
use serde_json::json;

use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::indexes::{abridged, to_json};
use crate::output::{line, print_message, print_value};
use crate::resolve;
use crate::target::Target;

/// `muster cancel`
#[derive(Debug, Args)]
pub(crate) struct Cancel {
    /// NAME or KIND/NAME. To stop a whole job, use `muster stop`.
    #[arg(value_name = "JOB")]
    pub(super) job: String,
    /// The indexes as for --array, such as 7 or 1,3,10-20.
    #[arg(value_name = "INDEXES", value_parser = indexes)]
    indexes: String,
    #[command(flatten)]
    output: Output,
}

fn indexes(text: &str) -> Result<String, String> {
    text.parse::<ArrayIndexes>().map(|_| text.to_owned()).map_err(|error| error.to_string())
}

pub(super) async fn run(global: &Global, args: &Cancel) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let Target { kind, name } = resolve::job(&client, global, Target::parse(&args.job)).await?;
    let namespace = global.namespace.clone();
    let job = api::Ref { kind, namespace, name: name.clone(), ..api::Ref::default() };
    let reply = client.cancel_indexes(job, args.indexes.clone()).await?;
    let cancelled = reply.cancelled.unwrap_or_default();
    let ended = reply.ended.unwrap_or_default();

    if let format @ (Format::Json | Format::Yaml) = args.output.output {
        let value =
            json!({"name": name, "cancelled": to_json(&cancelled), "ended": to_json(&ended)});
        print_value(&value, format)?;
        return Ok(ExitCode::SUCCESS);
    }
    if cancelled.count > 0 {
        line(format!("{name}: cancelled {}", abridged(&cancelled)));
    }
    if ended.count > 0 {
        print_message(format!("{name}: already ended: {}", abridged(&ended)));
    }
    Ok(ExitCode::SUCCESS)
}
