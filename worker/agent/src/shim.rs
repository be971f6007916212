//! What `muster shim PATH` runs: a shim, or the monitor of one of its containers.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use muster_agent_core::launch::Reports;
use muster_model::{JobKey, LighthouseSettings};
use muster_shim::record::Launch;
use muster_shim::{Network, Pushed};
use tokio::time::{sleep, timeout};

use crate::engine::{Engine, Stand};
use crate::{grpc_probe, lighthouse, monitor, progress, pushed_metrics};

/// How often an engine is asked whether a container runs.
const AGAIN: Duration = Duration::from_millis(50);

/// Runs the shim of the replica whose directory is `path`; its listening socket is standard input. If `path` is a file,
/// runs the monitor whose task it holds instead.
///
/// To be called first thing in main, before any thread is started: the shim forks on its main thread, and
/// its start is part of every rank's.
#[must_use]
pub fn run(path: &Path) -> ExitCode {
    if path.is_file() { monitor::run(path) } else { muster_shim::run(path, &Clients) }
}

/// The clients and servers that shims do without until a replica needs one.
struct Clients;

impl Network for Clients {
    fn check_grpc(
        &self,
        host: &str,
        port: u16,
        service: &str,
        deadline: Instant,
    ) -> Result<(), String> {
        grpc_probe::check(host, port, service, deadline)
    }

    /// A command that takes too long is left to itself.
    fn run_in_container(
        &self,
        engine: &Path,
        container: &str,
        command: &[String],
        patience: Duration,
    ) -> Result<(), String> {
        let attempt = async {
            let engine = Engine::connect(engine).await.map_err(|failure| failure.why)?;
            // Engines take their time to start a container.
            while !matches!(engine.stand(container).await, Ok(Some(Stand::Runs(_)))) {
                sleep(AGAIN).await;
            }
            match engine.run(container, command).await? {
                (0, _) => Ok(()),
                (code, output) => Err(match muster_shim::last_line(&output) {
                    Some(line) => format!("exit code {code}: {line}"),
                    None => format!("exit code {code}"),
                }),
            }
        };
        let result = muster_service::block_on(async { timeout(patience, attempt).await });
        let result = result.map_err(|error| error.to_string())?;
        result.unwrap_or_else(|_| Err(muster_shim::NO_ANSWER.into()))
    }

    fn serve_progress(
        &self,
        job: &JobKey,
        directory: &Path,
        report: Box<dyn Fn(String) + Send + Sync>,
    ) -> Result<Reports, String> {
        progress::serve(job, directory, report)
    }

    fn serve_metrics(
        &self,
        take: Box<dyn Fn(Vec<Pushed>) + Send + Sync>,
    ) -> Result<Ipv4Addr, String> {
        pushed_metrics::serve(take)
    }

    fn serve_lighthouse(
        &self,
        launch: &Launch,
        settings: LighthouseSettings,
    ) -> io::Result<SocketAddr> {
        lighthouse::serve(launch, settings)
    }
}
