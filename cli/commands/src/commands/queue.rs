//! `muster queue`

pub(crate) mod args;
mod capacity;
mod create;
mod list;
mod models;
pub(super) mod options;
mod replay;
mod report;
mod resources;
pub(super) mod update;

use std::process::ExitCode;

use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, QueueRow};
use muster_model::ObjectMeta;

use self::args::{Queue, QueueCommand};
use self::report::{print_results, result};
use self::resources::{objects, refuse_queue_of_team};
use crate::args::{Format, Global};
use crate::cluster::deletion::{DeleteOptions, delete};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::print_message;
use crate::runtime;
use crate::target::{Target, get_request};

pub(super) fn run(global: &Global, args: &Queue) -> Result<ExitCode, Failure> {
    match &args.command {
        None | Some(QueueCommand::List) => runtime::client(list::run(global, args.output)),
        Some(QueueCommand::Create(queue)) => {
            let namespace = if args.has_namespace { &global.namespace } else { &queue.name };
            runtime::client(create::create(global, queue, namespace, args.output))
        }
        Some(QueueCommand::Update(queue)) => {
            runtime::client(create::change(global, queue, args.output))
        }
        Some(QueueCommand::Gpus) => runtime::client(capacity::run(global, args.output)),
        Some(QueueCommand::Delete { name }) => runtime::client(remove(global, name, args.output)),
        Some(QueueCommand::Replay(trace)) => replay::run(trace, args.output),
    }
}

/// Deletes a ClusterQueue and the LocalQueues that name it.
async fn remove(global: &Global, name: &str, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let request = get_request(CLUSTER_QUEUES, &global.namespace, name);

    let queue = decode(&client.get(request).await?.json)?;
    refuse_queue_of_team(&queue)?;
    let QueueRow { running, waiting, .. } = QueueRow::of(&queue);
    let mut locals = objects(&client, LOCAL_QUEUES, "").await?;
    locals.retain(|local| local["spec"]["clusterQueue"] == name);

    let locals = locals.iter().map(|local| (LOCAL_QUEUES, local));
    let mut results = Vec::new();
    // The ClusterQueue goes last, so that an interrupted command can be repeated.
    for (resource, object) in locals.chain([(CLUSTER_QUEUES, &queue)]) {
        let target = Target { kind: resource.to_owned(), name: object.name().to_owned() };
        let namespace = object.namespace().unwrap_or(&global.namespace);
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
