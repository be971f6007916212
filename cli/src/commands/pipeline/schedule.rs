//! `muster pipeline schedule`

use std::process::ExitCode;

use muster_kinds::pipelines::RECURRING;
use muster_pipelines::Schedule;
use serde_json::json;

use super::args::SchedulePipeline;
use super::start::{self, Prepared};
use crate::args::Global;
use crate::cluster::submit::ApplyOptions;
use crate::exit::Failure;
use crate::output::{print_message, print_one};
use crate::target::get_request;

pub(super) async fn run(global: &Global, args: &SchedulePipeline) -> Result<ExitCode, Failure> {
    let cron = args.cron.as_deref().map(with_seconds).transpose()?;
    let manifest = start::read(global, &args.pipeline).await?;
    let Prepared { name, mut spec } = start::prepare(&manifest, &args.pipeline)?;
    match (cron, args.every) {
        (Some(cron), _) => spec["cron"] = cron.into(),
        (None, every) => spec["intervalSeconds"] = every.unwrap_or_default().as_secs().into(),
    }

    spec["historyLimit"] = args.history.into();
    spec["maxConcurrency"] = args.max_concurrency.into();
    spec["noCatchup"] = (!args.catch_up).into();
    let name = args.name.clone().unwrap_or(name);
    let object = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "RecurringRun",
        "metadata": {"name": name},
        "spec": spec,
    });

    let client = start::connect(global).await?;
    start::apply(&client, global, &manifest, &object, ApplyOptions::default()).await?;
    let request = get_request(RECURRING, &global.namespace, &name);
    print_one(&client.get(request).await?, args.output.output)?;

    if !args.pipeline.no_cache && args.pipeline.max_cache_age.is_none() {
        print_message(
            "steps whose inputs have not changed are taken from earlier runs; --no-cache or \
             --max-cache-age prevents that",
        );
    }

    Ok(ExitCode::SUCCESS)
}

/// Translates the five fields of a crontab to Kubeflow's format, which begins with the second.
fn with_seconds(cron: &str) -> Result<String, Failure> {
    let full = match cron.split_whitespace().count() {
        5 => format!("0 {cron}"),
        6 => cron.to_owned(),
        _ if cron.starts_with('@') => cron.to_owned(),
        _ => {
            return Err(Failure::usage(format!(
                "--cron {cron:?}: write minute, hour, day, month and day of the week, as in \"30 2 \
                 * * *\""
            )));
        }
    };
    match Schedule::cron(&full) {
        Ok(_) => Ok(full),
        Err(error) => Err(Failure::usage(format!(
            "--cron {cron:?}: {error} The fields are minute (0-59), hour (0-23), day, month and \
             day of the week."
        ))),
    }
}
