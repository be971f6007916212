//! One node's part of the check. It prints its listening address, reads its plan, and prints the
//! bandwidth, each as a line of JSON.

use std::io::{self, Write as _};
use std::net::TcpListener;
use std::process::ExitCode;
use std::time::Duration;

use muster_model::all_reduce::{Listening, Plan};
use serde_json::json;

use crate::error::Error;
use crate::{cuda, ring};

/// Runs the check at the address `host`, with the GPUs of `CUDA_VISIBLE_DEVICES`.
#[must_use]
pub fn run(host: &str) -> ExitCode {
    let outcome = run_check(host);
    print_line(&json!(outcome.as_ref().map_err(Error::to_string)));
    if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_check(host: &str) -> Result<u64, Error> {
    let cannot_listen = |source| Error::Listen { host: host.to_owned(), source };
    let listener = TcpListener::bind((host, 0)).map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    let visible = std::env::var("CUDA_VISIBLE_DEVICES").unwrap_or_default();
    let mut listening = Listening { address, gpus: 0, nccl_id: Vec::new(), note: None };
    if !visible.is_empty() {
        listening.note = cuda::missing_library()
            .map(|name| format!("its GPUs are not checked: {name} is not installed or in the agent's LD_LIBRARY_PATH"));
        if listening.note.is_none() {
            listening.gpus = visible.split(',').count() as u32;
            listening.nccl_id = cuda::unique_id()?;
        }
    }
    print_line(&json!({"Ok": listening}));
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    let plan: Plan = serde_json::from_str(&line).map_err(Error::Plan)?;
    // TCP runs first even with GPUs, because NCCL would wait much longer for an unreachable node.
    let elapsed = ring::all_reduce(listener, &plan)?;
    Ok(match &plan.nccl {
        Some(nccl) => {
            bus_bandwidth(cuda::PAYLOAD_BYTES, nccl.ranks, cuda::all_reduce(nccl, listening.gpus)?)
        }
        None => bus_bandwidth(ring::PAYLOAD_BYTES, plan.size, elapsed),
    })
}

/// Computes the bus bandwidth as nccl-tests defines it, which is independent of the number of
/// ranks.
fn bus_bandwidth(bytes: usize, ranks: u32, elapsed: Duration) -> u64 {
    let ranks = f64::from(ranks);
    (bytes as f64 * 2.0 * (ranks - 1.0) / ranks / elapsed.as_secs_f64()) as u64
}

fn print_line(line: &serde_json::Value) {
    // The write fails only if the agent is gone.
    let _ = writeln!(io::stdout(), "{line}");
}
