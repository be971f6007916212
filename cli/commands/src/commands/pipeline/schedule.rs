//! `muster pipeline schedule`

use std::process::ExitCode;

use muster_kinds::pipelines::RECURRING;
use muster_pipelines::Schedule;
use serde_json::json;

use super::args::SchedulePipeline;
use super::start::{self, Prepared};
use super::{code, dry_run};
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

    let client = start::connect(global).await?;
    Box::pin(dry_run::warn_about_queue(&client, global, &args.pipeline)).await?;
    Box::pin(code::attach(&client, global, &args.pipeline, code::Timing::Scheduled, &mut spec))
        .await?;

    if let Some(history) = args.history {
        spec["historyLimit"] = history.into();
    }
    spec["maxConcurrency"] = args.max_concurrency.into();
    spec["noCatchup"] = (!args.catch_up).into();
    let name = args.name.clone().unwrap_or(name);
    let object = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "RecurringRun",
        "metadata": start::with_queue(json!({"name": name}), &args.pipeline),
        "spec": spec,
    });

    start::apply(&client, global, &manifest, &object, ApplyOptions::default()).await?;
    let request = get_request(RECURRING, &global.namespace, &name);
    print_one(&client.get(request).await?, args.output.output)?;

    if !args.pipeline.no_cache && args.pipeline.max_cache_age.is_none() {
        print_message(
            "steps whose inputs have not changed are cached; to run them again, use --no-cache or \
             --max-cache-age",
        );
    }

    Ok(ExitCode::SUCCESS)
}

fn with_seconds(cron: &str) -> Result<String, Failure> {
    Schedule::translate_crontab(cron)
        .map_err(|error| Failure::usage(format!("--cron {cron:?}: {error}")))
}
