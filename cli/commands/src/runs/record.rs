//! The record of a run, which outlives its job: the command, when it ran, and its result.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_client::{JobPhase, JobPhases, api};
use muster_launch::shell::shell_line;
use muster_model::RunNumber;
use muster_model::annotations::JobOptions;
use muster_model::secrets::{asterisks, without_secrets};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::exit::Failure;
use crate::json::decode;

/// One run. Stored, so fields are only ever added, with defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The name under which it was submitted.
    pub(crate) name: String,
    /// Empty in the records of versions before 0.5.
    #[serde(default)]
    pub(crate) uid: String,
    pub(crate) command: Vec<String>,
    pub(crate) directory: String,
    /// The job's phase, with `Interrupted` in place of `Suspended`.
    pub(crate) phase: String,
    /// The reason for a failure.
    pub(crate) detail: String,
    pub(crate) created_ms: u64,
    /// `None` if the run never started.
    pub(crate) started_ms: Option<u64>,
    /// `None` while the run is active.
    pub(crate) ended_ms: Option<u64>,
}

impl Record {
    /// Returns the record of a job, or `None` if the job was created from a manifest.
    pub(crate) fn of(object: &api::Object) -> Result<Option<Self>, Failure> {
        let job = decode(&object.json)?;
        Ok(JobOptions::of(&job).run.and_then(|_| Self::read(object, &job)))
    }

    /// Returns the record of any job.
    pub(super) fn read(object: &api::Object, job: &Value) -> Option<Self> {
        let summary = object.summary.as_ref()?;
        let reference = object.r#ref.as_ref()?;
        let options = JobOptions::of(job);
        let mut command = match job["spec"]["entrypoint"].as_str() {
            Some(line) => shlex::split(line).unwrap_or_else(|| vec![line.to_owned()]),
            None => first_command(&job["spec"]).unwrap_or_default(),
        };

        // The job of an interactive program only stores the program's name.
        if let Some(program) = options.run
            && command == PLACEHOLDER_COMMAND
        {
            command = vec![program.to_owned()];
        }

        // A suspended job that was replaced has failed for the cluster, and keeps this condition.
        let mut conditions = job["status"]["conditions"].as_array().into_iter().flatten();
        let is_interrupted = summary.is_suspended()
            || super::is_earlier_run(reference)
                && conditions.any(|it| it["type"] == "Suspended" && it["status"] == "True");
        let has_failed = summary.phase() == Some(JobPhase::Failed) && !is_interrupted;
        let transition_time = |kind: &str| {
            let mut conditions = job["status"]["conditions"].as_array()?.iter();
            let condition = conditions.find(|condition| condition["type"] == kind)?;
            let at = condition["lastTransitionTime"].as_str()?.parse::<jiff::Timestamp>().ok()?;
            u64::try_from(at.as_millisecond()).ok()
        };

        // The summary of a suspended job has no start or end time.
        let started = Some(summary.started_ms).filter(|at| *at > 0).unwrap_or(summary.created_ms);
        let ended = Some(summary.completed_ms).filter(|at| *at > 0);
        // A PyTorchJob has the Running condition from the first time that its ranks ran.
        let has_condition =
            job["spec"]["pytorchReplicaSpecs"].is_object() || job["spec"]["entrypoint"].is_string();
        let has_run =
            if has_condition { transition_time("Running").is_some() } else { summary.attempt > 0 };
        Some(Self {
            name: RunNumber::split(&reference.name).0.to_owned(),
            uid: reference.uid.clone(),
            command,
            directory: options.submit_dir.unwrap_or_default().to_owned(),
            phase: if is_interrupted { "Interrupted".to_owned() } else { summary.phase.clone() },
            detail: if has_failed { summary.detail.clone() } else { String::new() },
            created_ms: summary.created_ms,
            started_ms: has_run.then_some(started),
            ended_ms: if is_interrupted { transition_time("Suspended") } else { ended },
        })
    }

    /// Returns how long the run took, or has taken so far.
    pub(crate) fn duration(&self) -> Option<Duration> {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let end = self.ended_ms.map_or_else(now, Duration::from_millis);
        Some(end.saturating_sub(Duration::from_millis(self.started_ms?)))
    }

    /// Returns the command without its secrets.
    pub(super) fn shown_command(&self) -> Vec<String> {
        without_secrets(&self.command, asterisks)
    }

    /// Returns the command without its secrets, quoted for a shell on one line.
    pub(crate) fn command_line(&self) -> String {
        shell_line(&self.shown_command())
    }
}

/// Returns the first command in the spec of a job of any kind, apart from init containers.
fn first_command(value: &Value) -> Option<Vec<String>> {
    let words = ["command", "args"].into_iter().filter_map(|field| value[field].as_array());
    let command: Vec<String> = words.flatten().filter_map(Value::as_str).map(unescape).collect();
    // The probes of a container have commands too.
    if !command.is_empty() || value["image"].is_string() {
        return Some(command);
    }

    match value {
        Value::Array(items) => items.iter().find_map(first_command),
        Value::Object(fields) => {
            let mut fields = fields.iter().filter(|(name, _)| *name != "initContainers");
            fields.find_map(|(_, field)| first_command(field))
        }
        _ => None,
    }
}

/// Restores a word as it was typed; a manifest has `$$` for `$`.
pub(crate) fn unescape(word: &str) -> String {
    if word.contains("$$") { word.replace("$$", "$") } else { word.to_owned() }
}

/// The command that keeps the job's replica running.
pub(crate) const PLACEHOLDER_COMMAND: [&str; 2] = ["sleep", "infinity"];

#[cfg(test)]
mod tests {
    use muster_model::annotations::{RUN, SUBMIT_DIR};
    use serde_json::json;

    use super::*;

    fn job(phase: &str, command: &[&str]) -> api::Object {
        let at = |kind: &str, time: &str| json!({"type": kind, "lastTransitionTime": time});
        let template = json!({"spec": {"containers": [{"command": command}]}});
        let json = json!({
            "metadata": {"annotations": {RUN: "train", SUBMIT_DIR: "/home/me"}},
            "spec": {"pytorchReplicaSpecs": {"Worker": {"template": template}}},
            "status": {"conditions": [
                at("Running", "1970-01-01T00:00:05Z"),
                at("Suspended", "1970-01-01T00:00:05Z"),
            ]},
        });
        let summary =
            api::JobSummary { phase: phase.into(), created_ms: 1000, ..Default::default() };
        api::Object {
            r#ref: Some(api::Ref { name: "train-2".into(), ..Default::default() }),
            json: json.to_string().into_bytes().into(),
            summary: Some(summary),
        }
    }

    #[test]
    fn a_run_records_the_command_that_was_typed() {
        let mut waiting = job("Queued", &["sh", "-c", "echo $$(A) it's"]);
        let text = String::from_utf8_lossy(&waiting.json).replace("Running", "Created");
        waiting.json = text.into_bytes().into();
        let run = Record::of(&waiting).unwrap().unwrap();
        assert_eq!(run.command_line(), r"sh -c 'echo $(A) it'\''s'");
        assert_eq!((&*run.name, &*run.directory), ("train-2", "/home/me"));
        assert_eq!(run.duration(), None, "it has not run");
    }

    #[test]
    fn an_interrupted_run_has_a_duration() {
        let run = Record::of(&job("Suspended", &["a"])).unwrap().unwrap();
        assert_eq!((&*run.phase, run.duration()), ("Interrupted", Some(Duration::from_secs(4))));
    }
}
