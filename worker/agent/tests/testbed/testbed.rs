//! The helper binary that the agent's tests start:
//!
//! * `muster-agent-testbed shim DIR`: a shim, like `muster shim DIR`;
//! * `muster-agent-testbed agent OPTIONS`: an agent that hosts a runtime until it is killed. It
//!   reads calls from standard input and writes replica states to standard output, both as JSON
//!   lines.

#[path = "agent.rs"]
mod agent;
#[path = "../runtime/remote.rs"]
mod remote;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [mode, directory] if mode == "shim" => muster_shim_services::run(Path::new(directory)),
        [mode, options] if mode == "agent" => agent::serve(options),
        _ => {
            eprintln!("usage: muster-agent-testbed shim DIR | agent OPTIONS");
            ExitCode::from(64)
        }
    }
}
