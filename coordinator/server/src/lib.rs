//! L2: the coordinator daemon.
//!
//! Combines the Raft driver and the API server with the gRPC API, agent sessions, peer connections
//! and the leader's loops. See `docs/development/architecture.md`.

mod artifacts;
mod backup;
mod caches;
mod checks;
mod commits;
mod config;
mod controllers;
mod coordinator;
mod copies;
mod data;
mod data_sets;
mod discovery;
mod encryption;
mod files_at_rest;
mod findings;
mod folders;
mod gateway;
mod grpc;
mod http;
mod idle;
mod idle_replicas;
mod katib;
mod last_copies;
mod leader;
mod lighthouses;
mod metrics;
mod models;
mod node_faults;
mod notebook_activity;
mod notebooks;
mod overview;
mod peers;
mod retention;
mod routes;
mod sessions;
mod sign_in;
mod token;
mod trust;
mod tunnels;
mod webhooks;

pub use backup::{
    BackupEncryptor, BackupKey, BackupKeyError, BackupSchedule, Damage, Error as RestoreError,
    FormerMember, RecoverError, RestoreOptions, Restored, UrlError as BackupUrlError, recover,
    restore,
};
pub use caches::disk_usage;
pub use config::{
    Config, Error as ConfigError, GRPC_PORT, HTTP_PORT, Join, JoinCredential, SMALL_SEGMENT_BYTES,
};
pub use coordinator::{Addresses, Certifier, Coordinator, Error, Started, is_member};
pub use files_at_rest::{Error as FilesError, compare_across, copy_for_reading, shrink};
pub use folders::FolderUsers;
pub use gateway::GatewayConfig;
pub use muster_coordinator_core::RoleView;
pub use muster_gateway::{AllowedHost, NotebookDomain};
pub use muster_oidc::Config as OidcConfig;
pub use overview::Overview;
pub use peers::MEMBERSHIP_TASK;
pub use trust::Error as TrustError;
