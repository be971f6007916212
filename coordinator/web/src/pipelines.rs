//! Uploaded pipelines and schedules: their lists, their pages, and the form that starts a run.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::response::driver_status;
use muster_apiserver::{Caller, RestContext, audit};
use muster_controllers::pipeline_version;
use muster_driver::Clock;
use muster_kinds::pipelines::{RUNS, RecurringSpec, RecurringStatus, VERSIONS, VersionSpec};
use muster_kinds::{UnreadableStatus, timestamp};
use muster_model::{ObjectKey, Timestamp, Uid};
use muster_pipelines::{ParameterSpec, Pipeline, Schedule, read_value};
use muster_state::{Object, OwnedIndex, State};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::run::{self, BriefSpec};
use super::subject::{Result, Subject, is_allowed, not_found};
use super::view::{PAGE_ROWS, View, row_with_status, status_of, truncate_text};
use super::{graph, results, submit};

/// How many of the newest runs are searched for those of a pipeline.
const MAX_SEARCHED_RUNS: usize = 1000;

/// How many times the preview of a schedule shows.
const PREVIEWED_TIMES: usize = 3;

/// The form that starts a run or creates a schedule.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RunForm {
    title: String,
    /// The text of each field that the user has changed.
    parameters: BTreeMap<String, String>,
    /// A crontab expression. Empty for a single run.
    cron: String,
}

/// Returns the versions of a pipeline, the newest first.
pub(super) fn versions<'s>(
    state: &'s State,
    pipeline: &ObjectKey,
) -> Vec<(&'s ObjectKey, &'s Object)> {
    let mut versions: Vec<_> = state.objects_in(VERSIONS, &pipeline.namespace).collect();
    versions.retain(|(_, version)| BriefSpec::of(version).pipeline_name == pipeline.name);
    versions.sort_by_key(|(_, version)| Reverse(version.created));
    versions
}

/// Returns the version with this uid, or else the newest.
pub(super) fn chosen_version<'s>(
    versions: &[(&'s ObjectKey, &'s Object)],
    query: &Query,
) -> Option<&'s Object> {
    let is_chosen = |version: &&Object| query.get("version").is_none_or(|uid| version.uid.0 == uid);
    versions.iter().map(|(_, version)| *version).find(is_chosen)
}

pub(super) fn described(key: &ObjectKey, object: &Object) -> Value {
    let spec = BriefSpec::of(object);
    json!({
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "user": object.owner,
        "created": object.created,
        "title": truncate_text(&spec.display_name),
        "description": truncate_text(&spec.description),
    })
}

fn pipeline_row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    let mut row = described(key, object);
    row["kind"] = "Pipeline".into();
    row["verbs"] = json!(Subject::of_object(key)?.verbs(view.caller));
    Some(row)
}

