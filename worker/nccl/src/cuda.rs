//! The calls into CUDA and NCCL for one GPU. cudarc panics if a library or a function is missing.
//!
//! Nothing is released before the process ends. Releasing can hang after a fault, and aborting a
//! communicator can disturb ranks that are still finishing.

#![allow(unsafe_code, reason = "cudarc's safe wrappers cannot poll a stream or a communicator")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{ptr, thread};

use cudarc::driver::sys::{CUresult, cuStreamQuery};
use cudarc::driver::{CudaContext, CudaSlice, CudaStream, DevicePtr as _, DevicePtrMut as _};
use cudarc::nccl::result::{self as nccl, NcclError};
use cudarc::nccl::sys::{self, ncclComm_t, ncclDataType_t, ncclRedOp_t, ncclResult_t};
use muster_model::all_reduce::NcclPlan;

use crate::error::Error;

pub(crate) const PAYLOAD_BYTES: usize = 256 << 20;
const PAYLOAD_LEN: usize = PAYLOAD_BYTES / size_of::<u32>();
/// The payload is written and compared in chunks, so that it needs little host memory.
const CHUNK_LEN: usize = PAYLOAD_LEN / 256;
/// Room for the payload, its sums and NCCL's buffers. With less, NCCL could fail for lack of memory
/// in a way that looks like a fault of the node.
const MIN_FREE_BYTES: usize = 2 << 30;
/// Spreads the inputs over all bits of a word.
const INPUT_FACTOR: u32 = 0x9e37_79b1;
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// The iterations that are timed together.
const BATCH_ITERATIONS: u32 = 5;
const MIN_MEASURING_TIME: Duration = Duration::from_secs(1);
/// This many batches run unless they take longer than [`MAX_MEASURING_TIME`].
const MIN_BATCHES: u32 = 3;
const MAX_MEASURING_TIME: Duration = Duration::from_secs(10);

/// A GPU with the buffers of the check.
pub(crate) struct Gpu {
    stream: Arc<CudaStream>,
    input: CudaSlice<u32>,
    sums: CudaSlice<u32>,
    vote: CudaSlice<u32>,
    votes: CudaSlice<u32>,
}

/// A GPU as a member of a communicator.
pub(crate) struct Rank<'a> {
    gpu: &'a mut Gpu,
    comm: ncclComm_t,
    plan: &'a NcclPlan,
}

pub(crate) fn start_driver() -> Result<(), Error> {
    cudarc::driver::result::init().map_err(Error::Start)
}

pub(crate) fn unique_id() -> Result<Vec<u8>, Error> {
    Ok(nccl::get_uniqueid()?.internal.iter().flat_map(|byte| byte.to_ne_bytes()).collect())
}

/// Passes on what NCCL has logged. It does not flush standard output, to which it falls back if
/// its account cannot open the agent's pipe by name.
pub(crate) fn flush_log() {
    unsafe extern "C" {
        fn fflush(stream: *mut c_void) -> c_int;
    }
    // SAFETY: a null pointer stands for all streams.
    unsafe { fflush(ptr::null_mut()) };
}

impl Gpu {
    /// Opens the GPU at this position of `CUDA_VISIBLE_DEVICES`.
    pub(crate) fn open(ordinal: usize) -> Result<&'static mut Self, Error> {
        let context = CudaContext::new(ordinal)?;
        let (free, _) = context.mem_get_info()?;
        if free < MIN_FREE_BYTES {
            return Err(Error::Full(free >> 20));
        }
        let stream = context.default_stream();
        let input = stream.alloc_zeros(PAYLOAD_LEN)?;
        let sums = stream.alloc_zeros(PAYLOAD_LEN)?;
        let vote = stream.alloc_zeros(1)?;
        let votes = stream.alloc_zeros(1)?;
        stream.synchronize()?;
        Ok(Box::leak(Box::new(Self { stream, input, sums, vote, votes })))
    }

    pub(crate) fn compute_capability(&self) -> Result<(i32, i32), Error> {
        Ok(self.stream.context().compute_capability()?)
    }

    /// Joins a communicator and checks one all-reduce, which also sets up the connections. Blocks
    /// until all ranks have joined.
    pub(crate) fn join<'a>(
        &'a mut self,
        plan: &'a NcclPlan,
        position: u32,
    ) -> Result<Rank<'a>, Error> {
        let rank = plan.first_rank + position;
        let ranks = plan.ranks;
        let id = <[u8; 128]>::try_from(&plan.id[..]).map_err(|_| Error::InvalidUniqueId)?;
        let id = sys::ncclUniqueId { internal: id.map(|byte| c_char::from_ne_bytes([byte])) };
        // NCCL takes the device from the thread's context.
        self.stream.context().bind_to_thread()?;
        let chunk = vec![input_of(rank); CHUNK_LEN];
        for start in (0..PAYLOAD_LEN).step_by(CHUNK_LEN) {
            self.stream.memcpy_htod(&chunk, &mut self.input.slice_mut(start..start + CHUNK_LEN))?;
        }
        let mut comm = ptr::null_mut();
        // SAFETY: `comm` is valid for writing.
        unsafe { nccl::comm_init_rank(&raw mut comm, ranks as c_int, id, rank as c_int) }
            .map_err(|error| explain(&self.stream, error))?;
        let mut rank = Rank { gpu: self, comm, plan };
        rank.time_batch(1)?;
        rank.verify()?;
        Ok(rank)
    }
}

