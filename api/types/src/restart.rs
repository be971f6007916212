//! What a program that does not use the Python module needs when it starts again.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use crate::annotations::RESUME;
use crate::gang::{GangSpec, RoleSpec};
use crate::metadata::ObjectMeta;
use crate::template::{EnvTemplate, Template};
use crate::time::Timestamp;

/// The annotation that carries a [`SetAside`] from the coordinator to an agent. Agents that do not
/// know it ignore it.
const SET_ASIDE: &str = "restarts.muster.dev/set-aside";

/// The annotation that carries a [`PatternScope`] to the shim.
const PATTERN_SCOPE: &str = "restarts.muster.dev/pattern-scope";
/// With the value 1, the observer attaches Muster's callback to Trainer and Lightning.
pub const AUTO_RESUME_VARIABLE: &str = "MUSTER_AUTO_RESUME";
/// Tells auto-resume when a user last asked to continue the job, and so may have edited it.
pub const RESUME_REQUEST_VARIABLE: &str = "MUSTER_RESUME_REQUEST";
/// In the annotation `muster.dev/resume`, it separates the user's latest request from an automatic
/// repetition of it.
pub const REPETITION_SEPARATOR: char = '+';

/// Returns the user's latest request to continue a job, which is empty if there was none.
pub fn resume_request(manifest: &Value) -> &str {
    let value = manifest.annotation(RESUME).unwrap_or_default();
    value.split_once(REPETITION_SEPARATOR).map_or(value, |(request, _)| request)
}

impl GangSpec {
    /// Whether the job asks for auto-resume, which then applies to all its roles.
    ///
    /// # Errors
    /// Why that can have no effect.
    pub fn auto_resumes(&self) -> Result<bool, &'static str> {
        let options = || self.roles.iter().map(|role| role.pod.options());
        if !options().any(|options| options.asks_for_auto_resume()) {
            Ok(false)
        } else if self.is_service() || (self.has_independent_replicas() && self.size() > 1) {
            Err("only replicas that train together have checkpoints")
        } else if !options().all(|options| options.is_observed()) {
            Err("muster.dev/observe is false")
        } else {
            Ok(true)
        }
    }
}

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

    /// Returns the pattern of each `{newest:PATTERN}`.
    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        self.words.iter().filter_map(|word| Some(split_at_pattern(word)?.1))
    }

    /// Returns the words with a path in place of each pattern. A word whose pattern has no match is
    /// left out, and so is the option whose value it is.
    pub fn resolve(&self, mut newest: impl FnMut(&str) -> Option<String>) -> Vec<String> {
        let mut resolved = Vec::new();
        let mut follows_option = false;
        for word in &self.words {
            match split_at_pattern(word).map(|(head, it, tail)| (head, newest(it), tail)) {
                None => resolved.push(word.clone()),
                Some((head, Some(path), tail)) => resolved.push(format!("{head}{path}{tail}")),
                Some((head, None, _)) if follows_option && head.is_empty() => drop(resolved.pop()),
                Some(_) => {}
            }
            follows_option = word.starts_with('-') && !word.contains(['=', '{']);
        }
        resolved
    }
}

fn split_at_pattern(word: &str) -> Option<(&str, &str, &str)> {
    let (head, rest) = word.split_once("{newest:")?;
    let (pattern, tail) = rest.split_once('}')?;
    Some((head, pattern, tail))
}

/// Whether a file's name matches one part of a pattern, in which `*` is as in a shell.
pub fn matches_name(pattern: &str, name: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == name };
    let (middle, tail) = tail.rsplit_once('*').unwrap_or(("", tail));
    let rest = name.strip_prefix(head).and_then(|rest| rest.strip_suffix(tail));
    let rest = middle.split('*').fold(rest, |rest, part| Some(rest?.split_once(part)?.1));
    rest.is_some() && !(head.is_empty() && name.starts_with('.'))
}

/// Tells the files that a job has written from those of earlier runs, which no pattern may select.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatternScope {
    /// When the job first started.
    pub since: Timestamp,
    /// The modification times of files that were sent with the job, in nanoseconds. They get those
    /// when a node unpacks them, which may be after the job's latest checkpoint.
    pub sent_times: BTreeSet<i64>,
}

impl PatternScope {
    /// Sets the scope in the annotations of a replica's pod.
    pub fn add_to(&self, annotations: &mut BTreeMap<String, String>) {
        let json = serde_json::to_string(self).expect("numbers serialize");
        annotations.insert(PATTERN_SCOPE.to_owned(), json);
    }

    /// Returns `None` at the first start.
    pub fn of(annotations: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(annotations.get(PATTERN_SCOPE)?).ok()
    }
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
    /// Returns the pod's arguments for restarts, if they have a pattern.
    pub fn restart_arguments_with_patterns(&self) -> Option<RestartArguments> {
        let arguments = self.pod.options().restart_arguments().ok()?;
        arguments.filter(|arguments| arguments.patterns().next().is_some())
    }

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

    #[test]
    fn an_argument_whose_pattern_has_no_match_is_left_out_with_its_option() {
        for (line, expected) in [
            ("--a={newest:x*}/last --b {newest:x*} *", "--a=x1/last --b x1 *"),
            ("--a --b={newest:y*} --c {newest:y*} --d", "--a --d"),
            ("--a=1 {newest:y*} --b ckpt={newest:y*} {x}", "--a=1 --b {x}"),
        ] {
            let arguments: RestartArguments = line.parse().unwrap();
            let words = arguments.resolve(|it| matches_name(it, "x1").then(|| "x1".into()));
            assert_eq!(words.join(" "), expected);
        }
        assert!(matches_name("e*=*.pt", "epoch=1.pt") && matches_name(".a*", ".a"));
        assert!(!matches_name("a*a", "a") && !matches_name("*", ".a") && !matches_name("*b*", "a"));
    }
}
