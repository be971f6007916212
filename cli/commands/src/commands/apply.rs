//! `muster apply`

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use muster_client::Client;
use muster_client::api::applied::Outcome;
use serde_json::{Value, json};

use crate::args::{Format, Global, Output};
use crate::cluster::recording::Recording;
use crate::cluster::submit::{
    ApplyOptions, check_all, outcome_word, show_warnings, submit_accepted,
};
use crate::cluster::workspace::{self, Submitter, WorkspaceOptions};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files::{self, Manifest};
use crate::output::{line, print_value};

/// `muster apply`
#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// Manifest files or directories; - is standard input.
    #[arg(long = "filename", short = 'f', required = true, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Check the manifests without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) workspace: WorkspaceOptions,
    #[command(flatten)]
    pub(crate) output: Output,
}

pub(super) async fn run(global: &Global, args: &Apply) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    apply_all(client, global, args, files::read_all(&args.files)?).await
}

pub(super) async fn apply_all(
    client: Client,
    global: &Global,
    args: &Apply,
    mut manifests: Vec<Manifest>,
) -> Result<ExitCode, Failure> {
    let mut results: Vec<Value> = Vec::new();
    check_all(&client, &global.namespace, &manifests).await?;
    let mut recording = Recording::default();
    if !args.dry_run {
        let request = args.workspace.request(Submitter::Apply);
        Box::pin(workspace::manifests::attach(&client, global, &mut manifests, request)).await?;
        recording = Recording::of_manifests(&client, global, &args.workspace, &manifests).await;
    }

    for manifest in manifests {
        let options = ApplyOptions { dry_run: args.dry_run, ..ApplyOptions::default() };
        let reply = submit_accepted(&client, &manifest, &global.namespace, options).await?;

        for applied in reply.applied {
            show_warnings(&applied);
            if applied.outcome() == Outcome::Created {
                recording.attach(&client, applied.r#ref.as_slice()).await;
            }
            let outcome = outcome_word(&applied);
            let reference = applied.r#ref.unwrap_or_default();
            let name = format!("{}/{}", reference.kind.to_lowercase(), reference.name);
            match args.output.output {
                Format::Table | Format::Wide => {
                    let dry = if args.dry_run { " (dry run)" } else { "" };
                    line(format!("{name} {outcome}{dry}"));
                }
                Format::Name => line(name),
                Format::Json | Format::Yaml => results.push(json!({
                    "kind": reference.kind,
                    "namespace": reference.namespace,
                    "name": reference.name,
                    "uid": reference.uid,
                    "outcome": outcome,
                    "warnings": applied.warnings,
                })),
            }
        }
    }

    if matches!(args.output.output, Format::Json | Format::Yaml) {
        print_value(&Value::Array(results), args.output.output)?;
    }
    Ok(ExitCode::SUCCESS)
}
