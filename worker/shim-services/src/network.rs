//! The network clients and servers that a shim starts when its replica needs one.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent_core::launch::ProgressEndpoint;
use muster_model::{JobKey, LighthouseSettings};
use muster_shim::machine::processes;
use muster_shim::record::Launch;
use muster_shim::{Network, NetworkError, PushedMetric};

use crate::{command_probe, grpc_probe, lighthouse, progress, pushed_metrics};

/// The implementation of [`Network`].
pub(crate) struct Clients;

impl Network for Clients {
    fn check_grpc(
        &self,
        host: &str,
        port: u16,
        service: &str,
        deadline: Instant,
    ) -> Result<(), NetworkError> {
        grpc_probe::check(host, port, service, deadline).map_err(Into::into)
    }

    fn run_in_container(
        &self,
        engine: &Path,
        container: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<(), NetworkError> {
        command_probe::check(engine, container, command, timeout).map_err(Into::into)
    }

    fn serve_progress(
        &self,
        job: &JobKey,
        directory: &Path,
        report: Box<dyn Fn(String) + Send + Sync>,
    ) -> Result<ProgressEndpoint, NetworkError> {
        progress::serve(job, directory, report).map_err(Into::into)
    }

    fn bind_metrics(&self) -> Result<(TcpListener, Ipv4Addr), NetworkError> {
        pushed_metrics::bind().map_err(Into::into)
    }

    fn serve_metrics(
        &self,
        listener: TcpListener,
        on_metrics: Box<dyn Fn(Vec<PushedMetric>) + Send + Sync>,
    ) -> io::Result<()> {
        pushed_metrics::serve(listener, on_metrics)
    }

    fn is_own_connection(
        &self,
        client: SocketAddr,
        server: SocketAddr,
        marker: &str,
    ) -> io::Result<bool> {
        let socket = muster_trust::socket_of(client, server)?;
        Ok(socket.is_some_and(|socket| processes::is_own_user(marker, socket.uid)))
    }

    fn serve_lighthouse(
        &self,
        launch: &Launch,
        settings: LighthouseSettings,
    ) -> io::Result<SocketAddr> {
        lighthouse::serve(launch, settings)
    }
}
