//! Serves the probes and the metrics.

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use futures_util::future::join_all;
use http::header::CONTENT_TYPE;
use tokio::net::TcpListener;

use crate::Error;
use crate::metrics::Metrics;
use crate::options::Options;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Binds the addresses, and returns a future that serves them for ever.
///
/// A standby is ready too, or a rolling update would wait for a pod that waits for the old one's
/// Lease.
pub(crate) async fn listen(
    options: &Options,
    metrics: &Arc<Metrics>,
) -> Result<impl Future<Output = ()> + use<>, Error> {
    let metrics = Arc::clone(metrics);
    let render = move || async move { ([(CONTENT_TYPE, OPEN_METRICS)], metrics.render()) };
    let ok = get(|| async { "ok\n" });
    let probes = Router::new().route("/healthz", ok.clone()).route("/readyz", ok);

    let mut servers = Vec::new();
    for (flag, address, router) in [
        (
            "--metrics-bind-address",
            &options.metrics_bind_address,
            Router::new().route("/metrics", get(render)),
        ),
        ("--health-probe-bind-address", &options.health_probe_bind_address, probes),
    ] {
        if address != "0" {
            let listener = bind(address).await.map_err(|source| Error::Listen {
                address: address.clone(),
                flag,
                source,
            })?;
            servers.push(axum::serve(listener, router).into_future());
        }
    }

    Ok(async move {
        join_all(servers).await;
        std::future::pending().await
    })
}

/// `:PORT` means all interfaces, of both IP versions if the machine has both.
async fn bind(address: &str) -> std::io::Result<TcpListener> {
    if !address.starts_with(':') {
        return TcpListener::bind(address.to_owned()).await;
    }
    match TcpListener::bind(format!("[::]{address}")).await {
        Ok(listener) => Ok(listener),
        Err(_) => TcpListener::bind(format!("0.0.0.0{address}")).await,
    }
}
