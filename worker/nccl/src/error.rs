//! Errors of the all-reduce check.

use std::io;
use std::net::IpAddr;

use cudarc::driver::DriverError;
use cudarc::driver::sys::CUresult;
use cudarc::nccl::result::NcclError;
use cudarc::nccl::sys::ncclResult_t;

/// Why a node fails its all-reduce. Users read the message after the node's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot listen at its address {host}: {source}")]
    Listen { host: String, source: io::Error },
    #[error("the plan cannot be read: {0}")]
    Plan(serde_json::Error),
    #[error("cannot connect to {address}: {source}")]
    Connect { address: IpAddr, source: io::Error },
    #[error("the node before it has not connected")]
    NoPredecessor,
    #[error("the ring broke or stalled: {0}")]
    Ring(io::Error),
    #[error("the sums are wrong")]
    WrongSums,
    #[error("GPU {gpu} of {gpus}: {source}")]
    Gpu { gpu: u32, gpus: u32, source: Box<Error> },
    #[error("CUDA or NCCL lacks a function; it may be too old")]
    MissingFunction,
    #[error("the ncclUniqueId has the wrong length")]
    InvalidUniqueId,
    #[error("{0:?}")]
    Cuda(CUresult),
    #[error("{0:?}")]
    Nccl(ncclResult_t),
}

impl From<DriverError> for Error {
    fn from(error: DriverError) -> Self {
        Self::Cuda(error.0)
    }
}

impl From<NcclError> for Error {
    fn from(error: NcclError) -> Self {
        Self::Nccl(error.0)
    }
}
