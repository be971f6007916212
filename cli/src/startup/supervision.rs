//! The logging, the runtime and the shutdown of a daemon.

use std::process::ExitCode;
use std::time::Duration;

use muster_commands::args::Global;
use muster_commands::exit::{EXIT_EXCLUDED, Failure};
use muster_coordinator::MEMBERSHIP_TASK;
use muster_model::ErrorCode;
use muster_service::{LogFormat, Signals, Stopped, Supervisor, Telemetry, init_telemetry};
use tracing::{error, info};

/// Starts logging. Logging stops when the result is dropped.
pub(crate) fn start_logging(global: &Global) -> Telemetry {
    let format = if global.log_json { LogFormat::Json } else { LogFormat::Text };
    init_telemetry(global.log.as_deref(), format)
}

/// How long a graceful shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a daemon, with the highest possible limit of open files. Two workers, so that one blocked
/// task does not delay all others.
pub(crate) fn run_daemon<T>(
    daemon: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    muster_service::raise_open_files();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.on_thread_park(crate::allocator::release_unused_memory);
    let runtime = builder.worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(daemon);
    // Do not wait for blocking tasks; they end with the process.
    runtime.shutdown_background();
    result
}

/// Runs until there is a signal or an essential task fails, then shuts down gracefully. A second
/// signal stops it at once.
pub(crate) async fn supervise(
    supervisor: Supervisor,
    signals: Signals,
    idle: impl Future<Output = ()>,
) -> Result<ExitCode, Failure> {
    supervise_until(supervisor, signals, idle, || ()).await
}

/// Like [`supervise`], but calls `stopping` before it shuts down.
pub(crate) async fn supervise_until(
    mut supervisor: Supervisor,
    mut signals: Signals,
    idle: impl Future<Output = ()>,
    stopping: impl FnOnce(),
) -> Result<ExitCode, Failure> {
    let stopped = tokio::select! {
        () = idle => {
            info!("stopping: idle");
            Stopped::Requested
        }
        signal = signals.next() => {
            info!(signal, "stopping");
            Stopped::Requested
        }
        failed = supervisor.failed() => failed,
    };

    stopping();
    tokio::select! {
        _ = supervisor.stop(SHUTDOWN_TIMEOUT) => {}
        signal = signals.next() => {
            info!(signal, "stopping at once");
            return Ok(ExitCode::FAILURE);
        }
    }

    exit_of(stopped)
}

/// Runs until `work`, which handles signals itself, has ended or an essential task fails. Then
/// shuts down gracefully.
pub(crate) async fn supervise_work(
    mut supervisor: Supervisor,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<ExitCode, Failure> {
    let stopped = tokio::select! {
        result = work => result.map(|()| Stopped::Requested),
        failed = supervisor.failed() => Ok(failed),
    };
    supervisor.stop(SHUTDOWN_TIMEOUT).await;
    exit_of(stopped?)
}

fn exit_of(stopped: Stopped) -> Result<ExitCode, Failure> {
    match stopped {
        Stopped::Requested => Ok(ExitCode::SUCCESS),
        Stopped::TaskEnded { task, reason } if task == MEMBERSHIP_TASK.name => {
            Err(Failure::refused(ErrorCode::MEMBER_REFUSED, reason).with_exit(EXIT_EXCLUDED))
        }
        Stopped::TaskEnded { .. } => {
            error!("{stopped}");
            Err(Failure::unreachable(
                ErrorCode::DAEMON_STOPPED,
                format!("the daemon has stopped: {stopped}"),
            ))
        }
    }
}
