//! What a program that keeps its own checkpoints needs when it starts again.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::gang::RoleSpec;
use crate::template::{EnvTemplate, Template};
use crate::time::Timestamp;

/// The annotation that carries a [`SetAside`] from the coordinator to an agent. Agents that do not
/// know it ignore it.
const SET_ASIDE: &str = "restarts.muster.dev/set-aside";

/// The arguments that a program gets at every start but the first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartArguments {
    /// The arguments as they were written.
    pub line: String,
    /// The arguments as a shell splits them.
    pub words: Vec<String>,
}

impl RestartArguments {
    /// The variable that holds the arguments at a restart.
    pub const VARIABLE: &str = "MUSTER_RESTART_ARGS";
}

/// A line that cannot be split into words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("close the last quote, or escape it with a backslash")]
pub struct UnfinishedQuote;

impl FromStr for RestartArguments {
    type Err = UnfinishedQuote;

    fn from_str(line: &str) -> Result<Self, UnfinishedQuote> {
        let words = shlex::split(line).ok_or(UnfinishedQuote)?;
        Ok(Self { line: line.to_owned(), words })
    }
}

impl RoleSpec {
    /// Gives the main container the pod's arguments for restarts, unless it has them already.
    /// Returns those that were added.
    pub fn add_restart_arguments(&mut self) -> Option<RestartArguments> {
        if self.main_env.iter().any(|variable| variable.name == RestartArguments::VARIABLE) {
            return None;
        }

        // Admission has warned about arguments that cannot be used.
        let arguments = self.pod.options().restart_arguments().ok()??;
        self.pod.containers[self.pod.main].args.extend_from_slice(&arguments.words);
        self.main_env.push(EnvTemplate {
            name: RestartArguments::VARIABLE.into(),
            value: Template::text(arguments.line.clone()),
            user_wins: false,
        });
        Some(arguments)
    }
}

/// The order to copy the files that a job has written, before its program can overwrite them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    /// When the job first started.
    pub since: Timestamp,
    /// Whether the replica must not start without the copies, because nobody asked for this start.
    pub is_required: bool,
    /// Whether the user has asked to continue from these files, and so needs no warning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_resumed: bool,
}

impl SetAside {
    /// Adds the order to the annotations of a replica's pod.
    pub fn add_to(self, annotations: &mut BTreeMap<String, String>) {
        let json = serde_json::to_string(&self).expect("a number and a flag serialize");
        annotations.insert(SET_ASIDE.to_owned(), json);
    }

    /// Removes the order from the annotations of a replica's pod, and returns it.
    ///
    /// # Errors
    /// The annotation holds something else.
    pub fn take_from(
        annotations: &mut BTreeMap<String, String>,
    ) -> serde_json::Result<Option<Self>> {
        annotations.remove(SET_ASIDE).map(|json| serde_json::from_str(&json)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_arguments_are_split_as_in_a_shell() {
        let words = |line: &str| line.parse::<RestartArguments>().map(|parsed| parsed.words);
        assert_eq!(words(r#"--from 'a b' x="$y""#).unwrap(), ["--from", "a b", "x=$y"]);
        assert_eq!(words(""), Ok(Vec::new()));
        assert_eq!(words("--name it's"), Err(UnfinishedQuote));
    }
}
