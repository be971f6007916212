//! The lists of models and data sets, and the page of one with its versions.

use std::collections::BTreeSet;

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::Reader;
use muster_controllers::model_uses;
use muster_driver::Clock;
use muster_kinds::models::{DataSetStatus, Maker, ModelCopies, ModelSpec, ModelVersion};
use muster_kinds::{UnreadableStatus, timestamp};
use muster_model::{ObjectKey, Uid};
use muster_state::Object;
use serde_json::{Value, json};

use super::files;
use super::results::{Column, Entry, Order, Record, Table, Values};
use super::subject::{Result, Subject, is_allowed, not_found};
use super::view::{View, status_of, truncate_text};

const DEFAULT_COLUMNS: usize = 3;

pub(super) fn read_spec(key: &ObjectKey, object: &Object) -> Result<ModelSpec> {
    Ok(object.spec(key).map_err(UnreadableStatus::from)?)
}

/// The status of a data set has none of the fields of [`ModelCopies`], which is then empty.
fn read(key: &ObjectKey, object: &Object) -> Result<(ModelSpec, ModelCopies)> {
    Ok((read_spec(key, object)?, status_of(key, object)?))
}

pub(super) fn list(view: View<'_>, kind: &'static str) -> Value {
    view.list_objects(kind, |key, object| Some(row(kind, key, object)))
}

fn row(kind: &str, key: &ObjectKey, object: &Object) -> Value {
    let mut row = json!({"kind": kind, "namespace": key.namespace, "name": key.name});
    match read(key, object) {
        Ok((spec, copies)) => {
            let missing = spec.versions.iter().filter(|it| copies.missing.contains(&it.digest));
            row["missing"] = missing.count().into();
            row["versions"] = spec.versions.len().into();
            row["aliases"] = json!(spec.aliases);
            row["latest"] =
                json!(spec.versions.last().map(|version| summary(&spec, &copies, version)));
        }
        Err(error) => row["detail"] = error.message.as_str().into(),
    }
    row
}

fn summary(spec: &ModelSpec, copies: &ModelCopies, version: &ModelVersion) -> Value {
    json!({
        "number": version.number,
        "aliases": spec.aliases_of(version.number),
        "created": timestamp(&version.added),
        "user": version.added_by,
        "bytes": version.bytes,
        "missing": copies.missing.contains(&version.digest),
        "source": truncate_text(&version.origin.source),
        "description": truncate_text(&version.description),
    })
}

pub(super) fn find_version<'s>(
    key: &ObjectKey,
    spec: &'s ModelSpec,
    version: &str,
) -> Result<&'s ModelVersion> {
    let missing = || not_found(format!("{:?} has no version or alias {version:?}.", key.name));
    spec.find(version).ok_or_else(missing)
}

pub(super) fn page(view: View<'_>, kind: &str) -> Result {
    let subject = Subject::for_reading(kind, view.caller, view.query)?;
    let key = subject.key();
    let object = subject.object(view.state)?;
    let (spec, copies) = read(&key, object)?;

    let shown = match view.query.get("version") {
        Some(version) => Some(find_version(&key, &spec, version)?),
        None => spec.versions.last(),
    };
    let mut details = Value::Null;
    if let Some(version) = shown {
        details = summary(&spec, &copies, version);
        details["digest"] = version.digest.as_str().into();
        details["files"] = version.files.into();
        details["origin"] = json!(version.origin);
        details["job"] = json!(version.origin.job.as_ref().and_then(|job| job_link(view, job)));
        details["run"] = json!(version.origin.run.as_ref().and_then(|run| run_link(view, run)));
        if kind == "DataSet" {
            let status: DataSetStatus = status_of(&key, object)?;
            details["copies"] = json!(status.nodes.get(&version.digest));
        } else {
            details["copies"] = json!(Vec::from_iter(copies.copies.get(&version.digest)));
            details["services"] = services(view, &subject, &spec, version)?;
        }
    }

    let entries: Vec<Entry> = spec.versions.iter().map(|it| record(&spec, it).into()).collect();
    let table = Table {
        query: view.query,
        now: Clock.now(),
        entries: &entries,
        default_order: Order { column: Column::Number, is_descending: true },
        default_columns: DEFAULT_COLUMNS,
        filters_children: false,
    };
    Ok(json!({
        "model": row(kind, &key, object),
        "version": details,
        "seesFiles": files::require_access(view.caller, &subject.namespace).is_ok(),
        "table": table.render(|record| Some(summary(&spec, &copies, spec.find(&record.id)?))),
    }))
}

fn record(spec: &ModelSpec, version: &ModelVersion) -> Record {
    let origin = &version.origin;
    let command = origin.inputs.get("command").into_iter();
    let command: Vec<&str> = command.flat_map(|line| line.split_whitespace()).collect();
    let options = muster_runs::parameters::of_command(&command);
    let of_job = options.iter().map(|(name, value)| (*name, value.as_str()));
    let of_step = origin
        .inputs
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("parameter:")?, value.as_str())));
    let metrics = origin.metrics.iter().map(|(name, metric)| (name.as_str(), metric.value.into()));
    Record {
        id: version.number.to_string(),
        number: Some(version.number as usize),
        name: origin.source.clone(),
        title: format!("{} {}", spec.aliases_of(version.number).join(" "), version.description),
        user: version.added_by.clone().unwrap_or_default(),
        created: timestamp(&version.added),
        values: Values::new(of_job.chain(of_step), metrics),
        ..Record::default()
    }
}

/// Finds the job by its uid, because another one may have its name by now.
fn job_link(view: View<'_>, maker: &Maker) -> Option<Value> {
    let job = view.state.job(view.state.job_by_uid(&Uid(maker.uid.clone()))?)?;
    Reader::Caller(view.caller).may_list(job).then(|| json!(job.key))
}

fn run_link(view: View<'_>, maker: &Maker) -> Option<Value> {
    Some(Subject::of_object(view.find("PipelineRun", &maker.uid)?)?.reference())
}

/// Returns the services that name a version or run it, or null if the user may not list services.
fn services(view: View<'_>, model: &Subject, spec: &ModelSpec, version: &ModelVersion) -> Result {
    let namespace = &model.namespace;
    if !is_allowed(view.caller, "list", "InferenceService", Some(namespace)) {
        return Ok(Value::Null);
    }
    let mut uses = model_uses(view.state, namespace.as_str())
        .map_err(|error| ApiStatus::new(StatusReason::InternalError, error.to_string()))?;
    uses.retain(|found| found.model == model.name && spec.find(&found.version) == Some(version));
    let names: BTreeSet<String> = uses.into_iter().map(|found| found.service).collect();
    let link = |name| json!({"kind": "InferenceService", "namespace": namespace, "name": name});
    Ok(names.into_iter().map(link).collect())
}
