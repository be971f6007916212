//! Reads and patches objects in the namespace of this pod, as its service account.

use std::path::Path;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use thiserror::Error;

/// Where the kubelet mounts the credentials of a pod's service account.
const ACCOUNT_DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Error)]
pub(super) enum Error {
    #[error("{0} is not set; this option works only in a pod of Kubernetes")]
    NotInPod(&'static str),
    #[error(
        "cannot read {ACCOUNT_DIRECTORY}/{file}: {reason}; the pod needs a service account with \
         automountServiceAccountToken"
    )]
    Account { file: &'static str, reason: String },
    #[error("cannot reach the API server of Kubernetes: {}", muster_service::root_cause(.0))]
    Transport(#[from] reqwest::Error),
    #[error("the API server of Kubernetes answers {status} for {object}: {message}")]
    Refused { object: String, status: StatusCode, message: String },
    #[error("the API server of Kubernetes answers with invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
}

#[derive(Debug)]
pub(super) struct KubernetesApi {
    client: Client,
    /// The URL below which the namespace's pods and Secrets are.
    namespace_url: String,
}

impl KubernetesApi {
    pub(super) fn of_this_pod() -> Result<Self, Error> {
        let variable = |name| std::env::var(name).map_err(|_| Error::NotInPod(name));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let namespace = account_file("namespace")?;

        let tls = trusting(&account_file("ca.crt")?)
            .map_err(|error| Error::Account { file: "ca.crt", reason: error.to_string() })?;
        let client = Client::builder().tls_backend_preconfigured(tls).no_proxy();
        Ok(Self {
            client: client.timeout(REQUEST_TIMEOUT).build()?,
            namespace_url: format!("https://{host}:{port}/api/v1/namespaces/{namespace}"),
        })
    }

    /// Reads an object, such as `secrets/NAME`.
    pub(super) async fn get(&self, object: &str) -> Result<Value, Error> {
        self.request(Method::GET, object, String::new()).await
    }

    /// Applies a JSON merge patch to an object.
    pub(super) async fn patch(&self, object: &str, patch: &Value) -> Result<(), Error> {
        self.request(Method::PATCH, object, patch.to_string()).await.map(drop)
    }

    async fn request(&self, method: Method, object: &str, body: String) -> Result<Value, Error> {
        // The kubelet replaces the token before it expires.
        let token = account_file("token")?;
        let request = self.client.request(method, format!("{}/{object}", self.namespace_url));
        let request = request.header(CONTENT_TYPE, "application/merge-patch+json");
        let response = request.bearer_auth(token).body(body).send().await?;

        let status = response.status();
        let answer = serde_json::from_slice::<Value>(&response.bytes().await?);
        if status.is_success() {
            return Ok(answer?);
        }
        let message = answer.unwrap_or_default()["message"].as_str().unwrap_or_default().to_owned();
        Err(Error::Refused { object: object.to_owned(), status, message })
    }
}

fn account_file(file: &'static str) -> Result<String, Error> {
    let text = std::fs::read_to_string(Path::new(ACCOUNT_DIRECTORY).join(file))
        .map_err(|error| Error::Account { file, reason: error.to_string() })?;
    Ok(text.trim().to_owned())
}

/// Returns a configuration that trusts only the authorities in `pem`.
fn trusting(pem: &str) -> Result<ClientConfig, Box<dyn std::error::Error>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate?)?;
    }
    Ok(muster_trust::external_client(roots))
}
