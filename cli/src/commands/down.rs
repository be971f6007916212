//! `muster down`

use std::path::Path;
use std::process::ExitCode;

use muster_shim::record::{EXIT_FILE, SHIM_FILE};

use crate::args::Global;
use crate::connect::data_dir;
use crate::daemon;
use crate::exit::Failure;
use crate::output::{Spinner, print_message};

/// Counts the replicas that were started and have not exited.
fn running_replicas(data: &Path) -> usize {
    let replicas = std::fs::read_dir(data.join("agent/replicas")).into_iter().flatten().flatten();
    replicas
        .filter(|entry| {
            entry.path().join(SHIM_FILE).exists() && !entry.path().join(EXIT_FILE).exists()
        })
        .count()
}

pub(super) fn run(global: &Global) -> Result<ExitCode, Failure> {
    let data = data_dir(global)?;
    let spinner = Spinner::start("stopping");
    match daemon::stop(&data)? {
        Some(pid) => {
            spinner.finish(&format!("stopped (pid {pid})"));
            if let running @ 1.. = running_replicas(&data) {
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
                     with Ctrl-C or systemctl",
                    data.display()
                )
            } else {
                format!("nothing is running on {}", data.display())
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}
