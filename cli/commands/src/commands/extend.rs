//! `muster extend`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use muster_client::api;
use muster_model::{BareNumber, parse_duration};

use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::time_limit;
use crate::output::{line, print_message, print_value};
use crate::resolve;
use crate::target::Target;

/// `muster extend`
#[derive(Debug, Args)]
pub(crate) struct Extend {
    /// NAME or KIND/NAME.
    #[arg(value_name = "JOB")]
    pub(super) job: String,
    /// The time to add, written as for --time: 30m, 2h or 1-00:00:00. Only an admin of the cluster
    /// can exceed the maximum of the job's queue.
    #[arg(value_name = "TIME", value_parser = extra_time)]
    time: Duration,
    #[command(flatten)]
    output: Output,
}

fn extra_time(text: &str) -> Result<Duration, String> {
    let text = text.strip_prefix('+').unwrap_or(text);
    match parse_duration(text, BareNumber::SlurmMinutes) {
        Ok(time) if time.as_secs() == 0 => Err("add at least 1s".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

pub(super) async fn run(global: &Global, args: &Extend) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let Target { kind, name } = resolve::job(&client, global, Target::parse(&args.job)).await?;
    let namespace = global.namespace.clone();
    let job = api::Ref { kind, namespace, name: name.clone(), ..api::Ref::default() };
    let reply = client.extend_time_limit(job, args.time).await?;
    for warning in &reply.warnings {
        print_message(format!("warning: {warning}"));
    }

    let summary = reply.summary.unwrap_or_default();
    if let format @ (Format::Json | Format::Yaml) = args.output.output {
        let value = serde_json::json!({"name": name, "timeLimit": time_limit::to_json(&summary)});
        print_value(&value, format)?;
    } else if let Some(limit) = time_limit::describe(&summary) {
        line(format!("{name} extended; its time limit is {limit}"));
    }
    Ok(ExitCode::SUCCESS)
}
