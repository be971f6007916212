//! Exports OpenTelemetry traces over OTLP/gRPC, configured by the standard environment variables.
//!
//! Export is enabled when `OTEL_EXPORTER_OTLP_ENDPOINT` or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`
//! names a collector, and uses plaintext. The libraries read the other variables: service name,
//! resource attributes, sampler, headers, timeouts and batching.

use std::{env, io};

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SdkTracerProvider, Tracer};
use tokio::runtime::Runtime;

const ENDPOINT_VARIABLES: [&str; 2] =
    ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];

/// Why traces cannot be exported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Runtime(#[from] io::Error),
    #[error(transparent)]
    Exporter(#[from] ExporterBuildError),
}

/// Exports traces until it is dropped.
#[derive(Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    /// A dedicated runtime, because logging starts before the daemon's runtime, and the last traces
    /// are sent after that has stopped.
    runtime: Option<Runtime>,
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl Traces {
    /// Returns whether the environment enables trace export.
    pub(crate) fn is_enabled() -> bool {
        let is_off = variable("OTEL_SDK_DISABLED")
            .is_some_and(|off| off.eq_ignore_ascii_case("true"))
            || variable("OTEL_TRACES_EXPORTER").is_some_and(|exporter| exporter == "none");
        !is_off && ENDPOINT_VARIABLES.iter().any(|name| variable(name).is_some())
    }

    /// Starts exporting. The collector need not be reachable yet.
    pub(crate) fn start() -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("traces")
            .enable_all()
            .build()?;
        let runtime_guard = runtime.enter();
        let exporter = SpanExporter::builder().with_tonic().build()?;
        let mut resource = Resource::builder();
        if variable("OTEL_SERVICE_NAME").is_none() {
            resource = resource.with_service_name("muster");
        }
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .build();
        drop(runtime_guard);
        Ok(Self { provider, runtime: Some(runtime) })
    }

    /// Returns the tracer that records spans.
    pub(crate) fn tracer(&self) -> Tracer {
        self.provider.tracer("muster")
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // If the collector is unreachable, this gives up after a short time and the last traces
        // are lost.
        let _ = self.provider.shutdown();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
