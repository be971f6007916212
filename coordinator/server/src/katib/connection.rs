//! Connections to external services, and the ways in which calls to them fail.

use std::time::Duration;

use muster_kinds::UnreadableStatus;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Why an experiment got no suggestions or stopping rules.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("no suggestion service is configured for its algorithm any more")]
    NoSuggestionService,
    #[error("no service is configured for its early stopping algorithm any more")]
    NoStoppingService,
    #[error(transparent)]
    Unreadable(#[from] UnreadableStatus),
    #[error("the suggestion service {address}: {source}")]
    Suggestion { address: String, source: ServiceError },
    #[error("the early stopping service {address}: {source}")]
    Stopping { address: String, source: ServiceError },
}

/// Why a call to a service failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("{0}")]
    InvalidAddress(tonic::transport::Error),
    #[error("{0}; is it running?")]
    Unreachable(tonic::transport::Error),
    #[error("{:?}: {}", .0.code(), .0.message())]
    Call(#[from] Status),
    #[error("{}", .0.message())]
    InvalidSettings(Status),
    #[error("its rule for {metric} lacks a comparison or a number")]
    InvalidRule { metric: String },
}

pub(super) async fn connect(address: &str) -> Result<Channel, ServiceError> {
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).map_err(ServiceError::InvalidAddress)?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT);
    endpoint.connect().await.map_err(ServiceError::Unreachable)
}
