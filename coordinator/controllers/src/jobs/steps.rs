//! The status of the replicated jobs of a TrainJob or JobSet with steps.

use muster_model::steps::REPLICATED_JOB_LABEL;
use muster_model::{GangPhase, JobPhase, RoleSpec};
use muster_state::{Gang, Job, JobStatus, RoleTally};
use serde::Serialize;
use serde_json::{Value, json};

/// How many Jobs of a replicated job are in each state. Each role is one Job.
#[derive(Default, Serialize)]
struct Counts<'j> {
    name: &'j str,
    ready: u32,
    succeeded: u32,
    failed: u32,
    active: u32,
    suspended: u32,
}

/// Adds the state of all steps to the rendered status of a job.
pub(super) fn add_steps(shown: &mut Value, job: &Job, status: &JobStatus, gang: &Gang) {
    let mut all: Vec<Counts<'_>> = Vec::new();
    for (position, spec) in job.gang.gangs().enumerate() {
        for (index, role) in spec.roles.iter().enumerate() {
            let is_job_set = job.key.kind.0 == "JobSet";
            let label = if is_job_set { role.pod.labels.get(REPLICATED_JOB_LABEL) } else { None };
            let name = label.unwrap_or(&role.name.0);
            if all.last().is_none_or(|last| last.name != name) {
                all.push(Counts { name, ..Counts::default() });
            }
            let Some(counts) = all.last_mut() else { continue };

            if position < job.gang.step() {
                counts.succeeded += 1;
            } else if position == job.gang.step() {
                let tally = gang.tally.get(index).copied().unwrap_or_default();
                count_current(counts, role, tally, status.phase, gang.phase);
            }
        }
    }

    if job.key.kind.0 == "JobSet" {
        shown["replicatedJobsStatus"] = json!(all);
        shown["restarts"] = status.restarts.into();
    } else {
        shown["jobsStatus"] = json!(all);
    }
}

fn count_current(
    counts: &mut Counts<'_>,
    role: &RoleSpec,
    tally: RoleTally,
    phase: JobPhase,
    gang: GangPhase,
) {
    // The tally of a waiting gang is that of its last placement.
    let is_waiting = gang == GangPhase::Waiting;
    match phase {
        JobPhase::Suspended => counts.suspended += 1,
        _ if tally.succeeded == role.replicas && !is_waiting => counts.succeeded += 1,
        JobPhase::Failed => counts.failed += u32::from(tally.failed > 0),
        JobPhase::Succeeded => {}
        _ => {
            counts.active += 1;
            let is_ready = tally.running + tally.succeeded == role.replicas && !is_waiting;
            counts.ready += u32::from(is_ready);
        }
    }
}
