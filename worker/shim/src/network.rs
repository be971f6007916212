//! What a shim does over the network with the clients and servers of others.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent_core::launch::Reports;
use muster_model::{JobKey, LighthouseSettings, Timestamp};

use crate::record::Launch;

/// The error of a [`Network`]. Its type belongs to the implementation, because this crate does not link the clients.
pub type NetworkError = Box<dyn std::error::Error + Send + Sync>;

/// Protocols that few replicas need. The program that a shim is brings them along, so that this crate links neither an
/// async runtime nor the clients.
pub trait Network: Sync {
    /// Asks a server by gRPC's health protocol whether a service of it serves.
    ///
    /// # Errors
    /// Why it does not.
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
    /// How it failed.
    fn run_in_container(
        &self,
        engine: &Path,
        container: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<(), NetworkError>;

    /// Serves the endpoint where the program of a job reports its progress, from a thread of its own. What the program
    /// needs to find it lies in `directory` then.
    ///
    /// # Errors
    /// Why it cannot be served.
    fn serve_progress(
        &self,
        job: &JobKey,
        directory: &Path,
        report: Box<dyn Fn(String) + Send + Sync>,
    ) -> Result<Reports, NetworkError>;

    /// Serves Katib's `DBManager` at its usual port, from a thread of its own. Answers the loopback address, which is the
    /// replica's own.
    ///
    /// # Errors
    /// Why it cannot be served.
    fn serve_metrics(
        &self,
        take: Box<dyn Fn(Vec<Pushed>) + Send + Sync>,
    ) -> Result<Ipv4Addr, NetworkError>;

    /// Serves torchft's lighthouse on loopback, from a thread of its own.
    ///
    /// # Errors
    /// When there is no port or thread for it.
    fn serve_lighthouse(
        &self,
        launch: &Launch,
        settings: LighthouseSettings,
    ) -> io::Result<SocketAddr>;
}

/// One value of a metric that a program has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pushed {
    /// The metric's name.
    pub name: String,
    /// When it was measured.
    pub at: Timestamp,
    /// The value.
    pub value: String,
}
