//! L3: the sidecar of a training pod on Kubernetes.
//!
//! Every sidecar serves the training socket, as a shim does. The sidecar of rank 0, the leader,
//! also runs the coordinator's state machine for this one generation, and the others follow its
//! orders. See `docs/development/adr/0044-the-sidecar-of-rank-0-coordinates.md`.

mod config;
mod coordinator;
mod error;
mod follower;
mod leader;
mod link;
mod messages;
mod port;
mod record;
mod sidecar;
mod stop;

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use config::Config;
use error::Error;

/// The kubelet copies this file into the pod's status.
const TERMINATION_LOG: &str = "/dev/termination-log";

const USAGE: &str = "muster-operator adds this program to the pods of training jobs.

Usage: muster-sidecar serve CONFIG      CONFIG is JSON
       muster-sidecar stop DIRECTORY    tells the running sidecar that its pod is being deleted";

fn main() -> ExitCode {
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let outcome = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", config] => Config::parse(config).and_then(|config| sidecar::run(&config)),
        ["stop", directory] => {
            stop::announce(Path::new(directory));
            Ok(())
        }
        ["--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    outcome.map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
}

fn fail(error: &Error) -> ExitCode {
    eprintln!("{error}");
    if let Ok(mut file) = OpenOptions::new().write(true).open(TERMINATION_LOG) {
        let _ = write!(file, "{error}");
    }
    ExitCode::FAILURE
}
