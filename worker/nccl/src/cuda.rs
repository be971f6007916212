//! All calls into CUDA and NCCL. The libraries are loaded at run time, and cudarc panics if one is
//! missing.

use std::ffi::c_char;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use cudarc::driver::CudaContext;
use cudarc::nccl::{Comm, Id, ReduceOp};
use muster_model::all_reduce::NcclPlan;

use crate::error::Error;

pub(crate) const PAYLOAD_BYTES: usize = 256 << 20;
const TIMED_ITERATIONS: u32 = 5;

/// Returns the name of a library that cannot be loaded, if any. In that case nothing else in this
/// module may be called.
#[allow(unsafe_code, reason = "cudarc has no safe way to ask")]
pub(crate) fn missing_library() -> Option<&'static str> {
    // SAFETY: loading runs the initialisers of NVIDIA's libraries, as any call of them does.
    if !unsafe { cudarc::nccl::sys::is_culib_present() } {
        return Some("libnccl.so.2");
    }
    // SAFETY: likewise.
    (!unsafe { cudarc::driver::sys::is_culib_present() }).then_some("libcuda.so.1")
}

pub(crate) fn unique_id() -> Result<Vec<u8>, Error> {
    Ok(Id::new()?.internal().iter().flat_map(|byte| byte.to_ne_bytes()).collect())
}

/// Runs the all-reduce on all GPUs and checks the sums. Returns the time of one iteration on the
/// slowest GPU.
pub(crate) fn all_reduce(plan: &NcclPlan, gpus: u32) -> Result<Duration, Error> {
    let (done, outcomes) = mpsc::sync_channel(gpus as usize);
    for gpu in 0..gpus {
        let (done, plan) = (done.clone(), plan.clone());
        // The threads are not joined, because if one fails the others wait for it forever.
        thread::spawn(move || {
            done.send(on_gpu(&plan, gpu).map_err(|error| Error::Gpu {
                gpu,
                gpus,
                source: Box::new(error),
            }))
        });
    }
    drop(done);
    (0..gpus).try_fold(Duration::ZERO, |slowest, _| {
        Ok(slowest.max(outcomes.recv().map_err(|_| Error::MissingFunction)??))
    })
}

fn on_gpu(plan: &NcclPlan, gpu: u32) -> Result<Duration, Error> {
    let id = <[u8; 128]>::try_from(&plan.id[..]).map_err(|_| Error::InvalidUniqueId)?;
    let id = Id::uninit(id.map(|byte| c_char::from_ne_bytes([byte])));
    let rank = plan.first_rank + gpu;
    let stream = CudaContext::new(gpu as usize)?.default_stream();
    let input = stream.clone_htod(&vec![rank + 1; PAYLOAD_BYTES / 4])?;
    let mut sums = stream.alloc_zeros::<u32>(PAYLOAD_BYTES / 4)?;
    let comm = Comm::from_rank(stream.clone(), rank as usize, plan.ranks as usize, id)?;
    let mut reduce = |iterations| {
        for _ in 0..iterations {
            comm.all_reduce(&input, &mut sums, &ReduceOp::Sum)?;
        }
        stream.synchronize().map_err(Error::from)
    };
    // The first iteration sets up the connections.
    reduce(1)?;
    let started = Instant::now();
    reduce(TIMED_ITERATIONS)?;
    let elapsed = started.elapsed() / TIMED_ITERATIONS;
    let expected = (1..=plan.ranks).fold(0, u32::wrapping_add);
    let sums = stream.clone_dtoh(&sums)?;
    if sums.iter().all(|sum| *sum == expected) { Ok(elapsed) } else { Err(Error::WrongSums) }
}
