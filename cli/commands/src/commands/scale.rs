//! `muster scale`

use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use crate::args::{Format, Global, NamedObject};
use crate::cluster::edit::edit;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_value};
use crate::resolve;

/// `muster scale`
#[derive(Debug, Args)]
pub(crate) struct Scale {
    #[command(flatten)]
    pub(crate) job: NamedObject,
    /// The desired number of Workers. The job grows to it when there is capacity. For an array, how
    /// many indexes may run at a time; running indexes continue.
    #[arg(long, visible_aliases = ["nodes", "parallelism"], value_name = "N")]
    pub(crate) replicas: u32,
}

pub(super) async fn run(global: &Global, args: &Scale) -> Result<ExitCode, Failure> {
    let target = args.job.target()?;
    let client = connect(global)?;
    let target = resolve::job(&client, global, target).await?;
    let replicas = args.replicas;
    let name = &target.name;
    let change = |job: &mut Value| {
        if job["kind"] == "Job" {
            let parallelism = &mut job["spec"]["parallelism"];
            return Ok(std::mem::replace(parallelism, replicas.into()) != replicas);
        }
        let workers = job.pointer_mut("/spec/pytorchReplicaSpecs/Worker").ok_or_else(|| {
            Failure::usage(format!(
                "{name} is not a PyTorchJob with Workers or an array; only those can be scaled"
            ))
        })?;
        Ok(std::mem::replace(&mut workers["replicas"], replicas.into()) != replicas)
    };
    let changed = edit(&client, &global.namespace, &target, change).await?;
    match args.job.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({"name": name, "replicas": replicas, "changed": changed}), format)?;
        }
        _ => line(format!("{name} {}", if changed { "scaled" } else { "unchanged" })),
    }
    Ok(ExitCode::SUCCESS)
}
