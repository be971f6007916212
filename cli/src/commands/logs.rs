//! `muster logs`

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, Error, api};
use muster_kinds::serving::SERVICES;
use muster_kinds::{Resource, Source};
use muster_model::ErrorCode;
use muster_model::annotations::RANK;
use serde_json::Value;

use super::inference;
use super::printed::PrintedLines;
use super::run::RunHistory;
use super::runs::{self, LastRun};
use crate::args::{Global, Logs};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{LogFormatter, print_message};
use crate::target::Target;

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
        return inference::logs(&client, global, &target, args).await;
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

/// How much of a log was printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Printed {
    /// It is empty.
    Nothing,
    All,
    /// The user interrupted the command, or standard output was closed.
    Interrupted,
}

/// Prints the logs of a job. When it follows them, it reconnects until the job ends.
pub(super) async fn print(
    client: &Client,
    mut request: api::LogsRequest,
    formatter: LogFormatter,
) -> Result<Printed, Failure> {
    let mut reader = LogReader { formatter, has_output: false, printed: PrintedLines::default() };
    let mut last_error = String::new();
    loop {
        match reader.read(client, &request).await {
            Ok(End::Reader) => return Ok(Printed::Interrupted),
            // A coordinator that shuts down also ends its streams.
            Ok(End::Logs) if !request.follow || is_over(client, &request).await? => break,
            Ok(End::Logs) => {
                request.tail = None;
                reader.printed.rewind();
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
            Err(error) if request.follow && error.is_transient() => {
                let text = format!("{error}; the ranks keep running, retrying");
                if text != last_error {
                    print_message(&text);
                    last_error = text;
                }
                // Read everything again; lines that were printed are skipped.
                request.tail = None;
                reader.printed.rewind();
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }

    Ok(if reader.has_output { Printed::All } else { Printed::Nothing })
}

/// The pause before reconnecting.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// Why reading ended.
enum End {
    /// The stream has ended.
    Logs,
    /// The user interrupted the command, or standard output was closed.
    Reader,
}

/// Returns whether there will be no more output: the job has ended, or a specific generation was
/// requested.
async fn is_over(client: &Client, request: &api::LogsRequest) -> Result<bool, Failure> {
    if request.generation != 0 {
        return Ok(true);
    }
    let kind = request.kind.clone();
    let namespace = request.namespace.clone();
    let job = api::GetRequest { kind, namespace, name: request.name.clone() };
    match client.get(job).await {
        Ok(object) => {
            let summary = object.summary.unwrap_or_default();
            Ok(matches!(&*summary.phase, "Succeeded" | "Failed")
                && summary.gang_phase == "Released")
        }
        Err(error) if error.is_not_found() => Ok(true),
        Err(error) => Err(error.into()),
    }
}

struct LogReader {
    formatter: LogFormatter,
    has_output: bool,
    printed: PrintedLines,
}

impl LogReader {
    /// Prints until the logs end, or until it is interrupted.
    async fn read(&mut self, client: &Client, request: &api::LogsRequest) -> Result<End, Error> {
        let mut stream = client.logs(request.clone()).await?;
        loop {
            let chunk = tokio::select! {
                chunk = stream.next() => chunk?,
                _ = tokio::signal::ctrl_c() => return Ok(End::Reader),
            };
            let Some(mut chunk) = chunk else { return Ok(End::Logs) };
            self.printed.skip_printed(&mut chunk);
            self.has_output |= !chunk.lines.is_empty();
            let mut out = std::io::stdout().lock();
            if out
                .write_all(&self.formatter.format_chunk(&chunk))
                .and_then(|()| out.flush())
                .is_err()
            {
                // A closed pipe, as in `muster logs ddp | head`.
                return Ok(End::Reader);
            }
        }
    }
}

/// Resolves a pod name to its job and replica, unless there is a job of that name.
async fn resolve_pod(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<Option<(Target, String)>, Failure> {
    let get = |kind: &str| {
        let kind = kind.to_owned();
        let namespace = namespace.to_owned();
        client.get(api::GetRequest { kind, namespace, name: target.name.clone() })
    };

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

    let pod: Value = serde_json::from_slice(&pod.json).unwrap_or_default();
    let owner = &pod["metadata"]["ownerReferences"][0];
    let rank = &pod["metadata"]["annotations"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let job = Target { kind: text(&owner["kind"]), name: text(&owner["name"]) };
    let rank = text(&rank[RANK]).parse::<usize>().unwrap_or_default();
    let kind = job.kind.clone();
    let name = job.name.clone();
    let request = api::ExplainRequest { kind, namespace: namespace.to_owned(), name };
    let replica = client.explain(request).await?.replicas.into_iter().nth(rank);

    // The coordinator may no longer list a replica that has ended, so fall back to the pod's name.
    let suffix = target.name.strip_prefix(&format!("{}-", job.name)).map(str::to_owned);
    Ok(replica.map(|replica| replica.name).or(suffix).map(|replica| (job, replica)))
}

/// Returns the generation before the current one, if there is one.
pub(super) async fn previous_generation(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<Option<u32>, Failure> {
    let request = api::GetRequest {
        kind: target.kind.clone(),
        namespace: namespace.to_owned(),
        name: target.name.clone(),
    };
    let generation = client.get(request).await?.summary.unwrap_or_default().generation;
    Ok(generation.checked_sub(1).filter(|before| *before > 0))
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
