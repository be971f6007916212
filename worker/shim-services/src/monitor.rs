//! The monitor of a container: a child of the shim that acts as the container's proxy.
//!
//! It creates and starts the container, copies its output, and exits once the container has exited
//! and is removed. The shim controls it by signals: SIGTERM is forwarded to the container, and
//! SIGINT kills it. The monitor also gets SIGINT when the shim dies.
//!
//! It holds a pidfd of the container's init process. When that process exits, the kernel kills the
//! rest of the container. So the monitor can kill the container and detect its exit even if the
//! engine is unresponsive.

mod exec;
mod process;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use bollard::container::LogOutput;
use muster_agent_core::launch::{MARKER_VARIABLE, value_of};
use muster_engine::{ContainerStatus, Engine, Output};
use muster_model::ExitStatus;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;

use muster_shim::machine::processes;
use muster_shim::monitor::{ContainerTask, EXEC_TASK_PREFIX, NewContainer, exit_file};
use muster_shim::{Failure, log_error, record};
use process::Process;

/// How long the engine may take to report how a container has ended.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A container counts as gone after this many consecutive searches find none of its processes.
const REQUIRED_EMPTY_SEARCHES: u32 = 20;

/// How long to wait before attaching again to a container whose engine has closed the connection.
const REATTACH_DELAY: Duration = Duration::from_secs(1);

/// Runs the monitor whose task is in `file`.
pub(crate) fn run(file: &Path) -> ExitCode {
    match run_task(file) {
        Ok(code) => code,
        Err(error) => {
            log_error(format_args!("muster shim {}: {error}", file.display()));
            ExitCode::FAILURE
        }
    }
}

fn run_task(file: &Path) -> io::Result<ExitCode> {
    let unusable = || io::Error::new(io::ErrorKind::InvalidInput, "not a monitor task");
    let directory = file.parent().ok_or_else(unusable)?;
    let name = file.file_name().and_then(|name| name.to_str()).ok_or_else(unusable)?;
    if name.starts_with(EXEC_TASK_PREFIX) {
        return exec::run(&record::read(directory, name)?.ok_or_else(unusable)?);
    }
    let task: ContainerTask = record::read(directory, name)?.ok_or_else(unusable)?;
    let exit_status = muster_service::block_on(async {
        let requests = Requests::listen()?;
        // Until now, the shim's death would kill this process outright, which is safe only while
        // there is no container to clean up.
        set_parent_process_death_signal(Some(Signal::INT))?;
        Ok::<_, io::Error>(monitor(&task, requests).await)
    })??;
    record::write(directory, &exit_file(name), &exit_status).map(|()| ExitCode::SUCCESS)
}

/// A request from the shim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Terminate,
    Kill,
}

struct Requests {
    terminate: unix::Signal,
    kill: unix::Signal,
}

impl Requests {
    fn listen() -> io::Result<Self> {
        let kill = unix::signal(SignalKind::interrupt())?;
        Ok(Self { terminate: unix::signal(SignalKind::terminate())?, kill })
    }

    async fn next(&mut self) -> Request {
        tokio::select! {
            biased;
            _ = self.kill.recv() => Request::Kill,
            _ = self.terminate.recv() => Request::Terminate,
        }
    }
}

async fn monitor(task: &ContainerTask, requests: Requests) -> ExitStatus {
    let name = &task.container.name;
    let engine = match Engine::connect(&task.engine).await {
        Ok(engine) => engine,
        Err(failure) => return failure.into(),
    };
    // A monitor that was killed may have left a container of this name.
    let cleared = engine.remove(name).await;
    if task.only_remove || cleared.is_err() {
        return cleared.map_or_else(Into::into, |()| ExitStatus::Code(0));
    }
    let exit_status =
        run_container(&engine, &task.container, requests).await.unwrap_or_else(Into::into);
    if let Err(failure) = engine.remove(name).await {
        log_error(format_args!("{}", failure.reason));
        // The engine may have failed while it started the container. Its processes must not
        // survive; the agent removes the container together with the replica.
        kill_processes(&task.container).await;
    }
    exit_status
}

