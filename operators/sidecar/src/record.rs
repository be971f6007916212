//! The commit record: the list of kept checkpoints, which outlives the pods beside their files.
//!
//! A training process of rank 0 reads and writes it (`python/muster/_record.py`), because only the
//! program has the volume and the rights. It sends `loaded` first, and then answers each record
//! that it gets with `stored` or `failed`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use muster_model::Checkpoint;
use muster_shim::machine::socket;
use rustix::event::{PollFd, PollFlags};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::link::Lines;

const SOCKET: &str = "record";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    kept: Vec<Checkpoint>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Message {
    Loaded(Record),
    Stored {},
    Failed(String),
}

#[derive(Debug)]
pub(crate) struct RecordSocket {
    listener: UnixListener,
    writer: Option<Lines<UnixStream>>,
    disk: Disk,
}

/// What is known of the file.
#[derive(Debug)]
enum Disk {
    Unknown,
    Writing(Record),
    Holds(Record),
}

impl RecordSocket {
    pub(crate) fn listen(directory: &Path) -> Result<Self, Error> {
        let listen = || -> std::io::Result<UnixListener> {
            let listener = socket::listen(directory, SOCKET)?;
            fs::set_permissions(directory.join(SOCKET), Permissions::from_mode(0o666))?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        };
        let listener = listen().map_err(Error::io("create the socket for the commit record"))?;
        Ok(Self { listener, writer: None, disk: Disk::Unknown })
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = PollFd<'_>> {
        let writer = self.writer.iter().map(Lines::descriptor);
        writer.chain([PollFd::new(&self.listener, PollFlags::IN)])
    }

    /// Handles the writer's messages. Returns the checkpoints that a new writer has loaded.
    pub(crate) fn poll(&mut self) -> Result<Option<Vec<Checkpoint>>, Error> {
        if let Ok((stream, _)) = self.listener.accept() {
            self.writer = Some(Lines::new(stream));
            self.disk = Disk::Unknown;
        }
        let Some(writer) = &mut self.writer else { return Ok(None) };
        let mut loaded = None;
        writer.transfer();
        while let Some(line) = writer.next_line() {
            match serde_json::from_slice(&line).map_err(Error::DamagedRecord)? {
                Message::Loaded(record) => {
                    loaded = Some(record.kept.clone());
                    self.disk = Disk::Holds(record);
                }
                Message::Stored {} => {
                    if let Disk::Writing(record) = std::mem::replace(&mut self.disk, Disk::Unknown)
                    {
                        self.disk = Disk::Holds(record);
                    }
                }
                Message::Failed(reason) => return Err(Error::RecordNotStored(reason)),
            }
        }
        self.writer.take_if(|writer| !writer.is_open());
        Ok(loaded)
    }

    /// Returns whether the record on disk lists `kept`. Otherwise it is written as soon as
    /// possible.
    pub(crate) fn store(&mut self, kept: &[Checkpoint]) -> bool {
        let Disk::Holds(stored) = &self.disk else { return false };
        // Every generation verifies the checkpoints again.
        let undamaged = |checkpoint: &Checkpoint| Checkpoint { damage: None, ..checkpoint.clone() };
        let record = Record { kept: kept.iter().map(undamaged).collect() };
        if *stored == record {
            return true;
        }
        if let Some(writer) = &mut self.writer {
            writer.send(&serde_json::to_vec(&record).expect("a record has only strings as keys"));
            self.disk = Disk::Writing(record);
        }
        false
    }
}
