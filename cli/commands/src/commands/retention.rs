//! `muster retention`

use std::process::ExitCode;

use clap::Args;
use muster_client::{Client, api};
use muster_kinds::retention::NAME;
use serde_json::{Value, json};

use crate::args::duration::{Period, period};
use crate::args::{Format, Global, Output};
use crate::cluster::objects;
use crate::cluster::submit::ApplyOptions;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::written;
use crate::output::{Spinner, TextTable, line, print_message, print_rows, print_value};
use crate::target::is_job;

/// `muster retention`
#[derive(Debug, Args)]
pub(crate) struct Retention {
    /// How long to keep everything but --outputs after it has ended, such as 30d, or `forever`. The
    /// options override it.
    #[arg(value_name = "PERIOD", value_parser = period)]
    pub(crate) all: Option<Period>,
    /// The retention period for jobs, with their logs and events.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) jobs: Option<Period>,
    /// The retention period for whatever has expired and holds the only copy of files, such as
    /// models, checkpoints and artifacts. Without it, such jobs, experiments and runs are kept.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) outputs: Option<Period>,
    /// The retention period for experiments, with their trials.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) experiments: Option<Period>,
    /// The retention period for pipeline runs, with their steps.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) runs: Option<Period>,
    /// How long later runs may reuse the result of a step.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) cached_results: Option<Period>,
    /// Change nothing, and list what these periods would delete now.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// One field of the RetentionPolicy.
struct Setting<'a> {
    field: &'static str,
    description: &'static str,
    /// The period that the command line sets.
    period: Option<&'a Period>,
}

pub(super) async fn run(global: &Global, args: &Retention) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let setting = |field, description, period| Setting { field, description, period };
    let all = args.all.as_ref();
    // Only a period of their own destroys outputs.
    let outputs = args.outputs.as_ref().or(all.filter(|all| matches!(all, Period::Forever)));
    let settings = [
        setting("jobs", "jobs, with their logs", args.jobs.as_ref().or(all)),
        setting("outputs", "work with the only copy of a file", outputs),
        setting("experiments", "experiments, with their trials", args.experiments.as_ref().or(all)),
        setting("runs", "pipeline runs, with their steps", args.runs.as_ref().or(all)),
        setting("cachedResults", "cached results of steps", args.cached_results.as_ref().or(all)),
    ];

    let mut policy = current_policy(&client).await?;
    if settings.iter().any(|setting| setting.period.is_some()) {
        let mut spec = policy["spec"].as_object().cloned().unwrap_or_default();
        for setting in &settings {
            match setting.period {
                Some(Period::Limited(text)) => spec.insert(setting.field.into(), json!(text)),
                Some(Period::Forever) => spec.shift_remove(setting.field),
                None => None,
            };
        }
        let spec = Value::from(spec);
        let text = spec.to_string();
        policy["spec"] = spec;
        // The policy applies at once. The write reports what is wrong with it.
        if !args.dry_run
            && let Ok(expired) =
                Spinner::show_during("selecting", client.preview_retention(&text)).await
        {
            warn_of_only_copies(&client, &expired, "are").await;
        }
        let policies = std::slice::from_ref(&policy);
        let options = ApplyOptions { dry_run: args.dry_run, ..ApplyOptions::default() };
        objects::write(&client, "the retention policy", policies, options).await?;
    }

    let spec = &policy["spec"];
    let format = args.output.output;
    if args.dry_run {
        preview(&client, spec, format).await?;
        return Ok(ExitCode::SUCCESS);
    }
    if matches!(format, Format::Json | Format::Yaml) {
        let periods = settings.iter().map(|Setting { field, .. }| (*field, spec[*field].clone()));
        print_value(&periods.collect::<Value>(), format)?;
        return Ok(ExitCode::SUCCESS);
    }

    let row = |setting: &Setting<'_>| {
        let period = spec[setting.field].as_str().unwrap_or("forever");
        vec![setting.description.to_owned(), period.to_owned()]
    };
    let rows = settings.iter().map(row).collect();
    print_rows(&TextTable { header: vec!["FINISHED", "KEPT FOR"], rows });
    if settings.iter().all(|setting| spec[setting.field].is_null()) {
        print_message(
            "nothing expires; `muster retention 30d` deletes what ended more than 30 days ago, and \
             --dry-run lists it",
        );
    } else if spec["outputs"].is_null() {
        print_message(
            "work is kept if it has the only copy of a file that it wrote; --outputs sets a period \
             for it",
        );
    }

    Ok(ExitCode::SUCCESS)
}

/// Lists what a policy would delete. The coordinator decides that as it does for the deletion.
async fn preview(client: &Client, spec: &Value, format: Format) -> Result<(), Failure> {
    let spec = spec.to_string();
    let expired = Spinner::show_during("selecting", client.preview_retention(&spec)).await?;
    warn_of_only_copies(client, &expired, "would be").await;

    if matches!(format, Format::Json | Format::Yaml) {
        let mut items = Vec::new();
        for api::Ref { kind, namespace, name, .. } in expired {
            items.push(json!({"kind": kind, "namespace": namespace, "name": name}));
        }
        return print_value(&json!({"kind": "List", "items": items}), format);
    }
    if expired.is_empty() {
        print_message("nothing would be deleted now");
    }
    for api::Ref { kind, namespace, name, .. } in expired {
        let object = format!("{}/{name}", kind.to_lowercase());
        line(match format {
            Format::Name => object,
            _ => format!("{object} in {namespace} would be deleted"),
        });
    }
    Ok(())
}

/// Names the files of expired runs whose originals have changed.
async fn warn_of_only_copies(client: &Client, expired: &[api::Ref], verb: &str) {
    let jobs = expired.iter().filter(|it| is_job(&it.kind)).cloned().collect();
    let heading = format!("the only copies of these files {verb} deleted with their runs");
    written::warn_of_only_copies(client, jobs, &heading).await;
}

/// Returns the cluster's policy, or an empty one.
async fn current_policy(client: &Client) -> Result<Value, Failure> {
    let empty = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "RetentionPolicy",
        "metadata": {"name": NAME},
    });
    Ok(objects::find(client, "retentionpolicies", NAME).await?.unwrap_or(empty))
}
