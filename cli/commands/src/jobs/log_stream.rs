//! Prints the logs of a job, and reconnects if the stream breaks.

use muster_client::{Client, Error, GangStage, JobPhases, api};

use super::printed::PrintedLines;
use crate::connect::RECONNECT_PAUSE;
use crate::exit::Failure;
use crate::output::{LogFormatter, print_message, write_stdout};
use crate::target::{Target, get_request};

/// How much of a log was printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Printed {
    /// It is empty.
    Nothing,
    All,
    /// The user interrupted the command, or standard output was closed.
    Interrupted,
}

/// Prints the logs of a job. When it follows them, it reconnects until the job ends.
pub(crate) async fn print(
    client: &Client,
    request: api::LogsRequest,
    formatter: LogFormatter,
) -> Result<Printed, Failure> {
    // The handler stays installed, so Ctrl-C is lost whenever nothing waits for it.
    tokio::select! {
        printed = Box::pin(print_to_end(client, request, formatter)) => printed,
        _ = tokio::signal::ctrl_c() => Ok(Printed::Interrupted),
    }
}

async fn print_to_end(
    client: &Client,
    mut request: api::LogsRequest,
    formatter: LogFormatter,
) -> Result<Printed, Failure> {
    let mut reader = LogReader {
        formatter,
        has_output: false,
        generation: None,
        printed: PrintedLines::default(),
    };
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

/// Why reading ended.
enum End {
    /// The stream has ended.
    Logs,
    /// Standard output was closed.
    Reader,
}

/// Returns whether there will be no more output: the job has ended, or a specific generation was
/// requested.
async fn is_over(client: &Client, request: &api::LogsRequest) -> Result<bool, Failure> {
    if request.generation != 0 {
        return Ok(true);
    }
    let job = get_request(&request.kind, &request.namespace, &request.name);
    match client.get(job).await {
        Ok(object) => {
            let summary = object.summary.unwrap_or_default();
            Ok(summary.is_finished() && summary.gang_stage() == Some(GangStage::Released))
        }
        Err(error) if error.is_not_found() => Ok(true),
        Err(error) => Err(error.into()),
    }
}

struct LogReader {
    formatter: LogFormatter,
    has_output: bool,
    /// The latest one that a chunk has had.
    generation: Option<u32>,
    printed: PrintedLines,
}

impl LogReader {
    /// Prints until the logs end, or until standard output is closed.
    async fn read(&mut self, client: &Client, request: &api::LogsRequest) -> Result<End, Error> {
        let mut stream = client.logs(request.clone()).await?;
        loop {
            let Some(mut chunk) = stream.next().await? else { return Ok(End::Logs) };
            // The indexes of an array start independently of each other.
            if chunk.index.is_none() && self.generation.is_some_and(|it| it < chunk.generation) {
                print_message(format!("job \"{}\" has restarted", request.name));
            }
            self.generation = self.generation.max(Some(chunk.generation));

            self.printed.skip_printed(&mut chunk);
            self.has_output |= !chunk.lines.is_empty();
            if !write_stdout(&self.formatter.format_chunk(&chunk)) {
                return Ok(End::Reader);
            }
        }
    }
}

/// Returns the generation before the current one, if there is one.
pub(crate) async fn previous_generation(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<Option<u32>, Failure> {
    let request = get_request(&target.kind, namespace, &target.name);
    let summary = client.get(request).await?.summary.unwrap_or_default();
    // A job that has gone back to the queue has not begun its second generation yet.
    if summary.generation == 1 && summary.phase == muster_model::JobPhase::Queued.as_str() {
        return Ok(Some(1));
    }
    Ok(summary.generation.checked_sub(1).filter(|before| *before > 0))
}
