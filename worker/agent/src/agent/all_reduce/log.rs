//! Reads NCCL's log, which is the only place where it names the network that it has chosen.

use std::io;
use std::time::Duration;

use muster_agent_core::launch::value_of;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::ChildStdout;
use tokio::sync::watch;

const INFO_MARK: &str = " NCCL INFO ";
const NETWORK_MARK: &str = " NCCL INFO Using network ";
/// NCCL's name for TCP.
const SOCKETS: &str = "Socket";
/// The line is written before the process replies. It is missing only if the user has sent the log
/// to a file, or has turned off its subsystem `INIT`.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(1);

/// The variables that make NCCL name its network, for a user who has not asked for its details.
pub(super) const VARIABLES: [(&str, &str); 2] =
    [("NCCL_DEBUG", "INFO"), ("NCCL_DEBUG_SUBSYS", "INIT")];

/// Whether the job's or else the agent's variables ask for the details of NCCL's log.
pub(super) fn is_verbose(job: &[(String, String)], agent: &[(String, String)]) -> bool {
    let level = value_of(job, "NCCL_DEBUG").or_else(|| value_of(agent, "NCCL_DEBUG"));
    level.is_some_and(|level| matches!(&*level.to_uppercase(), "INFO" | "ABORT" | "TRACE"))
}

/// Copies the log to the agent's, with the details only if `is_verbose`.
pub(super) async fn read(
    output: ChildStdout,
    is_verbose: bool,
    network: watch::Sender<Option<String>>,
) -> io::Result<()> {
    let mut lines = BufReader::new(output).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        let line = String::from_utf8_lossy(&line);
        if let Some((_, name)) = line.split_once(NETWORK_MARK) {
            network.send_replace(Some(name.trim().to_owned()));
        }
        if is_verbose || !(line.contains(INFO_MARK) || line.is_empty()) {
            tracing::info!(%line, "NCCL");
        }
    }
    Ok(())
}

/// Says how NCCL reaches other nodes. `has_rdma` is whether this one has an RDMA port with a link.
pub(super) async fn describe_network(
    mut network: watch::Receiver<Option<String>>,
    has_rdma: bool,
) -> Option<String> {
    let named = tokio::time::timeout(NETWORK_TIMEOUT, network.wait_for(Option::is_some)).await;
    let name = named.ok()?.ok()?.clone()?;
    let warning = if has_rdma && name == SOCKETS {
        ", which is much slower than the RDMA ports; run `muster doctor` there"
    } else {
        ""
    };
    Some(format!("NCCL's network is {name}{warning}"))
}
