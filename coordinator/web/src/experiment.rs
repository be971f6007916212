//! The experiment list and the page of an experiment.

use std::cmp::Reverse;

use muster_apiserver::Reader;
use muster_controllers::{ExperimentResults, Trial};
use muster_kinds::experiment::TRIALS;
use muster_model::ObjectKey;
use muster_state::{Object, Owned, OwnedIndex};
use serde_json::{Value, json};

use super::subject::{Result, Subject, is_allowed};
use super::view::{View, truncate_text};

/// With more trials than this, the charts show an even sample plus each trial that set a new
/// best result.
const MAX_CHART_POINTS: usize = 500;

fn parse_object(object: &Object) -> Value {
    let mut value: Value = serde_json::from_str(&object.json).unwrap_or_default();
    value["metadata"]["uid"] = json!(object.uid);
    value["status"] = object
        .status
        .as_deref()
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    value
}

fn last_condition(object: &Value) -> &Value {
    object["status"]["conditions"]
        .as_array()
        .and_then(|conditions| conditions.last())
        .unwrap_or(&Value::Null)
}

fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    let experiment = parse_object(object);
    let (spec, condition) = (&experiment["spec"], last_condition(&experiment));
    Some(json!({
        "kind": "Experiment",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "created": object.created,
        "phase": condition["type"].as_str().unwrap_or("Created"),
        "detail": condition["message"].as_str().map(truncate_text),
        "budget": spec["maxTrialCount"],
        "resumes": spec["resumePolicy"].as_str().is_some_and(|policy| policy != "Never"),
        "verbs": Subject::new("Experiment", &key.namespace, &key.name).ok()?.verbs(view.caller),
    }))
}

pub(super) fn list(view: View<'_>) -> Value {
    let matches = view.filter();
    let mut experiments: Vec<_> = view
        .objects("Experiment")
        .filter(|(key, _)| matches(&[&key.name, &key.namespace]))
        .collect();
    experiments.sort_by_key(|(_, object)| Reverse(object.created));
    json!({"objects": view.rows(&experiments, |(key, object)| row(view, key, object))})
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let object = subject.object(view.state)?;
    let owned = view
        .state
        .owned_index(&object.uid)
        .filter(|_| is_allowed(view.caller, "list", "Trial", Some(&subject.namespace)));
    let keys = owned.into_iter().flat_map(OwnedIndex::objects);
    let keys =
        keys.filter(|key| key.resource == TRIALS && key.namespace == subject.namespace.as_str());
    let trials = keys.filter_map(|key| view.state.tables().objects.get(key)).map(parse_object);
    let results = ExperimentResults::read(&parse_object(object), trials.collect());

    let mut records = results.best_so_far();
    records.dedup_by_key(|(_, best)| *best);
    let stride = results.trials.len().div_ceil(MAX_CHART_POINTS);
    let is_record = |number| records.binary_search_by_key(&number, |(number, _)| *number).is_ok();
    let points =
        results.measured().filter(|point| point.number % stride == 0 || is_record(point.number));
    let points = points
        .map(|point| json!({"number": point.number, "result": point.result, "values": point.trial.values}));

    let matches = view.filter();
    let mut listed: Vec<_> = (1..)
        .zip(&results.trials)
        .filter(|(_, trial)| matches(&[&trial.name, &trial.state]))
        .collect();
    listed.reverse();
    let trial_row = |number, trial| trial_row(view, subject, number, trial);
    let failed = listed.iter().find(|(_, trial)| trial.state == "Failed");
    Ok(json!({
        "experiment": row(view, &subject.key(), object),
        "objective": {"metric": results.metric, "maximizes": results.maximizes},
        "parameters": results.parameters,
        "started": results.trials.len(),
        "failed": results.trials.iter().filter(|trial| trial.state == "Failed").count(),
        "lastFailed": failed.and_then(|(number, trial)| trial_row(*number, trial)),
        "best": records.last().and_then(|(number, _)| trial_row(*number, &results.trials[number - 1])),
        "points": points.collect::<Vec<_>>(),
        "records": records,
        "importance": results.importance(),
        "trials": view.rows(&listed, |(number, trial)| trial_row(*number, trial)),
    }))
}

fn trial_row(view: View<'_>, experiment: &Subject, number: usize, trial: &Trial) -> Option<Value> {
    let key = ObjectKey { resource: TRIALS.into(), name: trial.name.clone(), ..experiment.key() };
    let object = view.state.tables().objects.get(&key)?;
    let job = view.state.owned(&object.uid).find_map(|owned| match owned {
        Owned::Job(id) => {
            view.state.job(id).filter(|job| Reader::Caller(view.caller).may_list(job))
        }
        Owned::Object(_) => None,
    });
    let has_failed = trial.state == "Failed";
    Some(json!({
        "number": number,
        "name": trial.name,
        "phase": trial.state,
        "detail": has_failed.then(|| last_condition(&parse_object(object))["message"].as_str().map(truncate_text)),
        "values": trial.values,
        "result": trial.result,
        "job": job.map(|job| &job.key),
        "log": job.filter(|_| has_failed).and_then(|job| super::log::most_relevant(view, job)),
    }))
}
