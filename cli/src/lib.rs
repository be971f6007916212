//! L3: the command line and the daemons of the `muster` binary. Its client commands are in
//! `muster-commands`.
//!
//! Internal subcommands such as `muster shim DIR` are dispatched first: a shim starts for every
//! replica, and does not need the setup of other commands. `muster rsh` also bypasses clap, because
//! it takes the command line of ssh.

mod allocator;
mod commands;
#[cfg(test)]
mod commands_reference;
#[cfg(test)]
#[path = "../commands/src/generated_pages.rs"]
mod generated_pages;
mod guesses;
mod help;
#[cfg(test)]
mod help_snapshot;
mod rsh;
mod slurm_reader;
mod slurm_task;
mod startup;
#[cfg(test)]
mod variables_reference;

use std::path::Path;
use std::process::ExitCode;

use muster_commands::exit::{self, Failure};
use muster_commands::{installer, output, slurm};

use crate::commands::Cli;

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let words = || std::env::args().skip(2).collect::<Vec<_>>();
    let result = match arguments.next().as_ref().and_then(|first| first.to_str()) {
        Some("shim") => match (arguments.next(), arguments.next()) {
            (Some(directory), None) => Ok(muster_shim_services::run(directory.as_ref())),
            _ => Err(Failure::usage("usage: muster shim DIRECTORY")),
        },
        Some("warm") => Ok(muster_shim::warm::run(&arguments.collect::<Vec<_>>())),
        Some("step") => Ok(muster_step::run(&words())),
        Some(muster_models::COMMAND) => Ok(muster_models::run()),
        Some(muster_ssh::COMMAND) => Ok(muster_ssh::run(&words())),
        Some("copier") => Ok(muster_copier::run(&words().concat())),
        Some("image-worker") => Ok(muster_images::worker::run(&words())),
        Some("all-reduce") => Ok(muster_agent::all_reduce(&words().concat())),
        Some(muster_machine::CUDA_PROBE_COMMAND) => Ok(muster_agent::cuda_probe()),
        Some("copy-self") => match (arguments.next(), arguments.next()) {
            (Some(target), None) => copy_self(target.as_ref()),
            _ => Err(Failure::usage("usage: muster copy-self FILE")),
        },
        Some(installer::COMMAND) => Ok(installer::run()),
        Some(slurm::TASK_COMMAND) => slurm_task::run(&arguments.collect::<Vec<_>>()),
        Some(slurm::login::reader::COMMAND) => slurm_reader::run(),
        Some("rsh") => rsh::run(&words()),
        _ => Cli::read().map_or_else(Ok, commands::run),
    };

    match result {
        Ok(code) if code == ExitCode::SUCCESS && output::has_lost_output() => {
            exit::EXIT_REFUSED.into()
        }
        Ok(code) => code,
        Err(failure) => failure.report(),
    }
}

/// Copies this program. The Helm chart adds it to the agents' image from one that has no `cp`.
fn copy_self(target: &Path) -> Result<ExitCode, Failure> {
    std::fs::copy(std::env::current_exe()?, target)
        .map_err(|error| Failure::usage(format!("cannot write {}: {error}", target.display())))?;
    Ok(ExitCode::SUCCESS)
}
