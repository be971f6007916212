//! The errors that the gateway answers itself.

use http::{HeaderValue, Response, StatusCode, header};
use muster_model::routes::PATH_PREFIX;
use muster_model::{AccessRole, Millis};
use serde_json::json;
use thiserror::Error;

use crate::body::Body;
use crate::grpc;

/// The value of `Retry-After`, in seconds.
const RETRY_AFTER: &str = "1";

/// Why a request gets no response from a replica.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    Unauthenticated(String),
    #[error("this request needs the role {role} in namespace {namespace}; ask an admin for it")]
    Forbidden { role: AccessRole, namespace: String },
    #[error("{0}")]
    Denied(String),
    #[error("there is no notebook {name:?} in namespace {namespace}; see `muster notebook list`")]
    NoNotebook { namespace: String, name: String },
    #[error(
        "the request names no service; start its path with {PATH_PREFIX}NAMESPACE/NAME, or send \
         the header `muster-service: NAMESPACE/NAME`"
    )]
    NoAddress,
    #[error("there is no service {name:?} in namespace {namespace}")]
    NoRoute { namespace: String, name: String },
    #[error(
        "none of your namespaces has a service {0:?}; if the model is not named like its service, \
         start the path with {PATH_PREFIX}NAMESPACE/NAME, or send the header `muster-service: \
         NAMESPACE/NAME`"
    )]
    NoModel(String),
    #[error(
        "several of your namespaces have a service {0:?}; start the path with \
         {PATH_PREFIX}NAMESPACE/NAME, or send the header `muster-service: NAMESPACE/NAME`"
    )]
    Ambiguous(String),
    #[error("{0}")]
    Malformed(String),
    #[error("the request's body is larger than {} MiB; send its inputs in several \
        requests", .0 >> 20)]
    TooLarge(usize),
    #[error("the request's body did not arrive in time")]
    SlowClient,
    #[error("{0}")]
    Unavailable(String),
    #[error("the service is overloaded: {0} requests already wait for a replica; try again later")]
    QueueFull(usize),
    #[error("the service is overloaded: no replica became free in time; try again later")]
    Overloaded,
    #[error("no replica became ready within {0}; `muster describe` shows why")]
    NotReady(Millis),
    /// The request has not been sent, so its route can be looked up again.
    #[error("the service is changing; try again")]
    Retired,
    #[error("{0}")]
    Broken(String),
    #[error("the service did not respond within its timeout of {0}")]
    Timeout(Millis),
    #[error("the request matches no condition of the graph's node {0:?}")]
    NoBranch(String),
}

impl Refusal {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Unauthenticated(_) => StatusCode::UNAUTHORIZED,
            Self::Forbidden { .. } | Self::Denied(_) => StatusCode::FORBIDDEN,
            Self::NoAddress
            | Self::NoNotebook { .. }
            | Self::NoRoute { .. }
            | Self::NoModel(_)
            | Self::NoBranch(_) => StatusCode::NOT_FOUND,
            Self::Ambiguous(_) | Self::Malformed(_) => StatusCode::BAD_REQUEST,
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::SlowClient => StatusCode::REQUEST_TIMEOUT,
            Self::Unavailable(_)
            | Self::QueueFull(_)
            | Self::Overloaded
            | Self::NotReady(_)
            | Self::Retired => StatusCode::SERVICE_UNAVAILABLE,
            Self::Broken(_) => StatusCode::BAD_GATEWAY,
            Self::Timeout(_) => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// Returns the error in the form that model servers use.
    pub(crate) fn to_json(&self) -> String {
        json!({"error": self.to_string()}).to_string()
    }

    pub(crate) fn to_response(&self, is_grpc: bool) -> Response<Body> {
        let status = self.status();
        if is_grpc {
            return grpc::error(status, &self.to_string());
        }
        let mut response = json_response(status, self.to_json());
        let headers = response.headers_mut();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER));
        } else if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// The result of a request.
pub(crate) type Outcome = Result<Response<Body>, Refusal>;

pub(crate) fn json_response(status: StatusCode, json: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::complete(json.into()));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
