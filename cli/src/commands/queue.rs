//! `muster queue`

mod create;
mod list;
mod replay;

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, QueueRow};
use serde_json::{Value, json};

use super::delete::{DeleteOptions, delete};
use crate::args::{Format, Global, Queue, QueueCommand};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};
use crate::target::Target;

pub(super) fn run(global: &Global, args: &Queue) -> Result<ExitCode, Failure> {
    match &args.command {
        None | Some(QueueCommand::List) => super::client(list::run(global, args.output)),
        Some(QueueCommand::Create(queue)) => {
            let namespace = if args.has_namespace { &global.namespace } else { &queue.name };
            super::client(create::run(global, queue, namespace, args.output))
        }
        Some(QueueCommand::Delete { name }) => super::client(remove(global, name, args.output)),
        Some(QueueCommand::Replay(trace)) => replay::run(trace, args.output),
    }
}

/// Lists the objects of a resource. An empty namespace means all.
async fn objects(
    client: &Client,
    resource: &str,
    namespace: &str,
) -> Result<Vec<Value>, muster_client::Error> {
    let kind = resource.to_owned();
    let namespace = namespace.to_owned();
    let reply = client.list(api::ListRequest { kind, namespace, ..Default::default() }).await?;
    Ok(reply.items.iter().filter_map(|item| serde_json::from_slice(&item.json).ok()).collect())
}

fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

/// A team's controller restores its queue, and the team's jobs would have no quota meanwhile.
fn refuse_queue_of_team(queue: &Value) -> Result<(), Failure> {
    let mut owners = queue["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let Some(team) = owners.find(|owner| owner["kind"] == "Profile") else { return Ok(()) };
    let name = metadata(queue, "name");
    let team = team["name"].as_str().unwrap_or_default();
    Err(Failure::usage(format!(
        "the queue {name} belongs to the team {team}; change its GPUs with `muster team update \
         {team}`, and its other settings with `kubectl edit clusterqueue {name}`"
    )))
}

/// Deletes a ClusterQueue and the LocalQueues that name it.
async fn remove(global: &Global, name: &str, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let request = api::GetRequest {
        kind: CLUSTER_QUEUES.to_owned(),
        namespace: global.namespace.clone(),
        name: name.to_owned(),
    };

    let queue = serde_json::from_slice(&client.get(request).await?.json).unwrap_or_default();
    refuse_queue_of_team(&queue)?;
    let QueueRow { running, waiting, .. } = QueueRow::of(&queue);
    let mut locals = objects(&client, LOCAL_QUEUES, "").await?;
    locals.retain(|local| local["spec"]["clusterQueue"] == name);

    let locals = locals.iter().map(|local| (LOCAL_QUEUES, local));
    let mut results = Vec::new();
    // The ClusterQueue goes last, so that an interrupted command can be repeated.
    for (resource, object) in locals.chain([(CLUSTER_QUEUES, &queue)]) {
        let target =
            Target { kind: resource.to_owned(), name: metadata(object, "name").to_owned() };
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or(&global.namespace);
        let deleted = delete(&client, namespace, &target, DeleteOptions::default()).await?;
        results.push(result(&deleted, "deleted"));
    }

    if running + waiting > 0 {
        print_message(format!(
            "warning: the queue had {running} running and {waiting} waiting jobs. Running jobs \
             continue. Waiting jobs start without a quota, unless they name the queue and other \
             queues exist"
        ));
    }

    print_results(results, format)
}

fn result(object: &api::Ref, outcome: &str) -> Value {
    json!({
        "kind": object.kind,
        "namespace": object.namespace,
        "name": object.name,
        "outcome": outcome,
    })
}

fn print_results(results: Vec<Value>, format: Format) -> Result<ExitCode, Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        print_value(&results.into(), format)?;
        return Ok(ExitCode::SUCCESS);
    }
    for result in &results {
        let text = |field: &str| result[field].as_str().unwrap_or_default();
        let name = format!("{}/{}", text("kind").to_lowercase(), text("name"));
        line(match (format, text("namespace")) {
            (Format::Name, _) => name,
            (_, "") => format!("{name} {}", text("outcome")),
            (_, namespace) => format!("{name} {} in namespace {namespace}", text("outcome")),
        });
    }
    Ok(ExitCode::SUCCESS)
}
