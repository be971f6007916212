//! Optuna in a process of its own.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use muster_benches::Peer;
use muster_tuning::{Distribution, Kind, Parameter};
use serde_json::json;

use crate::functions::{Assignments, Function};

const PEER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/suggest.py");

pub(crate) struct Optuna {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Optuna {
    /// Starts Optuna with the `python3` on the path, if it is installed there.
    pub(crate) fn start() -> Option<Self> {
        let peer = Peer::find("optuna (pip install optuna scipy torch greenlet)", || {
            let code = "import optuna; print('optuna', optuna.__version__)";
            let output = Command::new("python3").args(["-c", code]).output().ok()?;
            let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            output.status.success().then_some(text)
        });
        if !peer.is_present() {
            return None;
        }
        let mut command = Command::new("python3");
        command.args(["-W", "ignore", PEER_SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("python starts");
        let input = process.stdin.take().expect("a pipe");
        let output = BufReader::new(process.stdout.take().expect("a pipe"));
        Some(Self { process, input, output })
    }

    /// Runs a whole search.
    pub(crate) fn search(
        &mut self,
        sampler: &str,
        function: &Function,
        seed: u64,
        trials: usize,
        mut measure: impl FnMut(&Assignments) -> f64,
    ) {
        let parameters: Vec<_> = function.parameters.iter().map(space).collect();
        let search = json!({
            "sampler": sampler, "seed": seed, "trials": trials, "parameters": parameters,
        });
        writeln!(self.input, "{search}").expect("it reads");
        for _ in 0..trials {
            let mut line = String::new();
            self.output.read_line(&mut line).expect("it answers");
            let assignments = serde_json::from_str(&line).expect("it answers with parameters");
            writeln!(self.input, "{}", measure(&assignments)).expect("it reads");
        }
    }
}

impl Drop for Optuna {
    fn drop(&mut self) {
        // It may be in the middle of a search when the benchmark fails.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn space(parameter: &Parameter) -> serde_json::Value {
    json!({
        "name": parameter.name,
        "min": parameter.min,
        "max": parameter.max,
        "step": parameter.step,
        "list": parameter.list,
        "whole": parameter.kind == Kind::Int,
        "log": parameter.distribution == Distribution::LogUniform,
    })
}
