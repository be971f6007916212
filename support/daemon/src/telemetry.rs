//! Sets up structured logs on stderr, filtered by `MUSTER_LOG`, and optional trace export.

use std::io::{self, IsTerminal};

use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

use crate::traces::Traces;

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A guard for the process's telemetry. Dropping it flushes the remaining traces.
#[derive(Debug)]
#[must_use = "traces are sent as long as it lives"]
pub struct Telemetry {
    _traces: Option<Traces>,
}

/// Installs logging, and trace export if the environment enables it. `filter` uses `tracing`
/// syntax, such as `info,muster_coordinator=debug`; an invalid filter is replaced by `info` with a
/// warning. A second call has no effect.
pub fn init(filter: Option<&str>, format: LogFormat) -> Telemetry {
    let (filter, filter_error) = match filter.map(EnvFilter::try_new) {
        None => (EnvFilter::new("info"), None),
        Some(Ok(filter)) => (filter, None),
        Some(Err(error)) => (EnvFilter::new("info"), Some(error)),
    };

    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        .with_writer(io::stderr);
    let lines = match format {
        LogFormat::Text => lines.with_target(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let (traces, trace_error) = match Traces::is_enabled().then(Traces::start) {
        None => (None, None),
        Some(Ok(traces)) => (Some(traces), None),
        Some(Err(error)) => (None, Some(error)),
    };

    // Per-request spans are too many for the log, so traces have their own filter.
    let muster_targets = Targets::new().with_target("muster", Level::DEBUG);
    let spans = traces.as_ref().map(|traces| {
        tracing_opentelemetry::layer().with_tracer(traces.tracer()).with_filter(muster_targets)
    });
    let installed =
        tracing_subscriber::registry().with(lines.with_filter(filter)).with(spans).try_init();
    if installed.is_ok() {
        if let Some(error) = filter_error {
            tracing::warn!(%error, "MUSTER_LOG cannot be read; using 'info'");
        }
        if let Some(error) = trace_error {
            tracing::warn!(%error, "no traces are sent");
        }
    }

    Telemetry { _traces: traces }
}
