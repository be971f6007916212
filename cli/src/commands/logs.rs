//! `muster logs`

pub(crate) mod args;
mod service;

use std::path::Path;
use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::serving::SERVICES;
use muster_kinds::{Resource, Source};
use muster_model::ErrorCode;
use muster_model::annotations::RANK;
use serde_json::Value;

use self::args::Logs;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::inference;
use crate::jobs::log_stream::{Printed, previous_generation, print};
use crate::json::decode;
use crate::output::{LogFormatter, print_message};
use crate::runs::history::RunHistory;
use crate::runs::{self, LastRun};
use crate::target::{Target, get_request};

pub(super) async fn run(global: &Global, args: &Logs) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let mut target = match &args.job {
        Some(job) => Target::parse(job),
        None => match runs::last(&client, global).await? {
            LastRun::Job(job) => Target { kind: job.kind, name: job.name },
            LastRun::File(file) => return print_saved_log(args, "the last run", &file),
        },
    };
    target = inference::qualify(&client, global, target).await;
    if inference::is_type(&target.kind, SERVICES) {
        return service::logs(&client, global, &target, args).await;
    }

    let mut replicas = args.replicas.clone();
    if let Some((job, replica)) = resolve_pod(&client, &global.namespace, &target).await? {
        target = job;
        replicas.push(replica);
    }

    let generation = match (args.generation, args.previous) {
        (Some(generation), _) => generation,
        (None, true) => match previous_generation(&client, &global.namespace, &target).await? {
            Some(generation) => generation,
            None => return print_replaced_run(global, args, &target.name),
        },
        (None, false) => 0,
    };

    let request = api::LogsRequest {
        kind: target.kind,
        namespace: global.namespace.clone(),
        name: target.name,
        replicas,
        follow: args.follow,
        tail: args.tail,
        generation,
    };

    let formatter = LogFormatter::new(args.timestamps, None);
    if print(&client, request, formatter).await? == Printed::Nothing {
        print_message("no output");
    }

    Ok(ExitCode::SUCCESS)
}

/// Resolves a pod name to its job and replica, unless there is a job of that name.
async fn resolve_pod(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<Option<(Target, String)>, Failure> {
    let get = |kind: &str| client.get(get_request(kind, namespace, &target.name));

    let is_pod = Resource::named(&target.kind)
        .first()
        .is_some_and(|resource| resource.source() == Source::Pods);
    if !(is_pod || target.kind.is_empty() && get("").await.is_err_and(|error| error.is_not_found()))
    {
        return Ok(None);
    }

    let pod = match get("pod").await {
        // A pod that was submitted directly is itself a job.
        Ok(pod) if pod.summary.is_some() => return Ok(None),
        Ok(pod) => pod,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let pod: Value = decode(&pod.json)?;
    let owner = &pod["metadata"]["ownerReferences"][0];
    let rank = &pod["metadata"]["annotations"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let job = Target { kind: text(&owner["kind"]), name: text(&owner["name"]) };
    // The pod of a finished step has a rank of another gang than the job's current one.
    let labels = &pod["metadata"]["labels"];
    if job.kind == "TrainJob" || job.kind == "JobSet" {
        let step = text(&labels["jobset.sigs.k8s.io/replicatedjob-name"]);
        let suffix = target.name.strip_prefix(&format!("{}-", job.name)).unwrap_or_default();
        let index = suffix.rsplit('-').next().unwrap_or_default();
        let replica =
            if job.kind == "JobSet" { suffix.to_owned() } else { format!("{step}-{index}") };
        return Ok(Some((job, replica)));
    }

    let rank = text(&rank[RANK]).parse::<usize>().unwrap_or_default();
    let kind = job.kind.clone();
    let name = job.name.clone();
    let request = api::ExplainRequest { kind, namespace: namespace.to_owned(), name };
    let explained = client.explain(request).await?;
    // Cancelled indexes leave gaps in the list of an array.
    let replica =
        if explained.array.is_none() { explained.replicas.into_iter().nth(rank) } else { None };

    // The coordinator may no longer list a replica that has ended, so fall back to the pod's name.
    let suffix = target.name.strip_prefix(&format!("{}-", job.name)).map(str::to_owned);
    let suffix = suffix.map(|suffix| match suffix.parse::<u32>() {
        // A bare number would select an index, which need not be the pod's position.
        Ok(position) => format!("pod-{position}"),
        Err(_) => suffix,
    });
    Ok(replica.map(|replica| replica.name).or(suffix).map(|replica| (job, replica)))
}

/// Prints the output of the run that the job has replaced.
fn print_replaced_run(global: &Global, args: &Logs, name: &str) -> Result<ExitCode, Failure> {
    match RunHistory::of(global, &global.namespace, name)?.last()? {
        Some(file) => print_saved_log(args, &format!("the run before {name}"), &file),
        None => {
            let message = format!("{name} was neither restarted nor run before");
            Err(Failure::refused(ErrorCode::NOT_FOUND, message))
        }
    }
}

/// Prints the output of a run whose job is gone.
fn print_saved_log(args: &Logs, run_label: &str, file: &Path) -> Result<ExitCode, Failure> {
    if !args.replicas.is_empty() || args.tail.is_some() || args.timestamps {
        let file = file.display();
        let message = format!("the job of {run_label} is gone; its whole output is in {file}");
        return Err(Failure::usage(message));
    }
    // A closed pipe is not an error.
    let _ = std::io::copy(&mut std::fs::File::open(file)?, &mut std::io::stdout().lock());
    Ok(ExitCode::SUCCESS)
}
