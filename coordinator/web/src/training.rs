//! What a program has reported about its training: steps, checkpoints and curves.

use std::collections::BTreeSet;

use muster_apiserver::Reader;
use muster_driver::Clock;
use muster_model::curves::Axis;
use muster_model::{JobKey, Metric, Uid};
use muster_state::{Goodput, Job, State};
use serde_json::{Map, Value, json};

use super::view::{PAGE_ROWS, View, truncate_text};

/// Limit for the jobs or trials in one chart, each of which needs its own colour.
pub(super) const MAX_OVERLAID: usize = 10;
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

/// Returns the summaries of a job's curves, as `overlaidCurves` of the page draws them.
pub(super) fn job_curves(state: &State, job: &Job) -> Option<Value> {
    // A trial can have metrics from sources that only its own collector reads.
    let collected = state.tables().metrics.get(&state.metrics_owner(job));
    let mut curves = match collected {
        Some(metrics) if !job.gang.has_outputs() => metric_curves(metrics),
        _ => Map::new(),
    };

    let summary = state.curves(job.id).unwrap_or_default();
    let mut axes = Map::new();
    let mut thinned = Vec::new();
    for (name, curve) in summary.iter() {
        let points = curve.points.iter().map(|point| point_json(point.step, point.value()));
        curves.insert(name.to_owned(), points.collect());
        axes.insert(name.to_owned(), curve.axis.as_str().into());
        if curve.is_thinned {
            thinned.push(name);
        }
    }
    if curves.is_empty() {
        return None;
    }

    let JobKey { kind, namespace, name } = &job.key;
    let generation = summary.recordings.last().map(|recording| recording.generation);
    Some(json!({
        "name": name,
        "uid": job.uid,
        "job": generation.map(|_| json!({"kind": kind, "namespace": namespace, "name": name})),
        "generation": generation,
        "axis": Axis::Report.as_str(),
        "axes": axes,
        "curves": curves,
        "thinned": thinned,
        "omitted": summary.omitted,
    }))
}

/// JSON has no numbers that are not finite, so those become `NaN`, `inf` and `-inf` as text.
pub(super) fn point_json(step: u64, value: f64) -> Value {
    if value.is_finite() { json!([step, value]) } else { json!([step, value.to_string()]) }
}

/// Returns the curves of collected metrics, over the numbers of their reports. A value that was
/// only kept for being extreme gets the weight 0, so that it does not distort the smoothed line.
pub(super) fn metric_curves(metrics: &[Metric]) -> Map<String, Value> {
    let curve = |metric: &Metric| {
        let extremes = [&metric.min, &metric.max].into_iter().flatten();
        let extremes = extremes.filter(|sample| muster_model::is_of_last_attempt(sample.number));
        let mut samples: Vec<_> =
            metric.curve.iter().chain(extremes).chain([&metric.latest]).collect();
        samples.sort_by_key(|sample| sample.number);
        samples.dedup_by_key(|sample| sample.number);

        let evenly_spaced: BTreeSet<u64> = metric.points().map(|sample| sample.number).collect();
        let mut points = Vec::new();
        for point in samples.iter().filter_map(|sample| sample.as_point()) {
            if point.value().is_finite() && !evenly_spaced.contains(&point.step) {
                points.push(json!([point.step, point.value(), 0]));
            } else {
                points.push(point_json(point.step, point.value()));
            }
        }
        (truncate_text(&metric.name), Value::from(points))
    };
    metrics.iter().filter(|metric| metric.min.is_some()).map(curve).collect()
}

/// Returns the newest other jobs that have a curve of the same name as `job`.
pub(super) fn comparable(view: View<'_>, job: &Job) -> Vec<Value> {
    let state = view.state;
    let Some(ours) = state.curves(job.id) else { return Vec::new() };
    let candidates = state.tables().curves.iter().rev().take(MAX_CANDIDATES);
    let similar = candidates.filter(|(id, theirs)| {
        **id != job.id && theirs.iter().any(|(name, _)| ours.get(name).is_some())
    });
    let jobs = similar.filter_map(|(id, _)| state.job(*id));
    let jobs = jobs.filter(|other| Reader::Caller(view.caller).may_list(other)).take(PAGE_ROWS);
    jobs.map(|other| json!({"name": other.key.name, "uid": other.uid})).collect()
}
