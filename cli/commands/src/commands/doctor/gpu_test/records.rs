//! Reads the output of the test's ranks: the records of its script, and NCCL's log.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

const RECORD_PREFIX: &str = "gpu-test record: ";
/// How many of the last lines are kept for the report.
const MAX_LINES: usize = 1000;

/// What a rank has printed. Times are seconds on the clock of its node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub(super) enum Record {
    Started(Start),
    Device { rank: usize, model: String, cuda: String, nccl: String, driver: Option<String> },
    Waiting { rank: usize },
    Killed { rank: usize, step: u64, checkpoint: u64, time: f64 },
    Resumed { rank: usize, step: u64, time: f64 },
    Finished { rank: usize, weights: String },
    Connected { rank: usize },
    Checked { rank: usize, check: String, holds: bool },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Start {
    pub(super) rank: usize,
    pub(super) node: String,
    pub(super) kernel: String,
    pub(super) torch: String,
    pub(super) restarted: bool,
    /// Whether the process is older than the kill.
    pub(super) warm: bool,
    /// How many device files of cards the rank may open.
    pub(super) open_cards: u32,
    pub(super) closed_cards: u32,
}

#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Output {
    pub(super) records: Vec<Record>,
    /// The transports that NCCL has connected ranks with, such as `P2P/CUMEM`.
    pub(super) transports: BTreeSet<String>,
    pub(super) lines: VecDeque<String>,
}

impl Output {
    pub(super) fn add_line(&mut self, source: &str, text: &str) {
        if let Some((_, json)) = text.split_once(RECORD_PREFIX)
            && let Ok(record) = serde_json::from_str(json)
        {
            self.records.push(record);
            return;
        }

        self.transports.extend(transport(text));
        if self.lines.len() == MAX_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(format!("[{source}] {text}"));
    }

    pub(super) fn starts(&self) -> impl Iterator<Item = &Start> {
        self.records.iter().filter_map(|record| match record {
            Record::Started(start) => Some(start),
            _ => None,
        })
    }

    /// The digest of the weights of each rank that has finished.
    pub(super) fn weights(&self) -> Vec<&str> {
        let weights = self.records.iter().filter_map(|record| match record {
            Record::Finished { weights, .. } => Some(weights.as_str()),
            _ => None,
        });
        weights.collect()
    }
}

/// Returns the transport that a line of NCCL's log names, without the numbers of devices. The
/// formats are those of `p2p.cc`, `shm.cc` and `net.cc` in NCCL's `src/transport`.
fn transport(line: &str) -> Option<String> {
    let (_, channel) = line.split_once(" NCCL INFO Channel ")?;
    let (_, name) = channel.split_once(" via ")?;
    // RCCL appends the address and the size of the communicator.
    let name = name.split_once(" comm ").map_or(name, |(name, _)| name);
    let is_number = |part: &str| part.starts_with(|first: char| first.is_ascii_digit());
    let parts: Vec<&str> = name.trim().split('/').filter(|part| !is_number(part)).collect();
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transports_are_read_from_the_log_of_nccl() {
        for (message, expected) in [
            ("Channel 00/0 : 0[0] -> 1[1] via P2P/CUMEM/read", Some("P2P/CUMEM/read")),
            ("Channel 01/0 : 0[0] -> 1[1] via P2P/direct pointer", Some("P2P/direct pointer")),
            ("Channel 00/0 : 0[0] -> 1[5] via P2P/indirect/2[4]", Some("P2P/indirect")),
            ("Channel 00 : 1[1] -> 0[0] via SHM/direct", Some("SHM/direct")),
            ("Channel 00/0 : 0[0] -> 1[0] [send] via NET/IB/2(3)/GDRDMA", Some("NET/IB/GDRDMA")),
            ("Channel 00/0 : 1[0] -> 0[0] [receive] via NET/Socket/0", Some("NET/Socket")),
            ("Channel 00 : 0[c1] -> 1[c5] via P2P/IPC comm 0x7f3c nRanks 02", Some("P2P/IPC")),
            ("Channel 00/02 : 0 1", None),
            // NCCL prints this even if no channel uses the network.
            ("Using network IB", None),
        ] {
            let line = format!("gpu1:412:530 [0] NCCL INFO {message}");
            assert_eq!(transport(&line).as_deref(), expected, "{message}");
        }
    }
}
