//! Errors of the all-reduce check.

use std::io;
use std::net::IpAddr;

use cudarc::driver::DriverError;
use cudarc::driver::sys::CUresult;
use cudarc::nccl::sys::ncclResult_t;
use muster_model::all_reduce::Reply;

use crate::libraries::LoadError;

/// Why a node fails its all-reduce, or leaves out GPUs. Users read the message after the node's
/// name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot listen at its address {host}: {source}")]
    Listen { host: String, source: io::Error },
    #[error("the agent's message cannot be read: {0}")]
    Message(serde_json::Error),
    #[error("cannot connect to {address}: {source}")]
    Connect { address: IpAddr, source: io::Error },
    #[error("the node before it has not connected")]
    NoPredecessor,
    #[error("the ring broke or stalled: {0}")]
    Ring(io::Error),
    #[error("the sums are wrong")]
    WrongSums,
    #[error("GPU {index}: {source}")]
    Gpu { index: u32, source: Box<Error> },
    #[error("only {0} MiB of its memory are free")]
    Full(usize),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("cannot create a link to a library: {0}")]
    Link(io::Error),
    #[error("CUDA or NCCL lacks a function; it may be too old")]
    MissingFunction,
    #[error("the ncclUniqueId has the wrong length")]
    InvalidUniqueId,
    #[error("{}", cuda_error_name(*.0))]
    Cuda(DriverError),
    #[error("CUDA does not start: {}", cuda_error_name(*.0))]
    Start(DriverError),
    #[error("{code:?}: {reason}")]
    Nccl { code: ncclResult_t, reason: String },
    /// Its build suits the driver and the GPUs, so jobs would fail in the same way.
    #[error("NCCL does not start among its own GPUs: {0}")]
    NcclStart(Box<Error>),
}

impl Error {
    fn cause(&self) -> &Self {
        match self {
            Self::Gpu { source, .. } | Self::NcclStart(source) => source.cause(),
            other => other,
        }
    }

    pub(crate) fn is_from_nccl(&self) -> bool {
        matches!(self.cause(), Self::Nccl { .. })
    }

    /// Returns whether the hardware or its driver is at fault, as opposed to settings, packages or
    /// other users of the GPU.
    pub(crate) fn is_hardware_fault(&self) -> bool {
        // This is how a restarted fabric manager shows. Other codes may stand for a full /dev/shm.
        if let (Self::NcclStart(_), Self::Nccl { code, .. }) = (self, self.cause()) {
            return *code == ncclResult_t::ncclUnhandledCudaError;
        }
        matches!(
            self.cause(),
            Self::WrongSums
                | Self::Start(DriverError(
                    CUresult::CUDA_ERROR_NOT_INITIALIZED
                        | CUresult::CUDA_ERROR_SYSTEM_NOT_READY
                        | CUresult::CUDA_ERROR_SYSTEM_DRIVER_MISMATCH
                        | CUresult::CUDA_ERROR_UNKNOWN
                ))
                | Self::Cuda(DriverError(
                    CUresult::CUDA_ERROR_ECC_UNCORRECTABLE
                        | CUresult::CUDA_ERROR_NVLINK_UNCORRECTABLE
                        | CUresult::CUDA_ERROR_HARDWARE_STACK_ERROR
                        | CUresult::CUDA_ERROR_ILLEGAL_ADDRESS
                        | CUresult::CUDA_ERROR_ILLEGAL_INSTRUCTION
                        | CUresult::CUDA_ERROR_MISALIGNED_ADDRESS
                        | CUresult::CUDA_ERROR_INVALID_PC
                        | CUresult::CUDA_ERROR_LAUNCH_FAILED
                ))
        )
    }

    /// Returns the reply for an error that is not known to be a fault of this node's GPUs.
    pub(crate) fn ring_reply<T>(&self) -> Reply<T> {
        match self.cause() {
            Self::WrongSums => Reply::WrongSums(self.to_string()),
            Self::Nccl {
                code: ncclResult_t::ncclInvalidUsage | ncclResult_t::ncclInvalidArgument,
                ..
            } => Reply::Misconfigured(self.to_string()),
            _ => Reply::Err(self.to_string()),
        }
    }
}

impl From<DriverError> for Error {
    fn from(error: DriverError) -> Self {
        Self::Cuda(error)
    }
}

/// Asks the driver for the name, because it may know errors that cudarc does not.
fn cuda_error_name(error: DriverError) -> String {
    let name = error.error_name().map(|name| name.to_string_lossy().into_owned());
    name.unwrap_or_else(|_| format!("CUDA error {}", error.0 as u32))
}
