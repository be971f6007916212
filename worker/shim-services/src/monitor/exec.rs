//! A program that a user runs in a container. This process represents it for the shim: it copies
//! input, output, terminal size and signals, and exits with the program's exit code.

use std::io::{self, Read as _};
use std::process::ExitCode;
use std::task::Poll;

use muster_engine::{Engine, Program};
use muster_shim::monitor::ExecTask;
use muster_shim::{Failure, log_error};
use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{OptionalActions, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::AsyncWriteExt as _;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;

use super::{ENGINE_TIMEOUT, POLL_INTERVAL, forward_output};

/// The exit code of shells for a program that cannot be run.
const CANNOT_RUN: u8 = 126;

/// The signals that are passed on to the program.
const FORWARDED_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Runs the program and returns its exit code.
pub(super) fn run(task: &ExecTask) -> io::Result<ExitCode> {
    muster_service::block_on(run_program(task))?.map(ExitCode::from)
}

async fn run_program(task: &ExecTask) -> io::Result<u8> {
    let listen = |kind: Signal| Ok((kind, signal(SignalKind::from_raw(kind.as_raw()))?));
    let mut signals: Vec<_> =
        FORWARDED_SIGNALS.into_iter().map(listen).collect::<io::Result<_>>()?;
    let mut resized = signal(SignalKind::window_change())?;

    let has_stdin = task.stdin || task.tty;
    let started = async {
        let engine = Engine::connect(&task.engine).await?;
        // The engine may still be starting the container. If it never runs, the shim ends this
        // process with the replica.
        while engine.status(&task.container).await?.is_none() {
            sleep(POLL_INTERVAL).await;
        }
        let program = engine.exec(&task.container, &task.command, has_stdin, task.tty).await?;
        Ok::<_, Failure>((engine, program))
    };

    let (engine, mut program) = match started.await {
        Ok(started) => started,
        Err(failure) => {
            log_error(format_args!("{}", failure.reason));
            return Ok(CANNOT_RUN);
        }
    };

    if task.tty {
        // The container has a terminal of its own. This one passes all input on unchanged.
        let mut modes = tcgetattr(io::stdin())?;
        modes.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
        resize(&engine, &program).await;
    }

    let mut stdin = has_stdin.then(read_stdin);
    loop {
        tokio::select! {
            chunk = program.output.next() => match chunk {
                Some(Ok(chunk)) => forward_output(&chunk),
                _ => break,
            },
            read = next_input(&mut stdin) => {
                let written = match &read {
                    Some(chunk) => program.input.write_all(chunk).await,
                    None => program.input.shutdown().await,
                };
                if read.is_none() || written.is_err() || program.input.flush().await.is_err() {
                    stdin = None;
                }
            }
            signal = next_signal(&mut signals) => {
                if let Ok(Some(pid)) = engine.inspect_exec(&program).await
                    && let Some(pid) = Pid::from_raw(pid)
                {
                    let _ = kill_process(pid, signal);
                }
            }
            Some(()) = resized.recv() => resize(&engine, &program).await,
        }
    }

    let code = timeout(ENGINE_TIMEOUT, async {
        loop {
            match engine.inspect_exec(&program).await {
                Err(code) => return code,
                Ok(_) => sleep(POLL_INTERVAL).await,
            }
        }
    });

    Ok(u8::try_from(code.await.unwrap_or(137)).unwrap_or(CANNOT_RUN))
}

/// The next signal that arrives.
async fn next_signal(signals: &mut [(Signal, unix::Signal)]) -> Signal {
    std::future::poll_fn(|context| {
        let mut listeners = signals.iter_mut();
        let received = listeners.find_map(|(signal, listener)| {
            listener.poll_recv(context).is_ready().then_some(*signal)
        });
        received.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Reads standard input on a new thread until it ends.
fn read_stdin() -> mpsc::Receiver<Vec<u8>> {
    let (sender, chunks) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut chunk = vec![0; 16 << 10];
        while let Ok(length @ 1..) = io::stdin().lock().read(&mut chunk) {
            if sender.blocking_send(chunk[..length].to_vec()).is_err() {
                return;
            }
        }
    });
    chunks
}

/// Returns the next chunk of input, or `None` at its end. Never completes if there is no input.
async fn next_input(stdin: &mut Option<mpsc::Receiver<Vec<u8>>>) -> Option<Vec<u8>> {
    match stdin {
        Some(stdin) => stdin.recv().await,
        None => std::future::pending().await,
    }
}

async fn resize(engine: &Engine, program: &Program) {
    if let Ok(size) = tcgetwinsize(io::stdin()) {
        engine.resize(program, size.ws_row, size.ws_col).await;
    }
}
