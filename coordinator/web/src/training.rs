//! What a program has reported about its training: steps, checkpoints and curves.

use muster_apiserver::Reader;
use muster_driver::Clock;
use muster_model::{Metric, Uid};
use muster_state::{Goodput, Job, State};
use serde_json::{Map, Value, json};

use super::view::{PAGE_ROWS, View, truncate_text};

/// Limit for the jobs or trials in one chart, each of which needs its own colour.
pub(super) const MAX_OVERLAID: usize = 8;
/// How many of the newest training jobs are considered for a comparison.
const MAX_CANDIDATES: usize = 1000;

/// Returns the progress and the checkpoints of a job that reports its steps.
pub(super) fn summary(state: &State, job: &Job) -> Option<Value> {
    let tables = state.tables();
    let training = tables.trainings.get(&job.id)?;
    let timeline = tables.timelines.get(&job.id)?;
    let Goodput { productive, held } = timeline.goodput(Clock.now());

    let latest = training.latest().map(|latest| latest.id);
    let checkpoints = training.kept.iter().rev().map(|checkpoint| {
        json!({
            "name": checkpoint.id.to_string(),
            "bytes": checkpoint.shards.bytes,
            "at": checkpoint.committed,
            "durability": checkpoint.durability,
            "pins": checkpoint.pins,
            "isLatest": Some(checkpoint.id) == latest,
            "damage": checkpoint.damage,
            "uploadError": training.upload_error(checkpoint.id),
        })
    });

    let answer = training.answered.as_ref().map(|answer| {
        let saved = answer.outcome.as_ref().ok().map(ToString::to_string);
        json!({"request": answer.request, "saved": saved, "error": answer.outcome.as_ref().err()})
    });
    Some(json!({
        "step": timeline.spans.iter().rev().find_map(|span| span.step.or(span.resumed)),
        "values": timeline.values,
        "goodput": (held.0 > 0).then(|| (100.0 * productive.0 as f64 / held.0 as f64).round()),
        "folder": training.settings.folder,
        "upload": training.settings.upload,
        "checkpoints": checkpoints.collect::<Vec<_>>(),
        "isSaving": training.order().request.is_some(),
        "answer": answer,
    }))
}

/// Returns the curves of a job, followed by those of the jobs that the page compares it with.
pub(super) fn curves(view: View<'_>, job: &Job) -> Vec<Value> {
    let others = view.list("with").filter_map(|uid| {
        let other = view.state.job(view.state.job_by_uid(&Uid(uid.to_owned()))?)?;
        (other.id != job.id && Reader::Caller(view.caller).may_list(other)).then_some(other)
    });
    let jobs = [job].into_iter().chain(others).take(MAX_OVERLAID);
    jobs.filter_map(|job| job_curves(view.state, job)).collect()
}

fn job_curves(state: &State, job: &Job) -> Option<Value> {
    let timeline = state.tables().timelines.get(&job.id);
    let (axis, curves) = match timeline.filter(|timeline| !timeline.curves.is_empty()) {
        Some(timeline) => {
            let curves = timeline.curves.iter().map(|(name, points)| {
                // Widening the number would add digits that the program never reported.
                let shortest = |value: f32| value.to_string().parse::<f64>().ok();
                let points = points.map(|(step, value)| json!([step, shortest(value)]));
                (name.to_owned(), points.collect::<Value>())
            });
            ("step", curves.collect::<Map<String, Value>>())
        }
        None if job.gang.has_outputs() => return None,
        None => ("report", metric_curves(state.tables().metrics.get(&state.metrics_owner(job))?)),
    };
    Some(json!({"name": job.key.name, "uid": job.uid, "axis": axis, "curves": curves}))
}

/// Returns the curves of collected metrics, over the numbers of their reports.
pub(super) fn metric_curves(metrics: &[Metric]) -> Map<String, Value> {
    let curve = |metric: &Metric| {
        let extremes = [&metric.min, &metric.max].into_iter().flatten();
        let mut samples: Vec<_> = metric.points().chain(extremes).collect();
        samples.sort_by_key(|sample| sample.number);
        samples.dedup_by_key(|sample| sample.number);
        let points = samples.iter().map(|sample| json!([sample.number, sample.as_number()]));
        (truncate_text(&metric.name), points.collect::<Value>())
    };
    metrics.iter().filter(|metric| metric.min.is_some()).map(curve).collect()
}

/// Returns the newest other jobs that have a curve of the same name as `job`.
pub(super) fn comparable(view: View<'_>, job: &Job) -> Vec<Value> {
    let timelines = &view.state.tables().timelines;
    let Some(ours) = timelines.get(&job.id) else { return Vec::new() };
    let names: Vec<&str> = ours.curves.iter().map(|(name, _)| name).collect();
    let similar = timelines.iter().rev().take(MAX_CANDIDATES).filter(|(id, timeline)| {
        **id != job.id && timeline.curves.iter().any(|(name, _)| names.contains(&name))
    });
    let jobs = similar.filter_map(|(id, _)| view.state.job(*id));
    let jobs = jobs.filter(|other| Reader::Caller(view.caller).may_list(other)).take(PAGE_ROWS);
    jobs.map(|other| json!({"name": other.key.name, "uid": other.uid})).collect()
}
