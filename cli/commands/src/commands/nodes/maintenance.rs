//! `muster nodes maintenance`

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use muster_client::Client;
use serde_json::json;

use crate::args::Output;
use crate::args::duration::age;
use crate::cluster::objects;
use crate::cluster::submit::ApplyOptions;
use crate::exit::Failure;
use crate::output::print_message;

const KIND: &str = "maintenancewindows";

/// `muster nodes maintenance`
#[derive(Debug, Args)]
pub(crate) struct Maintenance {
    /// The name of the window. A window of that name is replaced.
    window: String,
    /// When the window starts: a time with its zone, such as 2026-01-31T08:00+01:00, a delay such
    /// as +3d, or `now`.
    #[arg(long, value_name = "TIME", value_parser = start)]
    start: Start,
    /// How long the window lasts, such as 4h.
    #[arg(long, value_name = "TIME", value_parser = age)]
    duration: Duration,
    /// The names of the nodes. [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(super) nodes: Vec<String>,
    /// Only the nodes with these labels.
    #[arg(short = 'l', long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
    selector: Vec<(String, String)>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy)]
enum Start {
    At(Timestamp),
    After(Duration),
}

fn start(text: &str) -> Result<Start, String> {
    if text == "now" {
        return Ok(Start::After(Duration::ZERO));
    }
    if let Some(delay) = text.strip_prefix('+') {
        return age(delay).map(Start::After).map_err(|error| error.to_string());
    }
    let advice = "write a time with its zone, such as 2026-01-31T08:00+01:00 or \
        2026-01-31T07:00Z, a delay such as +3d, or `now`";
    text.parse().map(Start::At).map_err(|_| advice.to_owned())
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write a label as KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) async fn run(client: &Client, args: &Maintenance) -> Result<ExitCode, Failure> {
    let too_late = |_| Failure::usage("the window would end after the year 9999");
    let start = match args.start {
        Start::At(time) => time,
        Start::After(delay) => Timestamp::now().checked_add(delay).map_err(too_late)?,
    };
    let end = start.checked_add(args.duration).map_err(too_late)?;
    let start = format!("{start:.0}");
    let end = format!("{end:.0}");

    let selector: BTreeMap<String, String> = args.selector.iter().cloned().collect();
    let stored = objects::find(client, KIND, &args.window).await?;
    // Applying would keep the labels that another tool has added to the selector.
    let options = ApplyOptions { replace: stored.is_some(), ..ApplyOptions::default() };
    let mut window = stored.unwrap_or_else(|| {
        json!({
            "apiVersion": "muster.dev/v1",
            "kind": "MaintenanceWindow",
            "metadata": {"name": args.window},
        })
    });
    window["spec"] =
        json!({"start": start, "end": end, "nodes": args.nodes, "nodeSelector": selector});
    objects::write(client, "the maintenance window", &[window], options).await?;

    let summary = format!("maintenancewindow/{} lasts from {start} to {end}", args.window);
    let request = objects::request(KIND, &args.window);
    objects::report(client, request, &summary, args.output.output).await?;
    print_message(
        "from now on, jobs start on its nodes only if their time limit ends before the window; \
         running jobs, notebooks and models stay until you run `muster nodes drain`",
    );
    Ok(ExitCode::SUCCESS)
}