impl Rank<'_> {
    /// Returns the time of one iteration. It is the best of several batches, so that a thread
    /// which loses its core for a moment does not make the node look slow.
    pub(crate) fn measure(&mut self) -> Result<Duration, Error> {
        let started = Instant::now();
        let mut best = Duration::MAX;
        for batches in 1_u32.. {
            best = best.min(self.time_batch(BATCH_ITERATIONS)?);
            let limit = if batches < MIN_BATCHES { MAX_MEASURING_TIME } else { MIN_MEASURING_TIME };
            // All ranks must make the same calls, whatever their own clocks say.
            if !self.vote(started.elapsed() < limit)? {
                break;
            }
        }
        self.verify()?;
        Ok(best)
    }

    fn time_batch(&mut self, iterations: u32) -> Result<Duration, Error> {
        self.gpu.stream.memset_zeros(&mut self.gpu.sums)?;
        self.wait()?;
        let started = Instant::now();
        for _ in 0..iterations {
            enqueue_sum(self.comm, &self.gpu.input, &mut self.gpu.sums)?;
        }
        self.wait()?;
        Ok(started.elapsed() / iterations)
    }

    /// Returns whether any rank has voted yes.
    fn vote(&mut self, yes: bool) -> Result<bool, Error> {
        self.gpu.stream.memcpy_htod(&[u32::from(yes)][..], &mut self.gpu.vote)?;
        enqueue_sum(self.comm, &self.gpu.vote, &mut self.gpu.votes)?;
        self.wait()?;
        let votes = self.gpu.stream.clone_dtoh(&self.gpu.votes)?[0];
        if votes > self.plan.ranks { Err(Error::WrongSums) } else { Ok(votes > 0) }
    }

    fn verify(&self) -> Result<(), Error> {
        let inputs = (0..self.plan.ranks).map(input_of);
        let expected = vec![inputs.fold(0, u32::wrapping_add); CHUNK_LEN];
        let mut chunk = vec![0_u32; CHUNK_LEN];
        for start in (0..PAYLOAD_LEN).step_by(CHUNK_LEN) {
            // A copy into pageable memory is complete when the call returns.
            let sums = self.gpu.sums.slice(start..start + CHUNK_LEN);
            self.gpu.stream.memcpy_dtoh(&sums, &mut chunk)?;
            if chunk != expected {
                return Err(Error::WrongSums);
            }
        }
        Ok(())
    }

    /// Waits for the stream. It polls, because after a network error the stream never finishes and
    /// only the communicator has the error.
    fn wait(&self) -> Result<(), Error> {
        while !is_idle(&self.gpu.stream)? {
            let mut status = ncclResult_t::ncclSuccess;
            // SAFETY: the communicator is never destroyed, and `status` is valid for writing.
            unsafe { sys::ncclCommGetAsyncError(self.comm, &raw mut status) }.result()?;
            status.result()?;
            thread::park_timeout(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl From<NcclError> for Error {
    fn from(error: NcclError) -> Self {
        // SAFETY: NCCL ignores the argument, and returns a static, terminated buffer.
        let reason = unsafe { CStr::from_ptr(sys::ncclGetLastError(ptr::null_mut())) };
        let reason = match reason.to_string_lossy().trim() {
            "" => "set NCCL_DEBUG=INFO for details in the agent's log".to_owned(),
            reason => reason.to_owned(),
        };
        Self::Nccl { code: error.0, reason }
    }
}

fn input_of(rank: u32) -> u32 {
    (rank + 1).wrapping_mul(INPUT_FACTOR)
}

fn enqueue_sum(
    comm: ncclComm_t,
    input: &CudaSlice<u32>,
    sums: &mut CudaSlice<u32>,
) -> Result<(), Error> {
    let stream = input.stream();
    let len = input.len().min(sums.len());
    let (from, _reading) = input.device_ptr(stream);
    let (to, _writing) = sums.device_ptr_mut(stream);
    let kind = ncclDataType_t::ncclUint32;
    let sum = ncclRedOp_t::ncclSum;
    // SAFETY: both buffers hold `len` words on the communicator's GPU, and are never freed.
    unsafe {
        nccl::all_reduce(from as _, to as _, len, kind, sum, comm, stream.cu_stream().cast())
    }
    .map_err(|error| explain(stream, error))?;
    Ok(())
}

fn is_idle(stream: &CudaStream) -> Result<bool, Error> {
    // SAFETY: the stream is alive.
    match unsafe { cuStreamQuery(stream.cu_stream()) } {
        CUresult::CUDA_ERROR_NOT_READY => Ok(false),
        status => Ok(status.result().map(|()| true)?),
    }
}

/// NCCL has one code for all errors of CUDA. A fault of the GPU persists in its context, so the
/// stream can tell which it was.
fn explain(stream: &CudaStream, error: NcclError) -> Error {
    is_idle(stream).err().unwrap_or_else(|| error.into())
}