/// Lists the uploaded pipelines or the schedules, the newest first.
fn list(
    view: View<'_>,
    kind: &'static str,
    row: fn(View<'_>, &ObjectKey, &Object) -> Option<Value>,
) -> Value {
    let mut objects = view.newest_first(kind);
    let matches = view.filter();
    if !view.text("filter").is_empty() {
        objects.retain(|(key, object)| {
            matches(&[&key.name, &key.namespace, &BriefSpec::of(object).display_name])
        });
    }
    json!({"objects": view.rows(&objects, |(key, object)| row(view, key, object))})
}

pub(super) fn pipelines(view: View<'_>) -> Value {
    list(view, "Pipeline", pipeline_row)
}

pub(super) fn schedules(view: View<'_>) -> Value {
    list(view, "RecurringRun", schedule_row)
}

pub(super) fn pipeline_page(view: View<'_>, subject: &Subject) -> Result {
    let key = subject.key();
    let object = subject.object(view.state)?;
    let may = |verb, kind| is_allowed(view.caller, verb, kind, Some(&subject.namespace));
    let mut versions = versions(view.state, &key);
    versions.retain(|_| may("list", "PipelineVersion"));
    let version = chosen_version(&versions, view.query);
    let spec = version.and_then(|version| version.spec::<VersionSpec>(&version.uid).ok());
    let pipeline = spec.and_then(|spec| Pipeline::read(&spec.pipeline_spec).ok());
    let mut runs = view.newest_first("PipelineRun");
    runs.retain(|(run, _)| run.namespace == key.namespace);
    runs.truncate(MAX_SEARCHED_RUNS);
    runs.retain(|(_, run)| {
        BriefSpec::of(run).pipeline_version.is_some_and(|from| from.pipeline_id == object.uid.0)
    });
    let listed = versions.iter().take(PAGE_ROWS).map(|(key, version)| described(key, version));
    Ok(json!({
        "pipeline": pipeline_row(view, &key, object),
        "versions": listed.collect::<Vec<_>>(),
        "version": version.map(|version| &version.uid),
        "graph": pipeline.as_ref().map(graph::steps),
        "inputs": pipeline.as_ref().map(inputs),
        "mayRun": may("create", "PipelineRun"),
        "maySchedule": may("create", "RecurringRun"),
        "runs": results::runs(view, &runs),
        "overlay": results::overlay(view),
    }))
}

fn inputs(pipeline: &Pipeline) -> Vec<Value> {
    let inputs = pipeline.inputs().iter().map(|(name, spec)| {
        json!({
            "name": name,
            "type": format!("{:?}", spec.kind()),
            "default": spec.default_value,
            "isRequired": !spec.is_optional && spec.default_value.is_none(),
            "description": truncate_text(&spec.description),
            "choices": spec.literals,
        })
    });
    inputs.collect()
}

/// Converts the texts of a form to values. Text of the wrong type is passed on, so that validation
/// reports it with all other errors.
pub(super) fn typed_parameters(
    definitions: &BTreeMap<String, ParameterSpec>,
    texts: &BTreeMap<String, String>,
) -> Map<String, Value> {
    let parameters = texts.iter().map(|(name, text)| {
        let value = definitions.get(name).and_then(|spec| read_value(text, spec.kind()).ok());
        (name.clone(), value.unwrap_or_else(|| text.as_str().into()))
    });
    parameters.collect()
}

/// Responds with the next `times` of the crontab expression in the query, or with its `problem`.
pub(super) fn next_times(query: &Query) -> Value {
    let cron = Schedule::translate_crontab(query.get("cron").unwrap_or_default());
    match cron.and_then(|cron| Schedule::cron(&cron)) {
        Ok(schedule) => json!({"times": times_after(&schedule, Clock.now())}),
        Err(error) => json!({"problem": truncate_text(&error.to_string())}),
    }
}

/// Returns the first scheduled times after a time, in Unix milliseconds.
fn times_after(schedule: &Schedule, after: Timestamp) -> Vec<i64> {
    let after = i64::try_from(after.0 / 1000).ok();
    let times = std::iter::successors(after, |time| schedule.next(*time)).skip(1);
    times.take(PREVIEWED_TIMES).map(|seconds| seconds.saturating_mul(1000)).collect()
}

/// Starts a run of an uploaded pipeline, or creates a schedule for it. Responds as
/// [`submit::submit`] does.
pub(super) async fn start(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
    body: &[u8],
) -> Result {
    let subject = Subject::from_query(query)?;
    subject.require(caller, "get")?;
    let form: RunForm =
        serde_json::from_slice(body).map_err(|error| ApiStatus::bad_request(error.to_string()))?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let object = subject.object(&state)?;
    let may_read = is_allowed(caller, "list", "PipelineVersion", Some(&subject.namespace));
    let version = if may_read && subject.kind() == "Pipeline" {
        chosen_version(&versions(&state, &subject.key()), query)
    } else {
        None
    };

    let missing = || not_found("This version of the pipeline was deleted.");
    let version = version.ok_or_else(missing)?;
    let VersionSpec { pipeline_spec, platform_spec, .. } =
        version.spec(&version.uid).map_err(UnreadableStatus::from)?;
    let pipeline = Pipeline::read(&pipeline_spec).map_err(|_| missing())?;

    let mut spec = json!({
        "displayName": form.title,
        "pipelineVersion": {"pipelineId": object.uid, "pipelineVersionId": version.uid},
        "pipelineSpec": pipeline_spec,
        "parameters": typed_parameters(pipeline.inputs(), &form.parameters),
    });
    if !platform_spec.is_null() {
        spec["platformSpec"] = platform_spec;
    }

    let is_schedule = !form.cron.is_empty();
    if is_schedule {
        match Schedule::translate_crontab(&form.cron) {
            Ok(cron) => spec["cron"] = cron.into(),
            Err(error) => {
                audit::refused("");
                return Ok(json!({"problems": [submit::Problem::new(None, "spec.cron", error)]}));
            }
        }
        spec["noCatchup"] = true.into();
    }

    let prefix = format!("{:.32}", subject.name);
    let manifest = json!({
        "apiVersion": "muster.dev/v1",
        "kind": if is_schedule { "RecurringRun" } else { "PipelineRun" },
        "metadata": {"generateName": format!("{}-", prefix.trim_end_matches(['.', '-']))},
        "spec": spec,
    });

    submit::submit(context, caller, query, manifest.to_string().as_bytes()).await
}

/// Returns the runs that a schedule has started and that the user may list, the newest first.
fn runs_of<'v>(view: View<'v>, schedule: &Subject, uid: &Uid) -> Vec<(&'v ObjectKey, &'v Object)> {
    let may_list = is_allowed(view.caller, "list", "PipelineRun", Some(&schedule.namespace));
    let owned = if may_list { view.state.owned_index(uid) } else { None };
    let keys = owned.into_iter().flat_map(OwnedIndex::objects);
    let keys =
        keys.filter(|key| key.resource == RUNS && key.namespace == schedule.namespace.as_str());
    let mut runs: Vec<_> =
        keys.filter_map(|key| Some((key, view.state.tables().objects.get(key)?))).collect();
    runs.sort_by_key(|(_, run)| Reverse(run.created));
    runs
}

