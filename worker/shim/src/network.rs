//! The interface to the network clients and servers that a shim uses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent_core::launch::ProgressEndpoint;
use muster_model::{JobKey, LighthouseSettings, Timestamp};

use crate::record::Launch;

/// The error of a [`Network`]. Its type belongs to the implementation, because this crate does not
/// link the clients.
pub type NetworkError = Box<dyn std::error::Error + Send + Sync>;

/// Protocols that few replicas need. The shim binary supplies the implementation, so that this
/// crate links neither an async runtime nor the clients.
pub trait Network: Sync {
    /// Checks a service with the gRPC health protocol.
    ///
    /// # Errors
    /// Fails if the service is unreachable or not serving.
    fn check_grpc(
        &self,
        host: &str,
        port: u16,
        service: &str,
        deadline: Instant,
    ) -> Result<(), NetworkError>;

    /// Runs a command in a container of the engine that listens at `engine`.
    ///
    /// # Errors
    /// Fails if the command cannot be run, fails or times out.
    fn run_in_container(
        &self,
        engine: &Path,
        container: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<(), NetworkError>;

    /// Serves the progress endpoint on a new thread, and writes the files that the program needs
    /// for it to `directory`.
    ///
    /// # Errors
    /// Fails if the server cannot be started.
    fn serve_progress(
        &self,
        job: &JobKey,
        directory: &Path,
        report: Box<dyn Fn(String) + Send + Sync>,
    ) -> Result<ProgressEndpoint, NetworkError>;

    /// Binds the usual port of Katib's `DBManager` at a loopback address that is unique to the
    /// replica.
    ///
    /// # Errors
    /// Fails if no address is free.
    fn bind_metrics(&self) -> Result<(TcpListener, Ipv4Addr), NetworkError>;

    /// Serves Katib's `DBManager` on a new thread.
    ///
    /// # Errors
    /// Fails if the server cannot be started.
    fn serve_metrics(
        &self,
        listener: TcpListener,
        on_metrics: Box<dyn Fn(Vec<PushedMetric>) + Send + Sync>,
    ) -> io::Result<()>;

    /// Returns whether this machine has a connection from `client` to `server` that belongs to the
    /// shim's user, or to the user of a process with the replica's `marker`.
    ///
    /// # Errors
    /// Fails if the kernel's tables of sockets cannot be read.
    fn is_own_connection(
        &self,
        client: SocketAddr,
        server: SocketAddr,
        marker: &str,
    ) -> io::Result<bool>;

    /// Serves torchft's lighthouse on loopback, from a thread of its own.
    ///
    /// # Errors
    /// Fails if no port or thread is available.
    fn serve_lighthouse(
        &self,
        launch: &Launch,
        settings: LighthouseSettings,
    ) -> io::Result<SocketAddr>;
}

/// One value of a metric that a program has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushedMetric {
    /// The metric's name.
    pub name: String,
    /// When it was measured.
    pub at: Timestamp,
    /// The value.
    pub value: String,
}
