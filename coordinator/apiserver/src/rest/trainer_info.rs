//! The ConfigMap with the controller's version. `TrainerClient` warns if it cannot read it.

use axum::http::header::USER_AGENT;
use serde_json::{Value, json};

use super::context::ResourceRequest;
use crate::access::{TRAINER_INFO_NAME, TRAINER_INFO_NAMESPACE};

/// Returns the ConfigMap if Kubernetes' Python client asks for it.
pub(super) fn built_in(request: &ResourceRequest) -> Option<Value> {
    let target = &request.target;
    // `kubectl apply` must find it missing, or it could not create an admin's own.
    let agent = request.headers.get(USER_AGENT)?.as_bytes();
    let is_requested = agent.starts_with(b"OpenAPI-Generator/")
        && target.info().plural == "configmaps"
        && target.namespace_text() == TRAINER_INFO_NAMESPACE
        && target.name == TRAINER_INFO_NAME;
    is_requested.then(|| {
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": TRAINER_INFO_NAME, "namespace": TRAINER_INFO_NAMESPACE},
            "data": {"kubeflow_trainer_version": concat!("muster-", env!("CARGO_PKG_VERSION"))},
        })
    })
}
