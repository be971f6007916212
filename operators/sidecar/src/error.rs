//! The reasons for which the sidecar exits. The operator then restarts the gang.

use std::io;

use muster_model::{CheckpointId, Generation, Reason};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the sidecar's configuration is invalid: {0}; use the image of the operator's version")]
    Config(String),
    #[error("cannot {action}: {source}")]
    Io { action: &'static str, source: io::Error },
    #[error("port {0} is in use; the sidecar needs it")]
    PortInUse(u16),
    #[error("cannot serve a port: {0}")]
    Port(#[from] muster_rendezvous::Error),
    #[error("cannot coordinate the gang: {0}")]
    Refused(Box<Reason>),
    #[error(
        "the commit record is damaged: {0}; repair it, or delete the job's checkpoint folder to \
         start from the beginning"
    )]
    DamagedRecord(serde_json::Error),
    #[error("generation {generation} has run before: it has committed checkpoint {checkpoint}")]
    RepeatedGeneration { generation: Generation, checkpoint: CheckpointId },
    /// With the message of the process that writes the record.
    #[error("{0}")]
    RecordNotStored(String),
    /// With the diagnosis.
    #[error("{0}")]
    Hang(String),
}

impl Error {
    pub(crate) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}
