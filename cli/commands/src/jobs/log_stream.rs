//! Prints the logs of a job, and reconnects if the stream breaks.

use std::collections::BTreeSet;

use muster_client::{Client, Error, GangStage, JobPhases, api};

use super::printed::PrintedLines;
use crate::broken_streams::Breaks;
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
    request: api::LogsRequest,
    formatter: LogFormatter,
) -> Result<Printed, Failure> {
    let mut reader = LogReader {
        job: request.name.clone(),
        formatter,
        has_output: false,
        generation: None,
        printed: PrintedLines::default(),
    };
    let end = if request.follow {
        reader.follow(client, request).await?
    } else {
        reader.read_once(client, &request).await?
    };

    Ok(match end {
        End::Reader => Printed::Interrupted,
        End::Logs if reader.has_output => Printed::All,
        End::Logs => Printed::Nothing,
    })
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
    job: String,
    formatter: LogFormatter,
    has_output: bool,
    /// The latest one that a chunk has had.
    generation: Option<u32>,
    printed: PrintedLines,
}

impl LogReader {
    async fn follow(
        &mut self,
        client: &Client,
        mut request: api::LogsRequest,
    ) -> Result<End, Failure> {
        let mut last_error = String::new();
        loop {
            match self.print_stream(client, &request).await {
                Ok(End::Reader) => return Ok(End::Reader),
                // A coordinator that shuts down also ends its streams.
                Ok(End::Logs) if is_over(client, &request).await? => return Ok(End::Logs),
                Ok(End::Logs) => {}
                Err(error) if error.is_transient() => {
                    let text = format!("{error}; the ranks keep running, retrying");
                    if text != last_error {
                        print_message(&text);
                        last_error = text;
                    }
                }
                Err(error) => return Err(error.into()),
            }
            // Read everything again; lines that were printed are skipped.
            request.tail = None;
            self.printed.rewind();
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Prints until the stream ends, or until standard output is closed.
    async fn print_stream(
        &mut self,
        client: &Client,
        request: &api::LogsRequest,
    ) -> Result<End, Error> {
        let mut stream = client.logs(request.clone()).await?;
        while let Some(chunk) = stream.next().await? {
            if !self.print_chunk(chunk) {
                return Ok(End::Reader);
            }
        }
        Ok(End::Logs)
    }

    /// Prints what the logs have now.
    async fn read_once(
        &mut self,
        client: &Client,
        request: &api::LogsRequest,
    ) -> Result<End, Failure> {
        let mut breaks = Breaks::default();
        loop {
            let mut stream = client.logs(request.clone()).await?;
            let mut unfinished = BTreeSet::new();
            // The next stream may begin at later lines, so a tail is printed only once it is whole.
            let mut tail = Vec::new();
            let error = loop {
                let chunk = match stream.next().await {
                    Ok(Some(chunk)) => chunk,
                    end => break end.err(),
                };
                let log = (chunk.replica.clone(), chunk.generation);
                if chunk.ended {
                    unfinished.remove(&log);
                } else {
                    unfinished.insert(log);
                }

                if request.tail.is_some() {
                    tail.push(chunk);
                } else if !self.print_chunk(chunk) {
                    return Ok(End::Reader);
                }
            };

            match error {
                Some(error) if error.is_transient() => breaks.after_error(error).await?,
                None if !unfinished.is_empty() => breaks.after_early_end("the log").await?,
                _ => {
                    if !tail.into_iter().all(|chunk| self.print_chunk(chunk)) {
                        return Ok(End::Reader);
                    }
                    return error.map_or(Ok(End::Logs), |error| Err(error.into()));
                }
            }
            self.printed.rewind();
        }
    }

    /// Returns false if standard output is closed.
    fn print_chunk(&mut self, mut chunk: api::LogChunk) -> bool {
        // The indexes of an array start independently of each other.
        if chunk.index.is_none() && self.generation.is_some_and(|it| it < chunk.generation) {
            print_message(format!("job \"{}\" has restarted", self.job));
        }
        self.generation = self.generation.max(Some(chunk.generation));

        self.printed.skip_printed(&mut chunk);
        self.has_output |= !chunk.lines.is_empty();
        write_stdout(&self.formatter.format_chunk(&chunk))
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
