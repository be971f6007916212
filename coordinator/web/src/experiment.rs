//! The experiment list, and the pages of an experiment and of a trial.

use std::collections::BTreeMap;

use muster_apiserver::Reader;
use muster_driver::Clock;
use muster_kinds::experiments::{
    ConditionType, ExperimentResults, ExperimentStatus, Observed, TRIALS, TrialResult, TrialStatus,
};
use muster_kinds::timestamp;
use muster_model::{JobId, ObjectKey, Timestamp};
use muster_state::{Job, Object, Owned, OwnedIndex};
use serde_json::{Value, json};

use super::results::{Column, Entry, Order, Record, Table, Values};
use super::subject::{Result, Subject, is_allowed};
use super::training::{MAX_OVERLAID, job_curves, metric_curves};
use super::view::{
    View, parse_object, row_with_manifest, row_with_status, status_of, truncate_text,
};
use super::{jobs, log};

/// With more trials than this, the charts show an even sample plus each trial that set a new
/// best result.
const MAX_CHART_POINTS: usize = 500;
/// How many trials have their curves drawn until the user chooses others.
const DEFAULT_OVERLAID: usize = 5;
/// How many parameters and further metrics the table of trials shows until the user chooses.
const DEFAULT_COLUMNS: usize = 12;

/// The displayed state of a trial. Unlike Katib's, it tells queued trials from running ones.
#[derive(Clone, Copy)]
struct Progress {
    phase: &'static str,
    queued_job: Option<JobId>,
    started: Option<Timestamp>,
    ended: Option<Timestamp>,
}

#[derive(Clone, Copy)]
struct ListedTrial<'t> {
    number: usize,
    trial: &'t TrialResult,
    progress: Progress,
}

impl Progress {
    fn of(view: View<'_>, trial: Option<&Object>, status: &TrialStatus) -> Self {
        let state = status.conditions.state();
        if state == ConditionType::Running
            && let Some(job) = trial.and_then(|trial| job_of(view, trial))
            && view.state.is_queued(job.id)
        {
            return Self { phase: "Queued", queued_job: Some(job.id), started: None, ended: None };
        }

        Self {
            phase: state.as_str(),
            queued_job: None,
            started: status.start_time.as_deref().and_then(timestamp),
            ended: status.completion_time.as_deref().and_then(timestamp),
        }
    }

    fn wait_reason(self, view: View<'_>) -> Option<String> {
        Some(jobs::row(view, self.queued_job?)?.detail)
    }
}

fn observed(objective: &Value, metrics: &[Observed]) -> BTreeMap<String, String> {
    let values = metrics
        .iter()
        .filter_map(|metric| Some((metric.name.clone(), truncate_text(metric.value(objective)?))));
    values.collect()
}

pub(super) fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    row_with_manifest(key, object, |manifest| {
        row_with_status(key, object, |status| render_row(view, key, object, manifest, &status))
    })
}

fn render_row(
    view: View<'_>,
    key: &ObjectKey,
    object: &Object,
    experiment: &Value,
    status: &ExperimentStatus,
) -> Option<Value> {
    let spec = &experiment["spec"];
    let objective = &spec["objective"];
    let metric = objective["objectiveMetricName"].as_str().unwrap_or_default();
    Some(json!({
        "kind": "Experiment",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "user": object.owner,
        "created": object.created,
        "started": status.start_time.as_deref().and_then(timestamp),
        "ended": status.completion_time.as_deref().and_then(timestamp),
        "phase": status.conditions.state(),
        "detail": status.waiting_for.as_deref().or(status.conditions.message()).map(truncate_text),
        "waitingFor": status.waiting_for.as_deref().map(truncate_text),
        "warnings": status.warnings,
        "algorithm": spec["algorithm"]["algorithmName"],
        "metric": metric,
        "best": observed(objective, &status.current_optimal_trial.observation.metrics).get(metric),
        "finished": status.counts.ended(),
        "budget": spec["maxTrialCount"],
        "resumes": spec["terminate"] != true
            && spec["resumePolicy"].as_str().is_some_and(|policy| policy != "Never"),
        "suspended": spec["suspend"] == true && !status.is_completed(),
        "stopped": spec["terminate"] == true,
        "verbs": Subject::new("Experiment", &key.namespace, &key.name).ok()?.verbs(view.caller),
    }))
}

