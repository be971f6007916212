//! Sends replica logs to the coordinator.

use std::io;
use std::sync::Arc;

use muster_model::{Generation, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::call_output::Body as Output;
use tokio::sync::mpsc;

use crate::runtime::{Entry, LogQuery, Runtime, Stream};

const MAX_LINES_PER_MESSAGE: usize = 512;

/// Sends a log until it ends or the caller disconnects.
pub(super) async fn send(
    call: wire::LogCall,
    runtime: Arc<dyn Runtime>,
    outputs: mpsc::Sender<Output>,
) -> io::Result<()> {
    let query = LogQuery {
        follow: call.follow,
        tail: call.tail,
        container: call.container,
        ..query(call.job_uid, &call.replica, call.generation)
    };
    let mut log = runtime.logs(&query).map_err(io::Error::other)?;
    let send = |lines| outputs.send(Output::Lines(wire::LogLines { lines }));
    while let Some(chunk) = log.next().await.map_err(io::Error::other)? {
        if chunk.missing_bytes > 0 {
            send(vec![gap(chunk.missing_bytes, chunk.entries.first())])
                .await
                .map_err(io::Error::other)?;
        }
        for entries in chunk.entries.chunks(MAX_LINES_PER_MESSAGE) {
            send(entries.iter().map(line).collect()).await.map_err(io::Error::other)?;
        }
    }
    Ok(())
}

/// Selects the whole log of a replica in one generation. Generation 0 is the latest.
pub(super) fn query(job_uid: String, replica: &str, generation: u32) -> LogQuery {
    let generation = (generation > 0).then_some(Generation(generation));
    LogQuery { generation, ..LogQuery::whole(Uid(job_uid), replica) }
}

/// Builds the placeholder for lines that log rotation deleted before they were read.
fn gap(bytes: u64, next: Option<&Entry>) -> wire::LogLine {
    let text = format!(
        "muster: about {} MB of this log are missing here: it outgrew the node's limit \
         (--log-limit)",
        bytes.div_ceil(1_000_000)
    );
    wire::LogLine {
        time_ns: next.map_or(0, |entry| entry.stamp.0),
        stderr: true,
        text: text.into_bytes().into(),
        ..wire::LogLine::default()
    }
}

fn line(entry: &Entry) -> wire::LogLine {
    let source = match (&entry.container, entry.local_rank) {
        (Some(container), Some(rank)) => format!("{container}.{rank}"),
        (Some(container), None) => container.clone(),
        (None, Some(rank)) => rank.to_string(),
        (None, None) => String::new(),
    };
    wire::LogLine {
        time_ns: entry.stamp.0,
        stderr: entry.stream == Stream::Stderr,
        text: entry.text.clone().into(),
        partial: !entry.whole,
        source,
    }
}
