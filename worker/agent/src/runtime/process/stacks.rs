//! Collects the stack traces of training processes from their shims.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use muster_model::{JobId, Rank, RankStacks};
use muster_shim::machine::socket;
use muster_shim::protocol::MAX_LINE_BYTES;
use muster_shim::record::{TRAINING_DIR, TRAINING_SOCKET};

use super::shared::Shared;

/// This is longer than the time that a shim waits for a process.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) fn collect(shared: &Shared, job: JobId) -> BTreeMap<Rank, Vec<RankStacks>> {
    let replicas = shared.directories().into_iter().filter(|((id, _), _)| id.job == job);
    // Send all requests before waiting for any reply.
    let requests: Vec<_> =
        replicas.map(|((id, _), path)| (id.rank, request_stacks(&path))).collect();
    let read = |stream: UnixStream| {
        serde_json::from_reader(BufReader::new(stream.take(MAX_LINE_BYTES as u64))).ok()
    };
    requests.into_iter().filter_map(|(rank, stream)| Some((rank, read(stream.ok()?)?))).collect()
}

fn request_stacks(directory: &Path) -> io::Result<UnixStream> {
    let mut stream = socket::connect_untrusted(directory, TRAINING_DIR, TRAINING_SOCKET)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.write_all(b"{\"stacks\":{}}\n")?;
    Ok(stream)
}
