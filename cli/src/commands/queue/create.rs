//! `muster queue create`

use std::path::PathBuf;
use std::process::ExitCode;

use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, Team};
use muster_model::annotations::{
    DEFAULT_RUN_TIME, MAX_GPUS_PER_USER, MAX_RUN_TIME, MAX_RUNNING_JOBS_PER_USER,
    MAX_WAITING_JOBS_PER_USER,
};
use muster_model::queues::{DEFAULT_QUEUE, Quota};
use muster_model::{Namespace, ResourceName};
use serde_json::json;

use super::args::CreateQueue;
use super::report::{print_results, result};
use super::resources::{metadata, objects, refuse_queue_of_team};
use crate::args::{Format, Global};
use crate::cluster::submit::{ApplyOptions, outcome_word, refused, show_warnings, submit};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{line, print_message, print_value};

pub(super) async fn run(
    global: &Global,
    args: &CreateQueue,
    namespace: &str,
    format: Format,
) -> Result<ExitCode, Failure> {
    Namespace::new(namespace).map_err(|error| {
        Failure::usage(format!("the team's namespace: {error}; name another one with --namespace"))
    })?;
    let mut team = team(args, namespace);
    if args.dry_run {
        return print_manifests(&team, format);
    }

    let client = connect(global)?;
    let queues = objects(&client, CLUSTER_QUEUES, "").await?;
    let mut existing = queues.iter().filter(|queue| metadata(queue, "name") == args.name);
    existing.try_for_each(refuse_queue_of_team)?;

    let locals = objects(&client, LOCAL_QUEUES, namespace).await?;
    let default = locals.iter().find(|local| metadata(local, "name") == DEFAULT_QUEUE);
    if default.is_some_and(|local| local["spec"]["clusterQueue"] != args.name) {
        team.local_name = Some(args.name.clone());
    }

    let mut manifests = team.manifests();
    // The owner may have changed the flavor, which other queues share.
    let flavors = objects(&client, "resourceflavors", "").await?;
    if flavors.iter().any(|flavor| metadata(flavor, "name") == metadata(&manifests[0], "name")) {
        manifests.remove(0);
    }

    let manifest = Manifest {
        name: format!("queue {}", args.name),
        bytes: manifests.iter().flat_map(|object| format!("{object}\n").into_bytes()).collect(),
        directory: PathBuf::new(),
        folder: None,
    };

    let reply = submit(&client, &manifest, namespace, ApplyOptions::default()).await?;
    if !reply.refused.is_empty() {
        return Err(refused(&manifest, &reply.refused));
    }

    let mut results = Vec::new();
    for applied in reply.applied {
        show_warnings(&applied);
        let outcome = outcome_word(&applied);
        results.push(result(&applied.r#ref.unwrap_or_default(), outcome));
    }

    if let Some(name) = &team.local_name {
        print_message(format!(
            "namespace {namespace} already has a default queue; jobs use this one with `muster run \
             --queue {name}`"
        ));
    }

    print_results(results, format)
}

fn team(args: &CreateQueue, namespace: &str) -> Team {
    let hard = |nominal| Quota { nominal, ..Quota::default() };
    let gpus = |nominal| Quota { nominal, borrowing_limit: args.borrow, lending_limit: args.lend };
    let quotas = [
        (ResourceName::nvidia_gpu(), args.gpus.map(gpus)),
        (ResourceName::cpu(), args.cpus.map(hard)),
        (ResourceName::memory(), args.memory.map(hard)),
    ];
    let text = |count: Option<u32>| count.map(|count| count.to_string());
    let annotations = [
        (DEFAULT_RUN_TIME, args.default_run_time.clone()),
        (MAX_RUN_TIME, args.max_run_time.clone()),
        (MAX_GPUS_PER_USER, text(args.max_gpus_per_user)),
        (MAX_RUNNING_JOBS_PER_USER, text(args.max_running_jobs_per_user)),
        (MAX_WAITING_JOBS_PER_USER, text(args.max_waiting_jobs_per_user)),
    ];
    Team {
        name: args.name.clone(),
        namespace: namespace.to_owned(),
        local_name: None,
        cohort: (!args.no_cohort).then(|| args.cohort.clone()),
        quotas: quotas.into_iter().filter_map(|(name, quota)| Some((name, quota?))).collect(),
        weight: args.weight.clone(),
        annotations: annotations
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
            .collect(),
    }
}

fn print_manifests(team: &Team, format: Format) -> Result<ExitCode, Failure> {
    let manifests = team.manifests();
    if format == Format::Json {
        print_value(&json!({"apiVersion": "v1", "kind": "List", "items": manifests}), format)?;
        return Ok(ExitCode::SUCCESS);
    }
    for manifest in &manifests {
        line("---");
        print_value(manifest, Format::Yaml)?;
    }
    Ok(ExitCode::SUCCESS)
}
