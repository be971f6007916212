//! `muster logs` for an InferenceService.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use tokio::task::JoinSet;

use super::args::Logs;
use crate::args::Global;
use crate::exit::Failure;
use crate::inference::{fetch, replicas};
use crate::jobs::log_stream::{self, Printed};
use crate::output::{LogFormatter, print_message};
use crate::target::Target;

/// How often `muster logs --follow` looks for new replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the logs of a service's replicas. `args.replicas` selects those whose names contain one
/// of them.
pub(super) async fn logs(
    client: &Client,
    global: &Global,
    target: &Target,
    args: &Logs,
) -> Result<ExitCode, Failure> {
    fetch(client, global, target).await?;
    let mut seen = BTreeSet::new();
    let mut readers: JoinSet<Result<Printed, Failure>> = JoinSet::new();
    let mut has_output = false;
    loop {
        for pod in replicas(client, global, &target.name).await? {
            let is_selected = args.replicas.is_empty()
                || args.replicas.iter().any(|part| pod.name.contains(part.as_str()));
            if !is_selected || !seen.insert(pod.uid) {
                continue;
            }

            let job = Target { kind: pod.kind, name: pod.name };
            let generation = match args.generation {
                None if args.previous => {
                    log_stream::previous_generation(client, &global.namespace, &job).await?
                }
                given => given.or(Some(0)),
            };

            let Some(generation) = generation else { continue };
            let formatter = LogFormatter::new(args.timestamps, None).with_name(job.name.clone());
            let request = api::LogsRequest {
                kind: job.kind,
                namespace: global.namespace.clone(),
                name: job.name,
                replicas: Vec::new(),
                follow: args.follow,
                tail: args.tail,
                generation,
            };

            let client = client.clone();
            readers.spawn(async move { log_stream::print(&client, request, formatter).await });
            // Without --follow, each log is printed whole before the next.
            while !args.follow
                && let Some(Ok(printed)) = readers.join_next().await
            {
                match printed {
                    Ok(Printed::Interrupted) => return Ok(ExitCode::SUCCESS),
                    Ok(printed) => has_output |= printed == Printed::All,
                    Err(failure) => print_message(failure.to_string()),
                }
            }
        }

        if !args.follow {
            break;
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            Some(Ok(Ok(Printed::Interrupted))) = readers.join_next() => {
                return Ok(ExitCode::SUCCESS);
            }
        }
    }

    if seen.is_empty() {
        let name = &target.name;
        print_message(format!("{name} has no such replica now; `muster explain {name}` says why"));
    } else if !has_output {
        print_message("no output");
    }

    Ok(ExitCode::SUCCESS)
}