pub(super) fn list(view: View<'_>) -> Value {
    view.list_objects("Experiment", |key, object| row(view, key, object))
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let object = subject.object(view.state)?;
    status_of::<ExperimentStatus>(&subject.key(), object)?;
    let experiment = parse_object(&subject.key(), object)?;
    let may_list = is_allowed(view.caller, "list", "Trial", Some(&subject.namespace));
    let owned = if may_list { view.state.owned_index(&object.uid) } else { None };
    let keys = owned.into_iter().flat_map(OwnedIndex::objects);
    let keys =
        keys.filter(|key| key.resource == TRIALS && key.namespace == subject.namespace.as_str());
    let trials =
        keys.filter_map(|key| Some(parse_object(key, view.state.tables().objects.get(key)?)));
    let trials = trials.collect::<std::result::Result<_, _>>()?;
    let results = ExperimentResults::read(&experiment, trials)?;

    let mut records = results.best_so_far();
    records.dedup_by_key(|(_, best)| *best);
    let stride = results.trials.len().div_ceil(MAX_CHART_POINTS);
    let is_record = |number| records.binary_search_by_key(&number, |(number, _)| *number).is_ok();
    let points =
        results.measured().filter(|point| point.number % stride == 0 || is_record(point.number));
    let points = points
        .map(|point| json!({"number": point.number, "result": point.result, "values": point.trial.values}));

    let numbered = (1..).zip(&results.trials);
    let mut listed: Vec<ListedTrial<'_>> = numbered
        .map(|(number, trial)| {
            let object = stored_trial(view, subject, &trial.name);
            ListedTrial { number, trial, progress: Progress::of(view, object, &trial.status) }
        })
        .collect();
    let queued = queued_trials(view, &listed);
    let failed = listed.iter().filter(|one| one.trial.state == ConditionType::Failed).count();
    let trial_row = |listed: &ListedTrial<'_>| trial_row(view, subject, listed);
    let last_failed =
        listed.iter().rfind(|one| one.trial.state == ConditionType::Failed).and_then(trial_row);
    let best = records.last().and_then(|(best, _)| listed.iter().find(|one| one.number == *best));
    let best = best.and_then(trial_row);
    let trials = trial_table(view, subject, &results, &listed);

    let sign = if results.maximizes { -1.0 } else { 1.0 };
    let badness = |one: &ListedTrial<'_>| one.trial.result.map_or(f64::INFINITY, |it| sign * it);
    listed.sort_by(|first, second| badness(first).total_cmp(&badness(second)));
    let curves = overlaid_curves(view, subject, &listed);
    Ok(json!({
        "experiment": row(view, &subject.key(), object),
        "objective": {"metric": results.metric, "maximizes": results.maximizes},
        "parameters": results.parameters,
        "strategies": experiment["spec"]["objective"]["metricStrategies"],
        "started": results.trials.len(),
        "failed": failed,
        "queued": queued,
        "lastFailed": last_failed,
        "best": best,
        "points": points.collect::<Vec<_>>(),
        "records": records,
        "importance": results.importance(),
        "curves": curves,
        "trials": trials,
        "maxOverlaid": MAX_OVERLAID,
    }))
}

/// Returns the number of queued trials with the first one's reason, once the scheduler has one.
fn queued_trials(view: View<'_>, listed: &[ListedTrial<'_>]) -> Option<Value> {
    let queued: Vec<JobId> = listed.iter().filter_map(|one| one.progress.queued_job).collect();
    let first = *queued.first()?;
    view.leader.waits.get(first)?;
    Some(json!({"count": queued.len(), "reason": jobs::row(view, first)?.detail}))
}

