//! A request on its way to a backend.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Method, header};

use crate::body::Body;
use crate::grpc;
use crate::refusal::Refusal;

/// The headers that concern one connection, besides those that `Connection` lists.
const HOP_HEADERS: [&str; 8] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];
/// How deeply the nodes of graphs may be nested, also across graphs.
const MAX_DEPTH: u32 = 16;
/// How many steps of graphs one request may cause.
const MAX_STEPS: u32 = 256;

/// What a request asks for, as far as its method and path tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A health check. Like a scrape, it is no load and starts no replica.
    Health,
    /// A scrape of metrics.
    Scrape,
    /// A prediction, which has no side effects and one message in each direction.
    Inference,
    Other,
}

impl Purpose {
    pub(crate) fn of(method: &Method, path: &str, is_grpc: bool) -> Self {
        if is_grpc {
            return match path.strip_prefix(grpc::INFERENCE_SERVICE) {
                Some("ServerLive" | "ServerReady" | "ModelReady") => Self::Health,
                Some("ModelInfer") => Self::Inference,
                _ if path == "/grpc.health.v1.Health/Check" => Self::Health,
                _ => Self::Other,
            };
        }
        if *method == Method::POST {
            let is_v1 = path.ends_with(":predict") || path.ends_with(":explain");
            let is_v2 = path.starts_with("/v2/models/") && path.ends_with("/infer");
            return if is_v1 || is_v2 { Self::Inference } else { Self::Other };
        }
        let is_model_check =
            path.strip_prefix("/v1/models/").is_some_and(|name| !name.contains(['/', ':']))
                || path.starts_with("/v2/models/") && path.ends_with("/ready");
        match path {
            _ if !method.is_safe() => Self::Other,
            "/metrics" => Self::Scrape,
            "/health" | "/healthz" | "/livez" | "/readyz" | "/ping" => Self::Health,
            "/v2/health/live" | "/v2/health/ready" => Self::Health,
            _ if is_model_check => Self::Health,
            _ => Self::Other,
        }
    }

    pub(crate) fn is_load(self) -> bool {
        matches!(self, Self::Inference | Self::Other)
    }
}

/// How a call came about. It keeps the calls that the gateway makes from multiplying.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lineage {
    /// Whether the call delivers an event of a logger. Such calls are not logged.
    pub(crate) is_event: bool,
    depth: u32,
    /// The steps so far, in all branches.
    steps: Option<Arc<AtomicU32>>,
}

impl Lineage {
    pub(crate) fn of_event() -> Self {
        Self { is_event: true, ..Self::default() }
    }

    /// Returns the lineage of a step of a graph.
    pub(crate) fn step(&self) -> Result<Self, Refusal> {
        let steps = self.steps.clone().unwrap_or_default();
        if self.depth >= MAX_DEPTH || steps.fetch_add(1, Ordering::Relaxed) >= MAX_STEPS {
            return Err(Refusal::Broken(format!(
                "the graph takes more than {MAX_STEPS} steps, or nests more than {MAX_DEPTH}; \
                 check that it does not call itself"
            )));
        }
        Ok(Self { is_event: self.is_event, depth: self.depth + 1, steps: Some(steps) })
    }
}

pub(crate) struct Call {
    pub(crate) method: Method,
    /// The path and query that the replica sees.
    pub(crate) target: PathAndQuery,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Body,
    pub(crate) is_grpc: bool,
    pub(crate) purpose: Purpose,
    pub(crate) lineage: Lineage,
    /// Whether a connection has broken under the call. Other idle ones may be dead, too, so it gets
    /// a new one.
    pub(crate) was_lost: bool,
}

impl Call {
    pub(crate) fn post(
        target: PathAndQuery,
        headers: HeaderMap,
        body: Bytes,
        lineage: Lineage,
    ) -> Self {
        let purpose = Purpose::of(&Method::POST, target.path(), false);
        let body = Body::complete(body);
        Self {
            method: Method::POST,
            target,
            headers,
            body,
            is_grpc: false,
            purpose,
            lineage,
            was_lost: false,
        }
    }

    pub(crate) fn is_upgrade(&self) -> bool {
        self.headers.contains_key(header::UPGRADE)
    }

    /// Whether it does no harm if a replica gets the request twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.method.is_safe() || self.purpose != Purpose::Other
    }
}

/// Removes the headers that a proxy must not pass on.
pub(crate) fn remove_hop_headers(headers: &mut HeaderMap) {
    let listed = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let listed = listed.flat_map(|value| value.split(','));
    let listed: Vec<HeaderName> = listed.filter_map(|name| name.trim().parse().ok()).collect();
    for name in listed {
        headers.remove(name);
    }
    for name in HOP_HEADERS {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_and_scrapes_are_told_from_load() {
        for (method, path, purpose) in [
            (Method::GET, "/v1/models/iris", Purpose::Health),
            (Method::GET, "/v2/models/iris/versions/1/ready", Purpose::Health),
            (Method::GET, "/metrics", Purpose::Scrape),
            (Method::GET, "/v2/models/iris", Purpose::Other),
            (Method::GET, "/", Purpose::Other),
            (Method::DELETE, "/v1/models/iris", Purpose::Other),
            (Method::POST, "/health", Purpose::Other),
            (Method::POST, "/v1/models/iris:predict", Purpose::Inference),
            (Method::POST, "/v2/models/iris/infer", Purpose::Inference),
        ] {
            assert_eq!(Purpose::of(&method, path, false), purpose, "{method} {path}");
        }
    }

    #[test]
    fn a_graph_that_calls_itself_ends() {
        let deep = std::iter::successors(Some(Lineage::default()), |lineage| lineage.step().ok());
        assert_eq!(deep.count(), MAX_DEPTH as usize + 1);
        let root = Lineage::default().step().unwrap();
        assert_eq!(
            (0..1000).map(|_| root.step()).filter(Result::is_ok).count(),
            MAX_STEPS as usize - 1
        );
    }
}
