//! A run, as the list of runs has it.

use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::curves::{is_named_loss, vocabulary};
use crate::{JobPhase, RunNumber};

/// The annotation in which a repetition names its run, such as `train@1`.
pub const REPEATS: &str = "runs.muster.dev/repeats";
/// The annotation in which a continuation names what came before it, one part in each line: an
/// earlier run, or an earlier command of the same job.
pub const CONTINUES: &str = "runs.muster.dev/continues";
/// The annotation of a pod that continues from another run's files: when that run began, in
/// milliseconds since the Unix epoch.
pub const CONTINUED_SINCE: &str = "runs.muster.dev/continued-since";
/// The annotation of a pod whose snapshot has a whole repository: the relative path of the folder
/// from which it was submitted.
pub const SUBFOLDER: &str = "runs.muster.dev/subfolder";
/// The annotation of a repetition's pod: the paths that it may write to, one in each line.
pub const SHARES: &str = "runs.muster.dev/shares";

/// The command that keeps the replica of an interactive program running.
pub const PLACEHOLDER_COMMAND: [&str; 2] = ["sleep", "infinity"];

/// One submission of a program or a manifest. Clients also store it in their histories, so fields
/// are only ever added, with defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunSummary {
    /// The name under which it was submitted.
    pub name: String,
    /// Empty if the history has not recorded it.
    #[serde(default)]
    pub uid: String,
    /// The kind of its job.
    #[serde(default)]
    pub kind: String,
    /// `None` if its job cannot stay when it is replaced.
    #[serde(default)]
    pub number: Option<RunNumber>,
    /// Whether a later run has taken its name.
    #[serde(default)]
    pub is_replaced: bool,
    /// The name that `muster run -- PROGRAM` has given it, without a suffix such as `-2`.
    #[serde(default)]
    pub program: Option<String>,
    /// The run that it repeats.
    #[serde(default)]
    pub repeats: Option<String>,
    /// The lines of [`CONTINUES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub continues: Vec<String>,
    /// It may have secrets if it was read from an old history.
    pub command: Vec<String>,
    pub directory: String,
    pub phase: RunPhase,
    /// The reason for a failure.
    pub detail: String,
    pub created_ms: u64,
    /// `None` if the run never started.
    pub started_ms: Option<u64>,
    /// `None` while the run is active.
    pub ended_ms: Option<u64>,
    /// The values that differ from those of another run of its project: those that it has parsed,
    /// and those of its JSON, YAML and TOML files, by `PATH:KEY`.
    #[serde(default)]
    pub settings: BTreeMap<String, Value>,
    /// The settings from files of which the run may have read another version.
    #[serde(default)]
    pub uncertain_settings: BTreeSet<String>,
    /// The last value of each curve.
    #[serde(default)]
    pub metrics: BTreeMap<String, LastValue>,
    /// The `metrics` that were printed with only one value. Many of them are settings.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub printed_constants: BTreeSet<String>,
    #[serde(flatten)]
    pub mark: RunMark,
}

/// What a user has said about a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RunMark {
    /// Whether retention and the deletions of many runs leave it alone.
    pub is_marked: bool,
    pub note: Option<String>,
}

impl RunSummary {
    /// Returns the last values, beginning with losses and evaluations. Printed settings come last.
    pub fn results(&self) -> Vec<(&str, f64)> {
        let mut all = Vec::from_iter(self.metrics.iter().map(|(name, it)| (name.as_str(), it.0)));
        all.sort_by_cached_key(|(name, _)| {
            let is_constant = self.printed_constants.contains(*name);
            // The name of a setting such as `eval_steps` says nothing.
            let is_evaluation = !is_constant && vocabulary::names_an_evaluation(name);
            let is_result = is_evaluation || is_named_loss(name) || vocabulary::is_metric(name);
            (!is_result, is_constant, !is_named_loss(name), !is_evaluation)
        });
        all
    }

    /// Returns the name that stays with the run, such as `train@2`, if it has one.
    pub fn id(&self) -> Option<String> {
        self.number.map(|number| format!("{}@{}", self.name, number.0))
    }
}

/// The phase of a run's job, with `Interrupted` in place of `Suspended`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{self:?}")]
pub enum RunPhase {
    #[default]
    Queued,
    Starting,
    Running,
    Restarting,
    Succeeded,
    Failed,
    Interrupted,
}

impl From<JobPhase> for RunPhase {
    fn from(phase: JobPhase) -> Self {
        match phase {
            JobPhase::Suspended => Self::Interrupted,
            JobPhase::Queued => Self::Queued,
            JobPhase::Starting => Self::Starting,
            JobPhase::Running => Self::Running,
            JobPhase::Restarting => Self::Restarting,
            JobPhase::Succeeded => Self::Succeeded,
            JobPhase::Failed => Self::Failed,
        }
    }
}

/// The end of a curve. JSON has no numbers for `nan` and `inf`, so those are text there.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LastValue(pub f64);

impl Serialize for LastValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_finite() {
            serializer.serialize_f64(self.0)
        } else {
            serializer.serialize_str(&self.0.to_string().to_lowercase())
        }
    }
}

impl<'de> Deserialize<'de> for LastValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
        number.map(Self).ok_or_else(|| serde::de::Error::custom("expected a number"))
    }
}

/// Restores a word of a command as it was typed; a manifest has `$$` for `$`.
pub fn unescape(word: &str) -> String {
    word.replace("$$", "$")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_lead_with_losses_and_evaluations_and_end_with_printed_settings() {
        let curves = ["eval_loss", "loss", "eval_top1", "accuracy", "grad_norm"];
        let constants = ["test accuracy", "adam_epsilon", "eval_steps"];
        let names = curves.into_iter().chain(constants);
        let run = RunSummary {
            metrics: names.map(|name| (name.to_owned(), LastValue(1.0))).collect(),
            printed_constants: constants.map(String::from).into(),
            ..RunSummary::default()
        };
        assert_eq!(
            Vec::from_iter(run.results().into_iter().map(|(name, _)| name)).join(", "),
            "eval_loss, loss, eval_top1, accuracy, test accuracy, grad_norm, adam_epsilon, eval_steps"
        );
    }

    #[test]
    fn a_record_of_version_0_4_opens_and_a_diverged_metric_survives() {
        let stored = json!({
            "name": "train", "command": ["a"], "directory": "/a", "phase": "Interrupted",
            "detail": "", "createdMs": 1, "startedMs": null, "endedMs": 2,
        });
        let mut run: RunSummary = serde_json::from_value(stored).unwrap();
        assert_eq!((run.phase, run.id()), (RunPhase::Interrupted, None));

        run.metrics.insert("loss".into(), LastValue(f64::INFINITY));
        assert_eq!(json!(run)["metrics"]["loss"], "inf");
        assert_eq!(serde_json::from_value::<RunSummary>(json!(run)).unwrap(), run);
    }
}
