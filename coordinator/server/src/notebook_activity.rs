//! Finds out whether a notebook is in use, from its server and from its node.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use muster_controllers::{Activity, Answer};
use muster_model::routes::notebook::ENDPOINT;
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_sessions::{AgentCalls, Tunnels};
use muster_state::ReadyReplica;
use serde_json::Value;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Makes Muster's own server report an SSH connection as a busy kernel.
const ACTIVITY_HEADER: &str = "x-muster-activity";
const MAX_ACTIVITY_BYTES: usize = 1 << 20;
/// The readings of one check span 15 seconds, so that the bursts of an idle server average out.
const READINGS_PER_CHECK: usize = 6;
const READING_INTERVAL: Duration = Duration::from_secs(3);
/// An idle JupyterLab with open tabs stays well below this share of one core.
const BUSY_CPU_PERCENT: u64 = 10;
const BUSY_GPU_PERCENT: u32 = 5;

/// Asks the Jupyter server of a replica about its kernels and terminals. If no kernel is busy, also
/// measures what the replica uses, because a program in the background is unknown to the server.
pub(crate) async fn activity(
    tunnels: &Tunnels,
    agents: &Arc<AgentCalls>,
    replica: Option<ReadyReplica>,
    base_path: &str,
) -> Answer {
    let Some(replica) = replica else {
        return Answer::Unavailable("the notebook is not ready".into());
    };
    let reported = tokio::time::timeout(ANSWER_TIMEOUT, ask_server(tunnels, &replica, base_path));
    let Ok(Some(reported)) = reported.await else {
        return Answer::Unavailable("the notebook's server does not list its kernels".into());
    };
    if reported.is_busy {
        return Answer::Activity(reported);
    }

    let mut readings = Vec::new();
    let mut ticks = tokio::time::interval(READING_INTERVAL);
    for _ in 0..READINGS_PER_CHECK {
        ticks.tick().await;
        let Some(reading) = measure(agents, &replica).await else {
            return Answer::Unavailable("the notebook's node does not report its usage".into());
        };
        readings.push(reading);
    }

    // The user may have returned in the meantime.
    let reported = tokio::time::timeout(ANSWER_TIMEOUT, ask_server(tunnels, &replica, base_path));
    match reported.await {
        Ok(Some(reported)) => {
            let is_busy = reported.is_busy || is_computing(&readings);
            Answer::Activity(Activity { is_busy, ..reported })
        }
        _ => Answer::Unavailable("the notebook's server does not list its kernels".into()),
    }
}

async fn ask_server(tunnels: &Tunnels, replica: &ReadyReplica, base: &str) -> Option<Activity> {
    let kernels = list(tunnels, replica, format!("{base}api/kernels")).await?;
    let Listing::Items(mut items) = kernels else { return None };
    // A server may have its terminals turned off.
    if let Listing::Items(terminals) =
        list(tunnels, replica, format!("{base}api/terminals")).await?
    {
        items.extend(terminals);
    }
    Some(Activity::of(&items))
}

async fn measure(agents: &Arc<AgentCalls>, replica: &ReadyReplica) -> Option<wire::Usage> {
    let question = [(replica.node, question::About::Usage(wire::UsageWanted {}))];
    let mut answers = agents.ask_each(question.into(), ANSWER_TIMEOUT).await;
    let answer::What::Usage(measured) = answers.remove(&replica.node)? else { return None };
    let is_wanted = |other: &wire::MeasuredReplica| {
        other.replica.is_some_and(|other| other.job == replica.id.job.0)
    };
    measured.replicas.into_iter().find(is_wanted)?.usage
}

/// Whether consecutive readings show a program at work.
fn is_computing(readings: &[wire::Usage]) -> bool {
    let [first, .., last] = readings else { return false };
    let elapsed_ms = last.at_ms.saturating_sub(first.at_ms);
    // The total may fall when a process ends, which is activity too.
    let cpu_ms: u64 = readings.windows(2).map(|pair| pair[1].cpu_ms.abs_diff(pair[0].cpu_ms)).sum();

    let mut gpus = readings.iter().flat_map(|reading| &reading.gpus);
    cpu_ms * 100 >= elapsed_ms * BUSY_CPU_PERCENT
        || gpus.any(|gpu| gpu.percent >= Some(BUSY_GPU_PERCENT))
}

/// A server's answer to a request for a list.
enum Listing {
    Items(Vec<Value>),
    NoSuchPath,
}

/// Asks for the list at `path`. Returns `None` if the request fails.
async fn list(tunnels: &Tunnels, replica: &ReadyReplica, path: String) -> Option<Listing> {
    let stream = TokioIo::new(tunnels.open(replica, ENDPOINT).await.ok()?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.ok()?;
    let request = Request::get(path).header(header::HOST, "localhost").header(ACTIVITY_HEADER, "1");
    let request = request.body(String::new()).ok()?;
    let exchange = async move {
        let response = sender.send_request(request).await.ok()?;
        if response.status() == StatusCode::NOT_FOUND {
            return Some(Listing::NoSuchPath);
        }
        let body = axum::body::to_bytes(Body::new(response.into_body()), MAX_ACTIVITY_BYTES).await;
        serde_json::from_slice::<Vec<Value>>(&body.ok()?).ok().map(Listing::Items)
    };
    // The connection ends when the exchange drops its sender.
    tokio::join!(exchange, connection).0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(cpu_ms: [u64; 3], gpu_percent: Option<u32>) -> Vec<wire::Usage> {
        let reading = |(cpu_ms, at_ms)| wire::Usage { at_ms, cpu_ms, ..wire::Usage::default() };
        let mut readings: Vec<_> = cpu_ms.into_iter().zip([0, 5000, 10_000]).map(reading).collect();
        // Memory that a kernel only holds is no activity.
        let gpu = wire::GpuUsage { percent: gpu_percent, memory: 1 << 30, ..Default::default() };
        readings[1].gpus.push(gpu);
        readings
    }

    #[test]
    fn a_tenth_of_a_core_or_a_working_gpu_counts_as_activity() {
        assert!(!is_computing(&readings([9000, 9100, 9300], Some(0))));
        assert!(!is_computing(&readings([9000, 9100, 9300], None)));
        assert!(is_computing(&readings([9000, 9100, 10_000], None)));
        assert!(is_computing(&readings([9000, 14_000, 9000], None)));
        assert!(is_computing(&readings([9000, 9000, 9000], Some(40))));
    }
}
