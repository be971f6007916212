//! One node's part: it prints where it listens, reads its plan, and prints the bandwidth. Each is a line of JSON.

use std::io::{self, Write as _};
use std::net::TcpListener;
use std::process::ExitCode;
use std::time::Duration;

use muster_model::all_reduce::{Listening, Plan};
use serde_json::json;

use crate::error::Error;
use crate::{cuda, ring};

/// Takes part at this address, with the GPUs of `CUDA_VISIBLE_DEVICES`.
#[must_use]
pub fn run(host: &str) -> ExitCode {
    let outcome = take_part(host);
    say(&json!(outcome.as_ref().map_err(Error::to_string)));
    if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn take_part(host: &str) -> Result<u64, Error> {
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
    say(&json!({"Ok": listening}));
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    let plan: Plan = serde_json::from_str(&line).map_err(Error::Plan)?;
    // Also before NCCL, which would wait much longer for a node that it cannot reach.
    let took = ring::all_reduce(listener, &plan)?;
    Ok(match &plan.nccl {
        Some(nccl) => {
            bus_bandwidth(cuda::BYTES, nccl.ranks, cuda::all_reduce(nccl, listening.gpus)?)
        }
        None => bus_bandwidth(ring::BYTES, plan.size, took),
    })
}

/// As nccl-tests defines it, so that it does not depend on the number of ranks.
fn bus_bandwidth(bytes: usize, ranks: u32, took: Duration) -> u64 {
    let ranks = f64::from(ranks);
    (bytes as f64 * 2.0 * (ranks - 1.0) / ranks / took.as_secs_f64()) as u64
}

fn say(line: &serde_json::Value) {
    // Without an agent nobody wants to know.
    let _ = writeln!(io::stdout(), "{line}");
}