/// Kills the processes of a container without its engine.
async fn kill_processes(container: &NewContainer) {
    let Some(marker) = value_of(&container.environment, MARKER_VARIABLE) else { return };
    let mut empty = 0;
    while empty < REQUIRED_EMPTY_SEARCHES {
        empty = if processes::kill_marked(marker) == 0 { empty + 1 } else { 0 };
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_container(
    engine: &Engine,
    container: &NewContainer,
    mut requests: Requests,
) -> Result<ExitStatus, Failure> {
    engine.create(container).await?;
    let mut output = Attached::new(engine, &container.name).await?;
    engine.start(&container.name).await?;
    let mut killed = None;

    let mut oom_kills = None;
    if let Some(mut process) = Process::find(engine, &container.name).await? {
        loop {
            tokio::select! {
                biased;
                () = process.ended() => break,
                request = requests.next() => {
                    let sent = process.signal(request).await;
                    killed = killed.or(sent);
                }
                chunk = output.next() => forward_output(&chunk),
            }
        }
        oom_kills = process.memory_kills();
    }

    output.drain().await;
    let (code, out_of_memory) = exit_code(engine, &container.name).await;
    let was_oom_killed = out_of_memory || oom_kills.is_some_and(|kills| kills > 0);
    Ok(match (to_exit_status(code), killed) {
        // SIGKILL was sent in place of another signal, so report that one.
        (ExitStatus::Signal(9), Some(signal)) => ExitStatus::Signal(signal),
        (ExitStatus::Signal(9), None) if was_oom_killed => ExitStatus::OutOfMemory,
        (exit_status, _) => exit_status,
    })
}

/// Returns the exit code of a container and whether it ran out of memory. If the engine does not
/// respond, reports SIGKILL.
async fn exit_code(engine: &Engine, name: &str) -> (i64, bool) {
    let reported = timeout(ENGINE_TIMEOUT, async {
        loop {
            if let Ok(Some(ContainerStatus::Ended { code, out_of_memory })) =
                engine.status(name).await
            {
                return (code, out_of_memory);
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    reported.await.unwrap_or((137, false))
}

/// Converts an engine's exit code. Like shells, engines report a signal as 128 plus its number.
fn to_exit_status(code: i64) -> ExitStatus {
    match u8::try_from(code.rem_euclid(256)) {
        Ok(code @ 129..=192) => ExitStatus::Signal(code - 128),
        Ok(code) => ExitStatus::Code(code),
        Err(_) => ExitStatus::Code(u8::MAX),
    }
}

/// The output of a container. Attaches again if the engine was restarted.
struct Attached<'a> {
    engine: &'a Engine,
    name: &'a str,
    output: Option<Output>,
}

impl<'a> Attached<'a> {
    async fn new(engine: &'a Engine, name: &'a str) -> Result<Self, Failure> {
        Ok(Self { engine, name, output: Some(engine.attach(name).await?) })
    }

    async fn next(&mut self) -> LogOutput {
        loop {
            if let Some(output) = &mut self.output {
                match output.next().await {
                    Some(Ok(chunk)) => return chunk,
                    _ => self.output = None,
                }
            }
            sleep(REATTACH_DELAY).await;
            self.output = self.engine.attach(self.name).await.ok();
        }
    }

    /// Copies the rest of the output of a container that has ended.
    async fn drain(&mut self) {
        let Some(output) = &mut self.output else { return };
        while let Ok(Some(Ok(chunk))) = timeout(ENGINE_TIMEOUT, output.next()).await {
            forward_output(&chunk);
        }
    }
}

/// Writes output to the shim. Errors mean that the shim is gone.
fn forward_output(chunk: &LogOutput) {
    let out = io::stdout();
    let error = io::stderr();
    let to = match chunk {
        LogOutput::StdErr { .. } => error.as_fd(),
        _ => out.as_fd(),
    };
    // Bypass the standard library's writer, which would buffer unfinished lines.
    if let Ok(to) = to.try_clone_to_owned() {
        let _ = File::from(to).write_all(chunk.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_above_128_are_signals() {
        for (code, expected) in [
            (0, ExitStatus::Code(0)),
            (128, ExitStatus::Code(128)),
            (137, ExitStatus::Signal(9)),
            (139, ExitStatus::Signal(11)),
            (255, ExitStatus::Code(255)),
            (-1, ExitStatus::Code(255)),
        ] {
            assert_eq!(to_exit_status(code), expected, "{code}");
        }
    }
}
