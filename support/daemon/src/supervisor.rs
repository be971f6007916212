//! Supervised tasks. Daemons spawn tasks only through this module.
//!
//! Each kind of task declares whether its exit stops the daemon (as for a server, but not for a
//! connection), and whether shutdown waits for it or aborts it. A panic counts as an exit with an
//! error. Shutdown cancels the token, gives the awaited tasks a grace period to finish, and drops
//! the others.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, warn};

/// How a task is treated when the daemon shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnStop {
    /// The task watches the token and exits by itself. Shutdown waits for it.
    Wait,
    /// The task is dropped at its next await point.
    Abort,
}

/// What happens when a task exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnEnd {
    /// The task is essential, so any exit stops the daemon.
    StopDaemon,
    /// An error is logged.
    Log,
}

/// The name and supervision policy of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskKind {
    /// The name used in logs.
    pub name: &'static str,
    /// How the task is treated at shutdown.
    pub on_stop: OnStop,
    /// What happens when the task exits.
    pub on_end: OnEnd,
}

/// Why a daemon stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stopped {
    /// Shutdown was requested.
    Requested,
    /// An essential task has exited.
    TaskEnded {
        /// The name of the task.
        task: &'static str,
        /// The task's error, or a note that it returned or panicked.
        reason: String,
    },
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requested => f.write_str("asked to stop"),
            Self::TaskEnded { task, reason } => write!(f, "{task} has ended: {reason}"),
        }
    }
}

/// A task whose type and error type are erased.
type Task = Pin<Box<dyn Future<Output = Result<(), TaskError>> + Send>>;
type TaskError = Box<dyn fmt::Display + Send>;

/// Spawns tasks under a supervisor; cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    token: CancellationToken,
    tracker: TaskTracker,
    ended: mpsc::Sender<Stopped>,
}

/// Owns the tasks of a daemon.
#[derive(Debug)]
pub struct Supervisor {
    tasks: Tasks,
    ended: mpsc::Receiver<Stopped>,
}

impl Tasks {
    /// Spawns a task. Its error, or its panic, is handled as its kind declares.
    pub fn spawn<F, E>(&self, kind: TaskKind, future: F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + Send + 'static,
    {
        // Boxed, because tokio's tasks are large and would be compiled for each future.
        self.spawn_boxed(
            kind,
            Box::pin(async { future.await.map_err(|error| Box::new(error) as TaskError) }),
        );
    }

    #[allow(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn spawn_boxed(&self, kind: TaskKind, future: Task) {
        let inner = match kind.on_stop {
            OnStop::Wait => tokio::spawn(self.tracker.track_future(future)),
            OnStop::Abort => {
                let token = self.token.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        () = token.cancelled() => Ok(()),
                        ended = future => ended,
                    }
                })
            }
        };

        let ended = self.ended.clone();
        let token = self.token.clone();
        tokio::spawn(async move {
            let outcome = inner.await;
            let succeeded = matches!(outcome, Ok(Ok(())));
            let reason = match outcome {
                Ok(Ok(())) => "it returned".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(join) if join.is_cancelled() => return,
                Err(join) => format!("it panicked: {join}"),
            };

            let stopping = token.is_cancelled();
            match kind.on_end {
                OnEnd::StopDaemon if !stopping => {
                    error!(task = kind.name, %reason, "a task that must run has ended");
                    let _ = ended.try_send(Stopped::TaskEnded { task: kind.name, reason });
                }
                _ if succeeded => debug!(task = kind.name, "task ended"),
                _ => warn!(task = kind.name, %reason, "task ended"),
            }
        });
    }

    /// Returns the token that is cancelled when the daemon shuts down.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }
}

impl Default for Supervisor {
    fn default() -> Self {
        Self::new()
    }
}

impl Supervisor {
    /// Creates a supervisor without tasks.
    pub fn new() -> Self {
        let (ended_tx, ended) = mpsc::channel(8);
        let tasks =
            Tasks { token: CancellationToken::new(), tracker: TaskTracker::new(), ended: ended_tx };
        Self { tasks, ended }
    }

    /// Returns the handle for spawning tasks.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Waits until an essential task exits.
    pub async fn failed(&mut self) -> Stopped {
        // The sender lives in self, so the channel cannot close.
        self.ended.recv().await.unwrap_or(Stopped::Requested)
    }

    /// Shuts down: cancels the token, which drops the [`OnStop::Abort`] tasks, and waits up to
    /// `grace` for the others. Returns whether they all finished in time.
    pub async fn stop(self, grace: Duration) -> bool {
        self.tasks.token.cancel();
        self.tasks.tracker.close();
        let in_time = tokio::time::timeout(grace, self.tasks.tracker.wait()).await.is_ok();
        if !in_time {
            warn!(left = self.tasks.tracker.len(), "tasks did not stop within {grace:?}");
        }
        in_time
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::sync::oneshot;

    use super::*;

    const MUST_RUN: TaskKind =
        TaskKind { name: "must-run", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
    const CONNECTION: TaskKind =
        TaskKind { name: "connection", on_stop: OnStop::Abort, on_end: OnEnd::Log };

    #[tokio::test]
    async fn a_task_that_must_run_and_panics_stops_the_daemon() {
        let mut supervisor = Supervisor::new();
        supervisor.tasks().spawn(CONNECTION, async { Err("closed") });
        supervisor.tasks().spawn(MUST_RUN, async {
            assert!(std::hint::black_box(false), "boom");
            Ok::<(), Infallible>(())
        });
        let Stopped::TaskEnded { task, reason } = supervisor.failed().await else {
            panic!("nobody asked")
        };
        assert_eq!(task, "must-run");
        assert!(reason.contains("panicked"), "{reason}");
    }

    #[tokio::test]
    async fn a_stop_waits_for_those_that_finish_and_aborts_the_others() {
        let supervisor = Supervisor::new();
        let token = supervisor.tasks().token().clone();
        let (done, finished) = oneshot::channel();
        supervisor.tasks().spawn(MUST_RUN, async move {
            token.cancelled().await;
            let _ = done.send(());
            Ok::<(), Infallible>(())
        });
        let (held, aborted) = oneshot::channel::<()>();
        supervisor.tasks().spawn(CONNECTION, async move {
            let _held = held;
            std::future::pending::<Result<(), Infallible>>().await
        });
        assert!(supervisor.stop(Duration::from_millis(100)).await);
        assert!(finished.await.is_ok());
        assert!(aborted.await.is_err());
    }

    #[tokio::test]
    async fn a_task_that_does_not_stop_is_given_up_after_the_grace() {
        let supervisor = Supervisor::new();
        supervisor.tasks().spawn(MUST_RUN, std::future::pending::<Result<(), Infallible>>());
        assert!(!supervisor.stop(Duration::from_millis(20)).await);
    }
}