/// `listed` has the trials in the order of their numbers.
fn trial_table(
    view: View<'_>,
    experiment: &Subject,
    results: &ExperimentResults,
    listed: &[ListedTrial<'_>],
) -> Value {
    let entry = |&ListedTrial { number, trial, progress }: &ListedTrial<'_>| {
        Entry::from(Record {
            id: number.to_string(),
            number: Some(number),
            name: trial.name.clone(),
            phase: progress.phase.to_owned(),
            created: progress.started,
            started: progress.started,
            ended: progress.ended,
            result: trial.result,
            values: Values::from_texts(&trial.values, &trial.metrics),
            ..Record::default()
        })
    };
    let table = Table {
        query: view.query,
        now: Clock.now(),
        entries: &listed.iter().map(entry).collect::<Vec<_>>(),
        default_order: Order { column: Column::Result, is_descending: results.maximizes },
        default_columns: DEFAULT_COLUMNS,
        filters_children: false,
    };
    table.render(|record| trial_row(view, experiment, listed.get(record.number? - 1)?))
}

/// Returns the parameters and metrics of an experiment's best trial.
pub(super) fn best_values(key: &ObjectKey, object: &Object) -> Option<Values> {
    let status: ExperimentStatus = status_of(key, object).ok()?;
    let experiment = parse_object(key, object).ok()?;
    let assigned =
        experiment["status"]["currentOptimalTrial"]["parameterAssignments"].as_array()?;
    let parameters = assigned.iter().filter_map(|entry| {
        Some((entry["name"].as_str()?.to_owned(), entry["value"].as_str()?.to_owned()))
    });
    let metrics = &status.current_optimal_trial.observation.metrics;
    let metrics = observed(&experiment["spec"]["objective"], metrics);
    Some(Values::from_texts(&parameters.collect(), &metrics))
}

/// Returns the curves of an experiment's best trial, if the user may list trials.
pub(super) fn best_curves(view: View<'_>, key: &ObjectKey) -> Option<Value> {
    let subject = Subject::of_object(key)?;
    if !is_allowed(view.caller, "list", "Trial", Some(&subject.namespace)) {
        return None;
    }
    let experiment = parse_object(key, subject.object(view.state).ok()?).ok()?;
    let name = experiment["status"]["currentOptimalTrial"]["bestTrialName"].as_str()?;
    let trial = stored_trial(view, &subject, name)?;
    let mut source = recorded_curves(view, trial).unwrap_or_else(|| reported_curves(view, trial));
    source["name"] = name.into();
    Some(source)
}

fn stored_trial<'v>(view: View<'v>, experiment: &Subject, name: &str) -> Option<&'v Object> {
    let key = ObjectKey { resource: TRIALS.into(), name: name.to_owned(), ..experiment.key() };
    view.state.tables().objects.get(&key)
}

