//! Traces for OpenTelemetry, over OTLP with gRPC, as the standard's variables say.
//!
//! They are sent when `OTEL_EXPORTER_OTLP_ENDPOINT` or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` names a collector, in the clear. The
//! libraries read the others: service name, resource attributes, sampler, headers, time limits, batches.

use std::{env, io};

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SdkTracerProvider, Tracer};
use tokio::runtime::Runtime;

const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];

/// Why traces cannot be exported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Runtime(#[from] io::Error),
    #[error(transparent)]
    Exporter(#[from] ExporterBuildError),
}

/// Sends what is traced, until it is dropped.
#[derive(Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    /// Of its own: logging begins before a daemon has one, and the last traces are sent when that has ended.
    runtime: Option<Runtime>,
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl Traces {
    /// Whether the environment asks for them.
    pub(crate) fn wanted() -> bool {
        let is_off = variable("OTEL_SDK_DISABLED")
            .is_some_and(|off| off.eq_ignore_ascii_case("true"))
            || variable("OTEL_TRACES_EXPORTER").is_some_and(|exporter| exporter == "none");
        !is_off && ENDPOINTS.iter().any(|name| variable(name).is_some())
    }

    /// Begins to send. A collector that is not there yet is no error.
    pub(crate) fn start() -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("traces")
            .enable_all()
            .build()?;
        let within = runtime.enter();
        let exporter = SpanExporter::builder().with_tonic().build()?;
        let mut resource = Resource::builder();
        if variable("OTEL_SERVICE_NAME").is_none() {
            resource = resource.with_service_name("muster");
        }
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .build();
        drop(within);
        Ok(Self { provider, runtime: Some(runtime) })
    }

    /// What spans are given to.
    pub(crate) fn tracer(&self) -> Tracer {
        self.provider.tracer("muster")
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // Without a collector the last traces are lost, and nobody waits for them for long.
        let _ = self.provider.shutdown();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
