//! The network clients and servers that a shim starts when its replica needs one.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent_core::launch::Reports;
use muster_engine::{Engine, Stand};
use muster_model::{JobKey, LighthouseSettings};
use muster_shim::record::Launch;
use muster_shim::{Network, Pushed};
use tokio::time::{sleep, timeout};

use crate::{grpc_probe, lighthouse, progress, pushed_metrics};

/// How often an engine is asked whether a container runs.
const AGAIN: Duration = Duration::from_millis(50);

/// The clients and servers that shims do without until a replica needs one.
pub(crate) struct Clients;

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