/// Returns the curves of the trials that the user has chosen, or else of the best and the running
/// ones.
fn overlaid_curves(
    view: View<'_>,
    experiment: &Subject,
    best_first: &[ListedTrial<'_>],
) -> Vec<Value> {
    let mut chosen: Vec<&ListedTrial<'_>> = Vec::new();
    if view.query.get("with").is_some() {
        let find = |number: &str| best_first.iter().find(|one| Ok(one.number) == number.parse());
        chosen.extend(view.list("with").take(MAX_OVERLAID).filter_map(find));
    } else {
        let (best, rest) = best_first.split_at(DEFAULT_OVERLAID.min(best_first.len()));
        let running = rest.iter().filter(|one| one.trial.state == ConditionType::Running);
        chosen.extend(best.iter().chain(running));
    }

    let mut by_report = Vec::new();
    let mut by_step = Vec::new();
    for one in chosen.into_iter().take(MAX_OVERLAID) {
        let Some(object) = stored_trial(view, experiment, &one.trial.name) else { continue };
        let reported = reported_curves(view, object);
        let has_reported = view.state.tables().metrics.get(&object.uid).is_some();
        let recorded =
            if has_reported { recorded_curves(view, object) } else { Some(reported.clone()) };
        let numbered = |mut source: Value| {
            source["number"] = one.number.into();
            source
        };
        by_step.push(recorded.map(numbered));
        by_report.push(numbered(reported));
    }
    // Steps and the numbers of reports cannot share an axis.
    by_step.into_iter().collect::<Option<Vec<Value>>>().unwrap_or(by_report)
}

/// Returns the metrics that a trial keeps itself, which are numbered instead of having steps.
fn reported_curves(view: View<'_>, trial: &Object) -> Value {
    let metrics = view.state.tables().metrics.get(&trial.uid);
    let curves = metrics.map(|metrics| metric_curves(metrics)).unwrap_or_default();
    json!({"axis": "report", "curves": curves})
}

/// Returns the curves of a trial's job, with their steps, for as long as that exists.
fn recorded_curves(view: View<'_>, trial: &Object) -> Option<Value> {
    job_curves(view.state, job_of(view, trial)?)
}

fn job_of<'v>(view: View<'v>, trial: &Object) -> Option<&'v Job> {
    view.state.owned(&trial.uid).find_map(|owned| match owned {
        Owned::Job(id) => {
            view.state.job(id).filter(|job| Reader::Caller(view.caller).may_list(job))
        }
        Owned::Object(_) => None,
    })
}

fn trial_row(view: View<'_>, experiment: &Subject, listed: &ListedTrial<'_>) -> Option<Value> {
    let ListedTrial { number, trial, progress } = *listed;
    let object = stored_trial(view, experiment, &trial.name)?;
    let has_failed = trial.state == ConditionType::Failed;
    let detail = if has_failed { trial.status.conditions.message() } else { None };
    let job = if has_failed { job_of(view, object) } else { None };
    Some(json!({
        "kind": "Trial",
        "namespace": experiment.namespace,
        "name": trial.name,
        "number": number,
        "phase": progress.phase,
        "detail": detail.map(truncate_text).or_else(|| progress.wait_reason(view)),
        "values": trial.values,
        "result": trial.result,
        "started": progress.started,
        "ended": progress.ended,
        "log": job.and_then(|job| log::most_relevant(view, job)),
    }))
}

pub(super) fn trial_page(view: View<'_>, subject: &Subject) -> Result {
    let object = subject.object(view.state)?;
    let trial = parse_object(&subject.key(), object)?;
    let spec = &trial["spec"];
    let status: TrialStatus = status_of(&subject.key(), object)?;
    let progress = Progress::of(view, Some(object), &status);
    let message = status.conditions.message().map(truncate_text);
    let job = job_of(view, object);
    Ok(json!({
        "trial": {
            "kind": "Trial",
            "namespace": subject.namespace,
            "name": subject.name,
            "phase": progress.phase,
            "detail": progress.wait_reason(view).or(message),
            "metric": spec["objective"]["objectiveMetricName"],
            "strategies": spec["objective"]["metricStrategies"],
            "assignments": spec["parameterAssignments"],
            "metrics": observed(&spec["objective"], status.metrics()),
            "started": progress.started,
            "ended": progress.ended,
            "verbs": subject.verbs(view.caller),
        },
        "owner": view.owner(Owned::Object(subject.key())).map(|owner| owner.reference()),
        "source": recorded_curves(view, object).unwrap_or_else(|| reported_curves(view, object)),
        "job": job.and_then(|job| jobs::row(view, job.id)),
        "log": job.and_then(|job| log::most_relevant(view, job)),
    }))
}
