//! `muster down`

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use muster_host::processes::{signal_if_started_at, wait_for_exit};
use muster_host::replica::{EXIT_FILE, SHIM_FILE, ShimProcess, read};
use rustix::process::Signal;

use crate::args::Global;
use crate::connect::local_data_dir;
use crate::daemon;
use crate::exit::Failure;
use crate::output::{Spinner, print_message};

/// `muster down`
#[derive(Debug, Args)]
pub(crate) struct Down {
    /// Also stop the ranks on this machine, and wait while they save. Their jobs restart.
    #[arg(long)]
    pub(crate) stop_ranks: bool,
}

/// Returns the directories of the replicas that were started and have not exited.
fn running_replicas(data: &Path) -> io::Result<Vec<PathBuf>> {
    let replicas = muster_disk::entries(&data.join("agent/replicas"))?;
    let mut paths: Vec<PathBuf> = replicas.iter().map(std::fs::DirEntry::path).collect();
    paths.retain(|path| path.join(SHIM_FILE).exists() && !path.join(EXIT_FILE).exists());
    Ok(paths)
}

/// Drains the node as far as the coordinator allows. Each remaining shim gives its ranks their
/// grace period, and then kills them.
fn stop_ranks(data: &Path) -> Result<ExitCode, Failure> {
    if !data.join("agent").try_exists()? {
        return Err(Failure::usage(format!(
            "no agent has run on {}; for an installed one, add --data-dir /var/lib/muster-agent, \
             or without root --data-dir ~/.local/share/muster-nodes/HOST/data",
            data.display()
        )));
    }

    let spinner = Spinner::start("waiting for the ranks to stop");
    if let Err(error) = daemon::drain::request(data) {
        print_message(format!("warning: the node is not drained: {error}"));
    }
    daemon::stop(data)?;
    if daemon::has_agent(data) {
        return Err(Failure::usage(format!(
            "the agent that runs on {} would start the ranks again; stop it first",
            data.display()
        )));
    }

    let mut shims = Vec::new();
    for replica in running_replicas(data)? {
        match read::<ShimProcess>(&replica, SHIM_FILE) {
            Ok(Some(shim)) => {
                shims.extend(signal_if_started_at(shim.pid, shim.started, Signal::TERM))
            }
            Ok(None) => {}
            Err(error) => print_message(format!("warning: {}: {error}", replica.display())),
        }
    }
    for shim in &shims {
        wait_for_exit(shim)?;
    }
    spinner.finish(&format!("stopped, with all ranks of {}", data.display()));
    Ok(ExitCode::SUCCESS)
}

pub(super) fn run(global: &Global, args: &Down) -> Result<ExitCode, Failure> {
    let data = local_data_dir(global)?;
    if args.stop_ranks {
        return stop_ranks(&data);
    }

    let spinner = Spinner::start("stopping");
    match daemon::stop(&data)? {
        Some(pid) => {
            spinner.finish(&format!("stopped (pid {pid})"));
            if let running @ 1.. = running_replicas(&data)?.len() {
                let subject = if running == 1 { "replica keeps" } else { "replicas keep" };
                print_message(format!(
                    "{running} {subject} running; `muster up` or `muster run` takes over again"
                ));
            }
        }
        None => {
            drop(spinner);
            print_message(if daemon::has_agent(&data) {
                format!(
                    "an agent runs on {}, without a coordinator: stop it where it was started, \
                     with Ctrl-C or systemctl, or together with its ranks with --stop-ranks",
                    data.display()
                )
            } else {
                format!("nothing is running on {}", data.display())
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}
