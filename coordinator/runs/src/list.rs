//! The runs of jobs, as `muster get runs`, `muster describe`, the page and the Python client show
//! them.

use muster_apiserver::Caller;
use muster_folders::Store;
use muster_model::annotations::JobOptions;
use muster_model::run_summary::{
    CONTINUES, LastValue, PLACEHOLDER_COMMAND, REPEATS, RunPhase, RunSummary, unescape,
};
use muster_model::secrets::{asterisks, without_secrets};
use muster_model::{ConditionType, JobId, JobPhase, ObjectMeta, Timestamp};
use muster_state::{Gang, Job, State};
use serde_json::Value;

use crate::settings::{self, Source};

/// Returns the runs of these jobs. With a `store`, they have their settings, and this blocks.
///
/// # Errors
/// If the manifest of a job is unreadable.
pub fn list(
    state: &State,
    caller: &Caller,
    jobs: &[JobId],
    store: Option<&Store>,
) -> serde_json::Result<Vec<RunSummary>> {
    let mut runs = Vec::new();
    let mut sources = Vec::new();
    for id in jobs {
        // An unpacked job stays in memory as long as the copy of the state that has unpacked it.
        let state = state.clone();
        let Some(job) = state.job(*id) else { continue };
        runs.push(summary(&state, job)?);
        sources.extend(store.map(|_| Source::of(&state, caller, job)));
    }

    let settings = store.map(|store| settings::by_project(store, &sources)).unwrap_or_default();
    for (run, settings) in runs.iter_mut().zip(settings) {
        run.settings = settings.values;
        run.uncertain_settings = settings.uncertain;
    }
    Ok(runs)
}

pub(crate) fn summary(state: &State, job: &Job) -> serde_json::Result<RunSummary> {
    let manifest: Value = serde_json::from_str(&job.manifest)?;
    let options = JobOptions::of(&manifest);
    let continues = manifest.annotation(CONTINUES).unwrap_or_default().lines();
    let mut run = RunSummary {
        name: job.key.name.without_run().to_string(),
        uid: job.uid.to_string(),
        kind: job.key.kind.0.clone(),
        number: state.can_keep_run(job).then(|| job.run_number()),
        is_replaced: job.key.is_earlier_run(),
        program: options.run.map(str::to_owned),
        repeats: manifest.annotation(REPEATS).map(str::to_owned),
        continues: Vec::from_iter(continues.map(str::to_owned)),
        command: without_secrets(typed_command(job, &manifest), asterisks),
        directory: options.submit_dir.unwrap_or_default().to_owned(),
        created_ms: job.created.0,
        mark: crate::marks::of(state, job),
        ..RunSummary::default()
    };
    add_progress(&mut run, state, job);
    for (name, curve) in state.curves(job.id).iter().flat_map(|curves| curves.iter()) {
        run.metrics.extend(curve.last().map(|last| (name.to_owned(), LastValue(last.value()))));
        run.printed_constants.extend(curve.is_printed_constant().then(|| name.to_owned()));
    }
    Ok(run)
}

fn typed_command(job: &Job, manifest: &Value) -> Vec<String> {
    // The containers of a RayJob run Ray, which starts this.
    if let Some(line) = manifest["spec"]["entrypoint"].as_str() {
        return shlex::split(line).unwrap_or_else(|| vec![line.to_owned()]);
    }
    let main = job.gang.main_gang().roles[0].pod.main_container();
    let words = main.command.iter().chain(&main.args);
    let command: Vec<String> = words.map(|word| unescape(word)).collect();
    match JobOptions::of(manifest).run {
        // The job of an interactive program only stores the program's name.
        Some(program) if command == PLACEHOLDER_COMMAND => vec![program.to_owned()],
        _ => command,
    }
}

/// Returns when a job's program first started, unless the job was resumed since. As in Kubernetes,
/// the time in its status is when it became `active`, and began to wait in the queue.
pub fn start_time(job: &Job, gang: &Gang, active: Timestamp) -> Timestamp {
    let first = match job.finished_steps.first() {
        Some(step) => step.opened,
        None => gang.earlier_starts.map(|earlier| earlier.first).or(gang.opened),
    };
    first.map_or(active, |first| first.max(active))
}

fn add_progress(run: &mut RunSummary, state: &State, job: &Job) {
    let Some((status, gang)) = state.status(job.id).zip(state.gang(job.id)) else { return };
    let condition = |kind| status.conditions.iter().find(|condition| condition.kind == kind);
    let has_run = gang.opened.is_some()
        || gang.earlier_starts.is_some()
        || condition(ConditionType::Running).is_some();
    // A suspended job has no start time.
    run.started_ms =
        has_run.then(|| start_time(job, gang, status.started.unwrap_or(job.created)).0);

    // A suspended job that was replaced has failed for the cluster, and keeps this condition.
    let suspension = condition(ConditionType::Suspended).filter(|condition| condition.status);
    if status.phase == JobPhase::Suspended || run.is_replaced && suspension.is_some() {
        run.phase = RunPhase::Interrupted;
        run.ended_ms = suspension.map(|condition| condition.transitioned.0);
        return;
    }
    run.phase = status.phase.into();
    run.ended_ms = status.completed.map(|at| at.0);
    if let Some(failure) = condition(ConditionType::Failed).filter(|condition| condition.status) {
        run.detail.clone_from(&failure.message);
    }
}
