//! One node's part of the check. The process reads its [`Setup`], replies with its address, reads
//! its plan, and replies with the bandwidth, each as a line of JSON.
//!
//! All four lines use the socket that is its standard input, because NCCL writes to standard
//! output.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use muster_model::all_reduce::{Listening, Plan, Reply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::Error;
use crate::gpus::Gpus;
use crate::{cuda, ring};

/// What the agent tells the process at its start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Setup {
    /// The indices of the GPUs in `CUDA_VISIBLE_DEVICES`, in the same order.
    pub gpus: Vec<u32>,
    /// Why the agent has left out other GPUs.
    pub note: Option<String>,
    /// An empty directory at the start of `LD_LIBRARY_PATH`. The process creates `libcuda.so` and
    /// `libnccl.so` there, the names that cudarc tries first. Otherwise cudarc would not find
    /// `libnccl.so.2`, and would prefer the toolkit's stub to the driver.
    pub links: PathBuf,
    /// See [`Libraries::load`](crate::Libraries::load).
    pub job_environments: Vec<PathBuf>,
    pub environments_root: PathBuf,
}

/// Runs the check at the address `host`.
pub fn run(host: &str) -> ExitCode {
    let reply = run_check(host).unwrap_or_else(|error| error.ring_reply());
    send(&reply);
    if matches!(reply, Reply::Ok(_)) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_check(host: &str) -> Result<Reply<u64>, Error> {
    let setup: Setup = receive()?;
    let cannot_listen = |source| Error::Listen { host: host.to_owned(), source };
    let listener = TcpListener::bind((host, 0)).map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    let mut notes = Vec::from_iter(setup.note.clone());
    let checked = if setup.gpus.is_empty() { Ok(None) } else { Gpus::check(&setup, &mut notes) };
    let gpus = match checked {
        Ok(gpus) => gpus,
        Err(error) if error.is_hardware_fault() => return Ok(Reply::FaultyGpu(error.to_string())),
        Err(error @ Error::NcclStart(_)) => return Err(error),
        Err(error) => {
            notes.push(format!("its GPUs are not checked: {error}"));
            None
        }
    };

    cuda::flush_log();
    send(&Reply::Ok(Listening {
        address,
        gpus: gpus.as_ref().map_or(0, Gpus::count),
        nccl_id: gpus.as_ref().map(|gpus| gpus.nccl_id.clone()).unwrap_or_default(),
        nccl_version: gpus.as_ref().map(|gpus| gpus.nccl_version),
        note: (!notes.is_empty()).then(|| notes.join("; ")),
    }));

    let plan: Plan = receive()?;
    // TCP runs first even with GPUs, because NCCL would wait much longer for an unreachable node.
    let elapsed = ring::all_reduce(listener, &plan)?;
    Ok(Reply::Ok(match plan.nccl.zip(gpus) {
        Some((nccl, gpus)) => {
            bus_bandwidth(cuda::PAYLOAD_BYTES, nccl.ranks, gpus.all_reduce(nccl)?)
        }
        None => bus_bandwidth(ring::PAYLOAD_BYTES, plan.size, elapsed),
    }))
}

/// Computes the bus bandwidth as nccl-tests defines it, which is independent of the number of
/// ranks.
fn bus_bandwidth(bytes: usize, ranks: u32, elapsed: Duration) -> u64 {
    let ranks = f64::from(ranks);
    (bytes as f64 * 2.0 * (ranks - 1.0) / ranks / elapsed.as_secs_f64()) as u64
}

fn receive<T: DeserializeOwned>() -> Result<T, Error> {
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    serde_json::from_str(&line).map_err(Error::Message)
}

fn send<T: Serialize>(reply: &Reply<T>) {
    let line = format!("{}\n", json!(reply));
    let socket = io::stdin().as_fd().try_clone_to_owned();
    // The write fails only if the agent is gone.
    let _ = socket.and_then(|socket| File::from(socket).write_all(line.as_bytes()));
}
