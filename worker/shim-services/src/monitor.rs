//! The monitor of a container: a child of the shim that represents the container.
//!
//! It makes and starts the container, copies its output, and exits when the container has ended and is removed. The shim
//! controls it by signals: SIGTERM is passed on to the container, SIGINT kills it. The monitor also gets SIGINT when the
//! shim dies.
//!
//! It holds a pidfd of the container's first process. When that process ends, the kernel ends all others of the container.
//! So the container can be killed, and its end is noticed, even if the engine does not answer.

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
use muster_engine::{Engine, Output, Stand};
use muster_model::ExitStatus;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;

use muster_shim::machine::processes;
use muster_shim::monitor::{ContainerTask, EXEC, NewContainer, outcome};
use muster_shim::{Failure, log_error, record};
use process::Process;

/// How long the engine may take to report how a container has ended.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often it is asked.
const POLL: Duration = Duration::from_millis(10);

/// After how many searches without a result no process of a container is left.
const EMPTY_SEARCHES: u32 = 20;

/// How long to wait before attaching again to a container whose engine has closed the connection.
const REATTACH_AFTER: Duration = Duration::from_secs(1);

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
    let unusable = || io::Error::new(io::ErrorKind::InvalidInput, "no task of a monitor");
    let directory = file.parent().ok_or_else(unusable)?;
    let name = file.file_name().and_then(|name| name.to_str()).ok_or_else(unusable)?;
    if name.starts_with(EXEC) {
        return exec::run(&record::read(directory, name)?.ok_or_else(unusable)?);
    }
    let task: ContainerTask = record::read(directory, name)?.ok_or_else(unusable)?;
    let status = muster_service::block_on(async {
        let requests = Requests::listen()?;
        // Until now this process died with the shim, which was right as long as there was no container.
        set_parent_process_death_signal(Some(Signal::INT))?;
        Ok::<_, io::Error>(monitor(&task, requests).await)
    })??;
    record::write(directory, &outcome(name), &status).map(|()| ExitCode::SUCCESS)
}

/// What the shim wants to happen to a container.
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
    // A container of this name was left by a monitor that was killed.
    let cleared = engine.remove(name).await;
    if task.only_remove || cleared.is_err() {
        return cleared.map_or_else(Into::into, |()| ExitStatus::Code(0));
    }
    let status = run_container(&engine, &task.container, requests).await.unwrap_or_else(Into::into);
    if let Err(failure) = engine.remove(name).await {
        log_error(format_args!("{}", failure.why));
        // The engine may have failed while it started the container. Its processes must not survive; the agent removes the
        // container together with the replica.
        kill_processes(&task.container).await;
    }
    status
}

/// Kills the processes of a container without its engine.
async fn kill_processes(container: &NewContainer) {
    let Some(marker) = value_of(&container.environment, MARKER_VARIABLE) else { return };
    let mut empty = 0;
    while empty < EMPTY_SEARCHES {
        empty = if processes::kill_marked(marker) == 0 { empty + 1 } else { 0 };
        sleep(POLL).await;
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
    let mut memory = None;
    if let Some(mut process) = Process::find(engine, &container.name).await? {
        loop {
            tokio::select! {
                biased;
                () = process.ended() => break,
                request = requests.next() => {
                    let sent = process.signal(request).await;
                    killed = killed.or(sent);
                }
                chunk = output.next() => copy(&chunk),
            }
        }
        memory = process.memory_kills();
    }
    output.drain().await;
    let (code, out_of_memory) = exit_code(engine, &container.name).await;
    let ran_out = out_of_memory || memory.is_some_and(|kills| kills > 0);
    Ok(match (status(code), killed) {
        // SIGKILL was sent in place of another signal, which the program would have died of.
        (ExitStatus::Signal(9), Some(signal)) => ExitStatus::Signal(signal),
        (ExitStatus::Signal(9), None) if ran_out => ExitStatus::OutOfMemory,
        (status, _) => status,
    })
}

/// The exit code of a container, and whether it ran out of memory. An engine that does not answer counts as SIGKILL.
async fn exit_code(engine: &Engine, name: &str) -> (i64, bool) {
    let reported = timeout(ENGINE_TIMEOUT, async {
        loop {
            if let Ok(Some(Stand::Ended { code, out_of_memory })) = engine.stand(name).await {
                return (code, out_of_memory);
            }
            sleep(POLL).await;
        }
    });
    reported.await.unwrap_or((137, false))
}

/// Engines report a signal as shells do, as 128 and its number.
fn status(code: i64) -> ExitStatus {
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
            sleep(REATTACH_AFTER).await;
            self.output = self.engine.attach(self.name).await.ok();
        }
    }

    /// Copies the rest of the output of a container that has ended.
    async fn drain(&mut self) {
        let Some(output) = &mut self.output else { return };
        while let Ok(Some(Ok(chunk))) = timeout(ENGINE_TIMEOUT, output.next()).await {
            copy(&chunk);
        }
    }
}

/// Writes output to the shim. Errors mean that the shim is gone.
fn copy(chunk: &LogOutput) {
    let (out, error) = (io::stdout(), io::stderr());
    let to = match chunk {
        LogOutput::StdErr { .. } => error.as_fd(),
        _ => out.as_fd(),
    };
    // The standard library's own writer would hold unfinished lines back.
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
            assert_eq!(status(code), expected, "{code}");
        }
    }
}