/// Returns the first scheduled time that has no run yet. It is in the past while earlier runs delay
/// it.
fn next_time(
    spec: &RecurringSpec,
    status: &RecurringStatus,
    created: Timestamp,
) -> Option<Timestamp> {
    let after =
        timestamp(&status.last_scheduled).or(timestamp(&spec.start_time)).unwrap_or(created);
    time_after(spec, after)
}

fn time_after(spec: &RecurringSpec, after: Timestamp) -> Option<Timestamp> {
    let next = spec.schedule().ok()?.next(i64::try_from(after.0 / 1000).ok()?)?;
    let next = Timestamp(u64::try_from(next).ok()?.checked_mul(1000)?);
    timestamp(&spec.end_time).is_none_or(|end| next <= end).then_some(next)
}

/// Returns the next few times of a schedule that is not suspended.
fn upcoming_times(
    spec: &RecurringSpec,
    status: &RecurringStatus,
    created: Timestamp,
) -> Vec<Timestamp> {
    let first = if spec.disabled { None } else { next_time(spec, status, created) };
    std::iter::successors(first, |time| time_after(spec, *time)).take(PREVIEWED_TIMES).collect()
}

/// Returns a stored cron expression as a crontab has it, if it can be written that way. Otherwise
/// it has all six fields, because five would be mistaken for those of a crontab.
fn shown_cron(stored: &str) -> String {
    let mut fields: Vec<&str> = stored.split_whitespace().collect();
    if fields.len() == 5 {
        fields.push("*");
    }
    match &fields[..] {
        ["0", crontab @ ..] if crontab.len() == 5 => crontab.join(" "),
        all => all.join(" "),
    }
}

fn schedule_row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    row_with_status(key, object, |status| render_schedule_row(view, key, object, &status))
}

fn render_schedule_row(
    view: View<'_>,
    key: &ObjectKey,
    object: &Object,
    status: &RecurringStatus,
) -> Option<Value> {
    let subject = Subject::of_object(key)?;
    let spec = object.spec::<RecurringSpec>(key).ok()?;
    let next = next_time(&spec, status, object.created);
    let phase = match next {
        _ if spec.disabled => "Suspended",
        Some(_) => "Active",
        None => "Ended",
    };

    let runs = runs_of(view, &subject, &object.uid);
    Some(json!({
        "kind": "RecurringRun",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "user": object.owner,
        "title": truncate_text(&spec.run.display_name),
        "phase": phase,
        "detail": truncate_text(&status.error),
        "cron": shown_cron(&spec.cron),
        "interval": spec.interval_seconds,
        "next": if spec.disabled { None } else { next },
        "until": timestamp(&spec.end_time),
        "concurrency": spec.max_concurrency.max(1),
        "catchesUp": !spec.no_catchup,
        "started": status.runs,
        "lastRun": runs.first().and_then(|(key, run)| run::row(view, key, run)),
        "verbs": subject.verbs(view.caller),
    }))
}

pub(super) fn schedule_page(view: View<'_>, subject: &Subject) -> Result {
    let object = subject.object(view.state)?;
    let status = status_of::<RecurringStatus>(&subject.key(), object)?;
    let recurring = object.spec::<RecurringSpec>(subject.key()).map_err(UnreadableStatus::from)?;
    let next_times = upcoming_times(&recurring, &status, object.created);
    let mut spec = recurring.run;
    let uploaded = run::uploaded_pipeline(view, &spec);
    if spec.pipeline_spec.is_null()
        && let Some(reference) = spec.pipeline_version.as_ref() && uploaded.is_some()
        && let Some(version) = pipeline_version(view.state, reference).map_err(UnreadableStatus::from)?
        // The reference may name a version of another namespace.
        && view.find("PipelineVersion", &version.id.0).is_some()
    {
        spec.pipeline_spec = version.spec.pipeline_spec;
    }
    let runs = runs_of(view, subject, &object.uid);
    Ok(json!({
        "schedule": schedule_row(view, &subject.key(), object),
        "uploaded": uploaded,
        "nextTimes": next_times,
        "parameters": muster_run_records::pipeline_values::used_parameters(&spec),
        "graph": Pipeline::read(&spec.pipeline_spec).ok().as_ref().map(graph::steps),
        "runs": results::runs(view, &runs),
        "overlay": results::overlay(view),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crontab_expression_is_previewed_and_shown_as_it_was_typed() {
        let stored = Schedule::translate_crontab("30 2 * * *").unwrap();
        let times = times_after(&Schedule::cron(&stored).unwrap(), Timestamp(0));
        let day = 86_400_000;
        assert_eq!(times, [9_000_000, 9_000_000 + day, 9_000_000 + 2 * day]);

        assert_eq!(shown_cron(&stored), "30 2 * * *");
        assert_eq!(shown_cron("30 2 * * *"), "30 2 * * * *");
        assert_eq!(shown_cron("@every 1h"), "@every 1h");
    }
}
