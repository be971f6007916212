//! Reads the runs of a coordinator before 0.6 from its jobs.

use muster_client::{JobPhases as _, api};
use muster_model::annotations::JobOptions;
use muster_model::run_summary::{LastValue, RunPhase, RunSummary, unescape};
use muster_model::secrets::{asterisks, without_secrets};
use muster_model::{JobPhase, ObjectMeta, RunNumber, StatusConditions};
use serde_json::Value;

use crate::listing::is_earlier_run;

/// Returns the run of a job, unless the job belongs to another object.
pub fn read(object: &api::Object, job: &Value) -> Option<RunSummary> {
    let (summary, reference) = object.summary.as_ref().zip(object.r#ref.as_ref())?;
    // A coordinator of version 0.2 also returns the jobs of experiments and schedules.
    if job.owner().is_some() {
        return None;
    }

    let suspension = StatusConditions::of(job).find("Suspended").filter(|it| it.holds());
    let suspended = suspension.and_then(|it| it.last_transition_time().parse().ok());
    let suspended = suspended.map(|at: jiff::Timestamp| at.as_millisecond().unsigned_abs());
    let phase = suspended.map(|_| JobPhase::Suspended).or(summary.phase());
    let phase = phase.map(RunPhase::from).unwrap_or_default();

    let options = JobOptions::of(job);
    let values = summary.last_values.iter();
    Some(RunSummary {
        name: RunNumber::split(&reference.name).0.to_owned(),
        uid: reference.uid.clone(),
        kind: reference.kind.clone(),
        number: summary.run_number.map(RunNumber),
        is_replaced: is_earlier_run(reference),
        program: options.run.map(str::to_owned),
        command: without_secrets(first_command(&job["spec"]).unwrap_or_default(), asterisks),
        directory: options.submit_dir.unwrap_or_default().to_owned(),
        phase,
        detail: if phase == RunPhase::Failed { summary.detail.clone() } else { String::new() },
        created_ms: summary.created_ms,
        started_ms: (summary.attempt > 0).then(|| summary.started_ms.max(summary.created_ms)),
        ended_ms: suspended.or(Some(summary.completed_ms).filter(|at| *at > 0)),
        metrics: values.map(|it| (it.name.clone(), LastValue(it.value))).collect(),
        ..RunSummary::default()
    })
}

/// Returns the command of the first pod template in the spec of a job of any kind.
fn first_command(value: &Value) -> Option<Vec<String>> {
    if let Some(line) = value["entrypoint"].as_str() {
        return shlex::split(line);
    }
    let Some(main) = value.pointer("/containers/0").or(value.get("trainer")) else {
        return value.as_object()?.values().find_map(first_command);
    };
    let words = ["command", "args"].into_iter().filter_map(|field| main[field].as_array());
    Some(words.flatten().filter_map(Value::as_str).map(unescape).collect())
}
