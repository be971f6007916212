//! `muster run --pty -- PROGRAM`: runs an interactive program on a node, like `srun --pty`.
//!
//! The job only reserves the resources; the program runs in its replica, as with `muster exec -it`.

use std::process::ExitCode;

use muster_client::Client;
use muster_launch::manifest::TrainingSpec;
use muster_model::run_summary::PLACEHOLDER_COMMAND;

use super::{attachments, rerun};
use crate::args::Global;
use crate::cluster::deletion::{self, DeleteOptions};
use crate::commands::exec::{self, Exec};
use crate::commands::wait;
use crate::exit::{EXIT_INTERRUPTED, Failure};
use crate::interrupts::Interrupts;
use crate::target::Target;

/// Runs the program, deletes the job, and returns the program's exit code.
pub(super) async fn run(
    client: &Client,
    global: &Global,
    training: TrainingSpec,
    explicit_name: Option<&str>,
) -> Result<ExitCode, Failure> {
    let command = training.command.clone();
    let attachments = training.attachments.clone();
    let placeholder = TrainingSpec {
        command: PLACEHOLDER_COMMAND.map(str::to_owned).into(),
        processes: 1,
        ..training
    };

    // Before the program starts, Ctrl-C deletes the job to release its resources.
    let interrupts = Interrupts::listen()?;
    let job = rerun::create(client, global, placeholder, explicit_name).await?;
    attachments::create_or_delete_job(&attachments, client, &job).await?;
    let target = Target { kind: job.kind.clone(), name: job.name.clone() };

    let program = Exec {
        job: format!("{}/{}", job.kind, job.name),
        replica: None,
        container: String::new(),
        stdin: true,
        tty: true,
        command,
    };

    let ended = tokio::select! {
        running = wait::until_running(client, &job.namespace, &target) => match running {
            Ok(()) => exec::run(global, &program).await,
            Err(failure) => Err(failure),
        },
        () = interrupts.reached(1) => Ok(ExitCode::from(EXIT_INTERRUPTED)),
    };

    deletion::delete(client, &job.namespace, &target, DeleteOptions::IMMEDIATE).await?;
    ended
}
