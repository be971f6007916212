//! `muster queue create` and `muster queue update`

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, Team};
use muster_model::queues::DEFAULT_QUEUE;
use muster_model::{MetaField, Namespace, ObjectMeta};
use serde_json::{Value, json};

use super::args::NamedQueue;
use super::options::Gpus;
use super::report::{print_results, result};
use super::resources::objects;
use super::update::{Draft, subject, update};
use crate::args::{Format, Global};
use crate::cluster::objects::{find, parse, request, write};
use crate::cluster::submit::{ApplyOptions, outcome_word};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};
use crate::target::reference_to;

/// The cohort of a new queue.
const DEFAULT_COHORT: &str = "shared";

pub(super) async fn create(
    global: &Global,
    args: &NamedQueue,
    namespace: &str,
    format: Format,
) -> Result<ExitCode, Failure> {
    Namespace::new(namespace).map_err(|error| {
        Failure::usage(format!("the team's namespace: {error}; name another one with --namespace"))
    })?;
    let name = args.name.as_str();
    let team = Team { name, namespace };
    if args.dry_run {
        let has_models = matches!(args.options.gpus, Some(Gpus::ByModel(_)));
        let client = has_models.then(|| connect(global)).transpose()?;
        let mut manifests = new_queue(client.as_ref(), team, args).await?;
        manifests.push(team.local_queue());
        return print_manifests(&manifests, format);
    }

    let client = connect(global)?;
    let locals = objects(&client, LOCAL_QUEUES, namespace).await?;
    let default = locals.iter().find(|local| local.name() == DEFAULT_QUEUE);
    let has_other_default = default.is_some_and(|local| local["spec"]["clusterQueue"] != name);
    let mut local_queue = team.local_queue();
    if has_other_default {
        local_queue.set_meta(MetaField::Name, name);
    }

    let mut applied = Vec::new();
    let mut manifests = Vec::new();
    if find(&client, CLUSTER_QUEUES, name).await?.is_some() {
        let updated = update(&client, name, &args.options).await?;
        updated.report_removed();
        applied = updated.applied;
    } else {
        manifests = new_queue(Some(&client), team, args).await?;
    }
    // Applying an existing LocalQueue would remove its annotations and its owner.
    let is_stored =
        |local: &Value| local.name() == local_queue.name() && local["spec"]["clusterQueue"] == name;
    let mut unchanged = None;
    if locals.iter().any(is_stored) {
        unchanged = Some(reference_to("LocalQueue", namespace, local_queue.name()));
    } else {
        manifests.push(local_queue);
    }
    if !manifests.is_empty() {
        applied.extend(write(&client, &subject(name), &manifests, ApplyOptions::default()).await?);
    }

    if has_other_default {
        print_message(format!(
            "namespace {namespace} already has a default queue; jobs use this one with `muster run \
             --queue {name}`"
        ));
    }
    let mut results = results_of(applied);
    results.extend(unchanged.map(|object| result(&object, "unchanged")));
    print_results(results, format)
}

pub(super) async fn change(
    global: &Global,
    args: &NamedQueue,
    format: Format,
) -> Result<ExitCode, Failure> {
    if args.options.is_empty() {
        return Err(Failure::usage("name what to change, such as --gpus 8; --help lists all"));
    }

    let client = connect(global)?;
    if args.dry_run {
        let queue = parse(&client.get(request(CLUSTER_QUEUES, &args.name)).await?)?;
        let draft = Draft::new(Some(&client), queue, &args.options).await?;
        let mut manifests = draft.flavors;
        manifests.extend(draft.profile);
        manifests.push(draft.queue);
        return print_manifests(&manifests, format);
    }

    let updated = update(&client, &args.name, &args.options).await?;
    updated.report_removed();
    print_results(results_of(updated.applied), format)
}

/// Returns the missing flavors and the ClusterQueue of a queue that does not exist yet.
async fn new_queue(
    client: Option<&Client>,
    team: Team<'_>,
    args: &NamedQueue,
) -> Result<Vec<Value>, Failure> {
    if !args.options.has_quota() {
        return Err(Failure::usage("a new queue needs a quota: add --gpus, --cpus or --memory"));
    }
    let options = args.options.or_in_cohort(DEFAULT_COHORT);
    let draft = Draft::new(client, team.cluster_queue(), &options).await?;
    let mut manifests = draft.flavors;
    manifests.push(draft.queue);
    Ok(manifests)
}

fn results_of(applied: Vec<api::Applied>) -> Vec<Value> {
    let mut results = Vec::new();
    for object in applied {
        let outcome = outcome_word(&object);
        results.push(result(&object.r#ref.unwrap_or_default(), outcome));
    }
    results
}

fn print_manifests(manifests: &[Value], format: Format) -> Result<ExitCode, Failure> {
    if format == Format::Json {
        print_value(&json!({"apiVersion": "v1", "kind": "List", "items": manifests}), format)?;
        return Ok(ExitCode::SUCCESS);
    }
    for manifest in manifests {
        line("---");
        print_value(manifest, Format::Yaml)?;
    }
    Ok(ExitCode::SUCCESS)
}
