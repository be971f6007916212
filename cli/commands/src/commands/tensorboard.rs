//! `muster tensorboard`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use muster_client::Client;
use muster_kinds::ResourceStatus as _;
use muster_kinds::notebooks::NotebookPhase;
use muster_kinds::tensorboards::{API_VERSION, ROUTE_PREFIX, TENSORBOARDS, TensorboardStatus};
use muster_model::ErrorCode;
use muster_service::Signals;
use serde_json::{Value, json};

use super::notebook::open::Access;
use super::web::show_link;
use crate::args::{Global, Output};
use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::objects::{self, parse};
use crate::cluster::submit::ApplyOptions;
use crate::connect::connect;
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::output::{Spinner, print_message};
use crate::resolve;
use crate::target::{Target, get_request, is_type};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `muster tensorboard`
#[derive(Debug, Args)]
pub(crate) struct Tensorboard {
    /// A job, or tensorboard/NAME for one that exists. PATH is the directory with the event files.
    /// [default: the job's working directory]
    #[arg(value_name = "JOB[:PATH]")]
    pub(super) source: String,
    /// The name of the Tensorboard. [default: the job's name]
    #[arg(long)]
    name: Option<String>,
    /// Leave TensorBoard running when this command ends.
    #[arg(long)]
    keep: bool,
    /// Print the link without opening it.
    #[arg(long)]
    no_open: bool,
    #[command(flatten)]
    output: Output,
}

/// The Tensorboard that the command opens.
struct Chosen {
    name: String,
    /// Whether the command has created it, and deletes it at its end.
    is_temporary: bool,
}

pub(super) async fn run(global: &Global, args: &Tensorboard) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let mut signals = Signals::listen()?;
    let chosen = choose(&client, global, args).await?;

    let mut shown = tokio::select! {
        shown = show(&client, global, args, &chosen) => shown,
        _ = signals.next() => Ok(()),
    };

    if chosen.is_temporary {
        let target = Target { kind: TENSORBOARDS.into(), name: chosen.name };
        let deleting =
            deletion::delete(&client, &global.namespace, &target, DeleteOptions::IMMEDIATE);
        shown = shown.and(objects::optional(deleting.await).map(drop));
    }
    shown.map(|()| ExitCode::SUCCESS)
}

/// Finds the Tensorboard for the arguments, or creates it.
async fn choose(client: &Client, global: &Global, args: &Tensorboard) -> Result<Chosen, Failure> {
    let (source, path) = args.source.split_once(':').unwrap_or((&args.source, ""));
    let target = Target::parse(source);
    let is_bare = path.is_empty() && args.name.is_none();
    if is_type(&target.kind, TENSORBOARDS) {
        if !is_bare {
            return Err(Failure::usage(format!("{source} takes neither a path nor --name")));
        }
        return Ok(Chosen { name: target.name, is_temporary: false });
    }

    let job = resolve::job(client, global, target).await?;
    let name = args.name.clone().unwrap_or_else(|| job.name.replace('.', "-"));
    let existing =
        objects::find_in::<Value>(client, TENSORBOARDS, &global.namespace, &name).await?;
    match client.get(get_request(&job.kind, &global.namespace, &job.name)).await {
        Ok(_) => {}
        Err(error) if error.is_not_found() && is_bare && existing.is_some() => {
            return Ok(Chosen { name, is_temporary: false });
        }
        Err(error) => return Err(error.into()),
    }

    let logspath = format!("job://{}/{path}", job.name);
    if let Some(existing) = existing {
        let other = existing["spec"]["logspath"].as_str().unwrap_or_default();
        if other == logspath {
            return Ok(Chosen { name, is_temporary: false });
        }
        let message = format!("tensorboard/{name} shows {other}; choose another name with --name");
        return Err(Failure::refused(ErrorCode::CONFLICT, message));
    }

    let manifest = json!({
        "apiVersion": API_VERSION, "kind": "Tensorboard",
        "metadata": {"name": name, "namespace": global.namespace}, "spec": {"logspath": logspath},
    });
    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    objects::write(client, &format!("tensorboard {name}"), &[manifest], options).await?;
    Ok(Chosen { name, is_temporary: !args.keep })
}

/// Opens the Tensorboard, and returns once the command has nothing more to do.
async fn show(
    client: &Client,
    global: &Global,
    args: &Tensorboard,
    chosen: &Chosen,
) -> Result<(), Failure> {
    let name = &chosen.name;
    wait_until_ready(client, global, name).await?;
    let access = Access::request(global, client, &format!("{ROUTE_PREFIX}{name}")).await?;
    show_link(&access.browser_url(), args.output.output, args.no_open)?;

    if chosen.is_temporary {
        print_message("Ctrl-C stops TensorBoard; with --keep, it would keep running");
        access.serve().await?;
        return std::future::pending().await;
    }
    print_message(format!("TensorBoard runs until `muster delete tensorboard/{name}`"));
    if access.has_proxy() {
        print_message("Ctrl-C stops only the proxy for this link");
    }
    access.serve().await
}

async fn wait_until_ready(client: &Client, global: &Global, name: &str) -> Result<(), Failure> {
    let mut shown = "TensorBoard is starting.".to_owned();
    let spinner = Spinner::start(&shown);
    loop {
        let object = client.get(get_request(TENSORBOARDS, &global.namespace, name)).await?;
        let status = TensorboardStatus::of(&parse(&object)?)?;
        match status.phase {
            NotebookPhase::Ready => return Ok(()),
            NotebookPhase::Failing => {
                return Err(Failure::usage(status.message).with_exit(EXIT_JOB_FAILED));
            }
            _ => {}
        }

        if !status.message.is_empty() && status.message != shown {
            spinner.set_message(&status.message);
            shown = status.message;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
