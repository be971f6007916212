//! Requests to the API server. Objects are plain JSON, because `muster-kinds` has the schemas, and
//! a pod template must keep fields that are newer than any typed client.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::LocalBoxStream;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use kube::core::WatchEvent;
use serde_json::Value;
use thiserror::Error;

/// Includes the client's own retries after 429, 503 and 504.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The objects of a page are held whole until they have been read.
const PAGE_SIZE: &str = "200";

const JSON: &str = "application/json";

/// The name under which the operator's fields are recorded.
const FIELD_MANAGER: &str = "muster-operator";

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum ApiError {
    #[error("{message}")]
    Status { code: u16, message: String },
    /// The request may or may not have had an effect.
    #[error("{0}")]
    NoAnswer(String),
}

impl ApiError {
    pub(crate) const BAD_REQUEST: u16 = 400;
    pub(crate) const FORBIDDEN: u16 = 403;
    pub(crate) const NOT_FOUND: u16 = 404;
    pub(crate) const CONFLICT: u16 = 409;
    pub(crate) const GONE: u16 = 410;
    pub(crate) const INVALID: u16 = 422;

    pub(crate) fn is(&self, expected: u16) -> bool {
        matches!(self, Self::Status { code, .. } if *code == expected)
    }

    /// Whether the API server itself has failed, as it does when an admission webhook is down.
    pub(crate) fn is_server_error(&self) -> bool {
        matches!(self, Self::Status { code: 500.., .. })
    }

    /// Whether the object was removed or changed since the operator saw it.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is(Self::NOT_FOUND) || self.is(Self::CONFLICT)
    }
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => {
                Self::Status { code: status.code, message: status.message.trim().to_owned() }
            }
            other => Self::NoAnswer(other.to_string()),
        }
    }
}

/// The formats of a patch.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Patch {
    Merge,
    Strategic,
    Json,
}

/// The body of an answer, which most callers do not need parsed.
#[derive(Debug)]
pub(crate) struct Answer(String);

impl Answer {
    pub(crate) fn json(&self) -> Result<Value, ApiError> {
        serde_json::from_str(&self.0)
            .map_err(|error| ApiError::NoAnswer(format!("the answer is not JSON: {error}")))
    }
}

/// A client of the cluster.
pub(crate) struct Api {
    client: kube::Client,
}

/// Appends the parameters that have a value to a path.
pub(crate) fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    format!(
        "{path}?{}",
        form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish()
    )
}

fn request(
    method: Method,
    path: &str,
    content_type: &str,
    body: Vec<u8>,
) -> Result<Request<Vec<u8>>, ApiError> {
    let request =
        Request::builder().method(method).uri(path).header(CONTENT_TYPE, content_type).body(body);
    request.map_err(|error| ApiError::Status {
        code: ApiError::BAD_REQUEST,
        message: format!("{path}: {error}"),
    })
}

impl Api {
    /// Uses KUBECONFIG, or else the pod's service account.
    pub(crate) async fn connect(impersonated: Option<&str>) -> Result<Self, crate::Error> {
        let mut config = kube::Config::infer().await?;
        if let Some(user) = impersonated {
            config.auth_info.impersonate = Some(user.to_owned());
        }
        let client =
            kube::Client::try_from(config).map_err(|error| crate::Error::Client(error.into()))?;
        Ok(Self { client })
    }

    /// The namespace of the operator's pod, or that of the kubeconfig's context.
    pub(crate) fn own_namespace(&self) -> &str {
        self.client.default_namespace()
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Option<&Value>,
    ) -> Result<Answer, ApiError> {
        let body = body.and_then(|body| serde_json::to_vec(body).ok()).unwrap_or_default();
        let answer = Box::pin(self.client.request_text(request(method, path, content_type, body)?));
        match tokio::time::timeout(REQUEST_TIMEOUT, answer).await {
            Ok(answer) => Ok(Answer(answer?)),
            Err(_) => {
                Err(ApiError::NoAnswer(format!("no answer for {path} in {REQUEST_TIMEOUT:?}")))
            }
        }
    }

    /// Returns `None` if there is no such object or resource.
    pub(crate) async fn get(&self, path: &str) -> Result<Option<Value>, ApiError> {
        match self.send(Method::GET, path, JSON, None).await {
            Err(error) if error.is(ApiError::NOT_FOUND) => Ok(None),
            answer => answer?.json().map(Some),
        }
    }

    pub(crate) async fn create(
        &self,
        collection: &str,
        object: &Value,
    ) -> Result<Answer, ApiError> {
        self.send(Method::POST, collection, JSON, Some(object)).await
    }

    pub(crate) async fn replace(&self, path: &str, object: &Value) -> Result<Answer, ApiError> {
        self.send(Method::PUT, path, JSON, Some(object)).await
    }

    pub(crate) async fn patch(
        &self,
        path: &str,
        format: Patch,
        patch: &Value,
    ) -> Result<Answer, ApiError> {
        let content_type = match format {
            Patch::Merge => "application/merge-patch+json",
            Patch::Strategic => "application/strategic-merge-patch+json",
            Patch::Json => "application/json-patch+json",
        };
        let path = with_query(path, &[("fieldManager", FIELD_MANAGER)]);
        self.send(Method::PATCH, &path, content_type, Some(patch)).await
    }

    /// Deletes the object with this uid. One that is gone or was replaced is no error.
    pub(crate) async fn delete(
        &self,
        path: &str,
        uid: &str,
        mut options: Value,
    ) -> Result<(), ApiError> {
        options["preconditions"]["uid"] = uid.into();
        match self.send(Method::DELETE, path, JSON, Some(&options)).await {
            Err(error) if !error.is_outdated() => Err(error),
            _ => Ok(()),
        }
    }

    /// Passes all objects of a collection to `each`, and returns the version of the list.
    pub(crate) async fn list(
        &self,
        collection: &str,
        labels: &str,
        each: &mut dyn FnMut(Value),
    ) -> Result<String, ApiError> {
        let mut next = String::new();
        loop {
            let query =
                [("labelSelector", labels), ("limit", PAGE_SIZE), ("continue", next.as_str())];
            let mut page = self
                .send(Method::GET, &with_query(collection, &query), JSON, None)
                .await?
                .json()?;
            if let Some(Value::Array(items)) = page.get_mut("items").map(Value::take) {
                items.into_iter().for_each(&mut *each);
            }
            let text =
                |field: &str| page["metadata"][field].as_str().unwrap_or_default().to_owned();
            next = text("continue");
            if next.is_empty() {
                return Ok(text("resourceVersion"));
            }
        }
    }

    /// Opens a watch.
    pub(crate) async fn watch(
        &self,
        path: &str,
    ) -> Result<LocalBoxStream<'static, Result<WatchEvent<Value>, ApiError>>, ApiError> {
        let opening = Box::pin(self.client.request_events::<Value>(request(
            Method::GET,
            path,
            JSON,
            Vec::new(),
        )?));
        match tokio::time::timeout(REQUEST_TIMEOUT, opening).await {
            Ok(events) => Ok(events?.map(|event| event.map_err(ApiError::from)).boxed_local()),
            Err(_) => {
                Err(ApiError::NoAnswer(format!("no answer for {path} in {REQUEST_TIMEOUT:?}")))
            }
        }
    }
}
