//! Every call of CUDA and NCCL. The libraries are loaded at run time, and cudarc panics if one is missing.

use std::ffi::c_char;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use cudarc::driver::CudaContext;
use cudarc::nccl::{Comm, Id, ReduceOp};
use muster_model::all_reduce::NcclPlan;

use crate::error::Error;

/// How much is reduced, and how often.
pub(crate) const BYTES: usize = 256 << 20;
const TIMES: u32 = 5;

/// A library that cannot be loaded. Nothing else here may be called then.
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

/// Runs it on all GPUs and checks the sums. Answers how long one took on the slowest.
pub(crate) fn all_reduce(plan: &NcclPlan, gpus: u32) -> Result<Duration, Error> {
    let (done, outcomes) = mpsc::sync_channel(gpus as usize);
    for gpu in 0..gpus {
        let (done, plan) = (done.clone(), plan.clone());
        // Not joined: when one fails, the others wait for it for ever.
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
    let own = stream.clone_htod(&vec![rank + 1; BYTES / 4])?;
    let mut sums = stream.alloc_zeros::<u32>(BYTES / 4)?;
    let comm = Comm::from_rank(stream.clone(), rank as usize, plan.ranks as usize, id)?;
    let mut reduce = |times| {
        for _ in 0..times {
            comm.all_reduce(&own, &mut sums, &ReduceOp::Sum)?;
        }
        stream.synchronize().map_err(Error::from)
    };
    // The first one makes the connections.
    reduce(1)?;
    let began = Instant::now();
    reduce(TIMES)?;
    let took = began.elapsed() / TIMES;
    let right = (1..=plan.ranks).fold(0, u32::wrapping_add);
    let sums = stream.clone_dtoh(&sums)?;
    if sums.iter().all(|sum| *sum == right) { Ok(took) } else { Err(Error::WrongSums) }
}
