//! A tower layer that applies the guard to gRPC services.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use muster_trust::Peer;
use tonic::body::Body;
use tower_layer::Layer;
use tower_service::Service;
use tracing::{Instrument as _, debug_span};

use super::guard::Guard;
use super::stream_caller::{CHANGE_STREAM_PATH, StreamCaller};

/// Wraps services so that every request passes the [`Guard`] first.
#[derive(Debug, Clone)]
pub struct AccessLayer(Arc<Guard>);

/// A service wrapped by [`AccessLayer`].
#[derive(Debug, Clone)]
pub struct Guarded<S> {
    inner: S,
    guard: Arc<Guard>,
}

impl AccessLayer {
    #[must_use]
    pub fn new(guard: Arc<Guard>) -> Self {
        Self(guard)
    }
}

impl<S> Layer<S> for AccessLayer {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded { inner, guard: Arc::clone(&self.0) }
    }
}

type GrpcResult = Result<http::Response<Body>, Infallible>;

impl<S> Service<http::Request<Body>> for Guarded<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = GrpcResult> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let bearer = request.headers().get(http::header::AUTHORIZATION);
        let bearer = bearer.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let peer = request.extensions().get::<Peer>();
        match self.guard.admit(peer, bearer, request.uri().path()) {
            Ok(caller) => {
                if request.uri().path() == CHANGE_STREAM_PATH {
                    let caller = StreamCaller::new(&self.guard, peer, bearer);
                    request.extensions_mut().insert(caller);
                }
                let method = request.uri().path().trim_start_matches('/').to_owned();
                let span = debug_span!("request", otel.name = method, otel.kind = "server", user = %caller);
                request.extensions_mut().insert(caller);
                Box::pin(self.inner.call(request).instrument(span))
            }
            Err(status) => Box::pin(std::future::ready(Ok(status.into_http()))),
        }
    }
}
