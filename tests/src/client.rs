//! The commands and waits that all cluster fixtures share.

use std::path::Path;

use serde_json::Value;

use crate::binary::Outcome;
use crate::wait::until;

/// How often a text must occur in a job's logs.
#[derive(Debug, Clone, Copy)]
pub enum Times {
    /// This often, and no more.
    Exactly(usize),
    /// This often or more.
    AtLeast(usize),
}

/// A user of a cluster, given by the function that runs their `muster` commands.
#[derive(Debug)]
pub struct Client<F>(F);

impl<F: Fn(&[&str]) -> Outcome> Client<F> {
    /// Creates a client from a function that runs `muster` with the given arguments.
    pub fn new(muster: F) -> Self {
        Self(muster)
    }

    fn muster(&self, arguments: &[&str]) -> Outcome {
        (self.0)(arguments)
    }

    /// Applies a file on the user's machine.
    pub fn apply(&self, file: &Path) -> Outcome {
        self.muster(&["apply", "-f", &file.to_string_lossy()])
    }

    /// Returns an object, which must exist.
    #[track_caller]
    pub fn get(&self, kind: &str, name: &str) -> Value {
        self.muster(&["get", kind, name, "-o", "json"]).ok().json()
    }

    /// Returns a job's summary from `muster explain`.
    pub fn job(&self, name: &str) -> Option<Value> {
        let outcome = self.muster(&["explain", name, "-o", "json"]);
        (outcome.code == 0).then(|| outcome.json())
    }

    fn logs(&self, name: &str) -> String {
        self.muster(&["logs", name]).stdout
    }

    /// Waits until a job is in a phase, and returns its summary. Fails if it ends in another one.
    #[track_caller]
    pub fn wait_for_phase(&self, name: &str, phase: &str) -> Value {
        let is_final = |phase: &str| matches!(phase, "Succeeded" | "Failed");
        until(&format!("{name} is {phase}"), || {
            // One client that watches costs less than many that poll. Any other phase could pass
            // before the summary is read.
            if is_final(phase) {
                self.muster(&["wait", name, "--timeout", "10s"]);
            }
            let job = self.job(name)?;
            let has_ended = job["phase"].as_str().is_some_and(is_final);
            assert!(
                !has_ended || job["phase"] == phase,
                "{name} ended in another phase: {job:#}\n{}",
                self.logs(name)
            );
            (job["phase"] == phase).then_some(job)
        })
    }

    /// Waits until a job's logs contain `text`, and returns them.
    #[track_caller]
    pub fn wait_for_logs(&self, name: &str, text: &str, times: Times) -> String {
        let (bound, wanted) = match times {
            Times::Exactly(count) => ("exactly", count..=count),
            Times::AtLeast(count) => ("at least", count..=usize::MAX),
        };
        until(&format!("{name} has logged {text:?} {bound} {} times", wanted.start()), || {
            let logs = self.logs(name);
            wanted.contains(&logs.matches(text).count()).then_some(logs)
        })
    }
}
