//! Runs the check on all GPUs of a node, each in its own thread.

use std::os::unix::fs::symlink;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use muster_model::all_reduce::NcclPlan;

use crate::cuda::{self, Gpu};
use crate::error::Error;
use crate::libraries::Libraries;
use crate::node::Setup;
use crate::toolkit::Toolkit;

/// How long after an error of one GPU another may report the fault that caused it.
const FAULT_GRACE: Duration = Duration::from_secs(1);

/// The GPUs that have passed an all-reduce among themselves.
pub(crate) struct Gpus {
    members: Vec<Participant>,
    pub(crate) nccl_id: Vec<u8>,
    pub(crate) nccl_version: u32,
}

struct Participant {
    /// The index by which `nvidia-smi` knows the GPU.
    index: u32,
    gpu: &'static mut Gpu,
}

impl Gpus {
    /// Opens the GPUs and checks them without other nodes. GPUs that cannot be opened although they
    /// are not faulty are left out, with a line in `notes`.
    pub(crate) fn check(setup: &Setup, notes: &mut Vec<String>) -> Result<Option<Self>, Error> {
        let libraries = Libraries::load(&setup.job_environments, &setup.environments_root);
        let driver = libraries.cuda?;
        symlink(driver.path, setup.links.join("libcuda.so")).map_err(Error::Link)?;
        cuda::start_driver()?;
        let members = open_all(&setup.gpus, notes)?;
        if members.is_empty() {
            return Ok(None);
        }
        let nccl = libraries.nccl?;
        symlink(&nccl.path, setup.links.join("libnccl.so")).map_err(Error::Link)?;
        let id = cuda::unique_id()?;
        let ranks = members.len() as u32;
        let alone = NcclPlan { id, first_rank: 0, ranks, repeat: true };
        let capabilities = members.iter().map(|member| member.gpu.compute_capability());
        let capabilities: Vec<_> = capabilities.collect::<Result<_, _>>()?;
        let is_suitable = |toolkit: Toolkit| {
            toolkit.runs_on_driver(driver.version.code())
                && capabilities.iter().all(|capability| toolkit.has_kernels_for(*capability))
        };
        let checked = on_each(members, move |gpu, position| gpu.join(&alone, position).map(drop));
        let checked = checked.map_err(|error| {
            let would_fail_jobs =
                error.is_from_nccl() && Toolkit::of(&nccl.path).is_some_and(is_suitable);
            if would_fail_jobs { Error::NcclStart(Box::new(error)) } else { error }
        })?;
        let members = checked.into_iter().map(|(member, ())| member).collect();
        Ok(Some(Self { members, nccl_id: cuda::unique_id()?, nccl_version: nccl.version.code() }))
    }

    pub(crate) fn count(&self) -> u32 {
        self.members.len() as u32
    }

    /// Runs the all-reduce with the other nodes. Returns the time of one iteration on the slowest
    /// GPU.
    pub(crate) fn all_reduce(self, plan: NcclPlan) -> Result<Duration, Error> {
        let times =
            on_each(self.members, move |gpu, position| gpu.join(&plan, position)?.measure())?;
        Ok(times.into_iter().map(|(_, time)| time).max().unwrap_or_default())
    }
}

fn open_all(indices: &[u32], notes: &mut Vec<String>) -> Result<Vec<Participant>, Error> {
    let threads: Vec<_> =
        (0..indices.len()).map(|ordinal| thread::spawn(move || Gpu::open(ordinal))).collect();
    let mut members = Vec::new();
    for (&index, thread) in indices.iter().zip(threads) {
        match thread.join().unwrap_or(Err(Error::MissingFunction)) {
            Ok(gpu) => members.push(Participant { index, gpu }),
            Err(error) if error.is_hardware_fault() => {
                return Err(Error::Gpu { index, source: Box::new(error) });
            }
            Err(error) => notes.push(format!("GPU {index} is not checked: {error}")),
        }
    }
    Ok(members)
}

/// Calls `work` with each GPU and its position, and returns the results by index. After an error
/// the other threads are abandoned, because they wait for the failed one forever.
fn on_each<T: Send + 'static>(
    members: Vec<Participant>,
    work: impl Fn(&mut Gpu, u32) -> Result<T, Error> + Clone + Send + 'static,
) -> Result<Vec<(Participant, T)>, Error> {
    let count = members.len();
    let (sender, outcomes) = mpsc::sync_channel(count);
    for (position, member) in (0..).zip(members) {
        let sender = sender.clone();
        let work = work.clone();
        thread::spawn(move || {
            let Participant { index, gpu } = member;
            let outcome = match work(gpu, position) {
                Ok(result) => Ok((Participant { index, gpu }, result)),
                Err(error) => Err(Error::Gpu { index, source: Box::new(error) }),
            };
            // The send fails only if another GPU has failed.
            let _ = sender.send(outcome);
        });
    }
    drop(sender);
    let mut results = Vec::new();
    for _ in 0..count {
        let outcome = outcomes.recv().map_err(|_| Error::MissingFunction)?;
        results.push(outcome.map_err(|error| prefer_fault(error, &outcomes))?);
    }
    results.sort_by_key(|(member, _)| member.index);
    Ok(results)
}

/// Returns a hardware fault that another GPU reports shortly after `first`, or else `first`.
fn prefer_fault<T>(first: Error, outcomes: &Receiver<Result<T, Error>>) -> Error {
    if first.is_hardware_fault() {
        return first;
    }
    let later = std::iter::from_fn(|| outcomes.recv_timeout(FAULT_GRACE).ok());
    later.filter_map(Result::err).find(Error::is_hardware_fault).unwrap_or(first)
}
