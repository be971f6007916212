//! Probes, with the fields of `core/v1` Probe and its defaults filled in.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::time::Millis;

/// The probes of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Probes {
    /// The other probes start after it has succeeded. If it fails, the container is killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub startup: Option<Probe>,
    /// Whether the container is ready for others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Probe>,
    /// If it fails, the container is killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub liveness: Option<Probe>,
}

/// The type of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum ProbeKind {
    /// `startupProbe`.
    #[display("startup")]
    Startup,
    /// `readinessProbe`.
    #[display("readiness")]
    Readiness,
    /// `livenessProbe`.
    #[display("liveness")]
    Liveness,
}

/// One probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub check: Check,
    /// The time from the container's start to the first check.
    pub initial_delay: Millis,
    /// The time between checks.
    pub period: Millis,
    /// How long a check may take.
    pub timeout: Millis,
    /// The number of consecutive successes after which the probe succeeds.
    pub success_threshold: u32,
    /// The number of consecutive failures after which the probe fails.
    pub failure_threshold: u32,
    /// The container's grace period when it is killed; `None`: that of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub termination_grace: Option<Millis>,
}

/// What a probe checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    /// A command in the container exits with 0.
    Exec { command: Vec<String> },
    /// An HTTP GET request returns a status from 200 to 399.
    Http {
        /// The host; `None`: the replica's node.
        host: Option<String>,
        port: u16,
        path: String,
        /// Additional headers.
        headers: Vec<(String, String)>,
    },
    /// A server reports by the gRPC health protocol that it is serving.
    Grpc {
        /// The port, on the replica's node.
        port: u16,
        /// The service; empty: the whole server.
        service: String,
    },
    /// A TCP connection is accepted.
    Tcp {
        /// The host; `None`: the replica's node.
        host: Option<String>,
        port: u16,
    },
}

impl Probes {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.startup.is_none() && self.readiness.is_none() && self.liveness.is_none()
    }

    /// Whether the container can be running without being ready.
    pub fn decide_readiness(&self) -> bool {
        self.startup.is_some() || self.readiness.is_some()
    }

    /// Returns the probe of this kind.
    pub fn get(&self, kind: ProbeKind) -> Option<&Probe> {
        match kind {
            ProbeKind::Startup => self.startup.as_ref(),
            ProbeKind::Readiness => self.readiness.as_ref(),
            ProbeKind::Liveness => self.liveness.as_ref(),
        }
    }
}
