//! Keeps the records of jobs and objects until they change, because reading one means unpacking an
//! archived job or parsing a compiled pipeline.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use muster_controllers::{run_progress, run_spec};
use muster_kinds::pipelines::RunStatus;
use muster_model::secrets::{asterisks, value_without_secrets};
use muster_model::{JobId, ObjectKey, Timestamp, Uid, names_a_secret};
use muster_run_records::pipeline_values::{task_label, used_parameters};
use muster_runs::parameters;
use muster_state::{Index, Job, Object, Owned, State};
use parking_lot::{Mutex, MutexGuard};

use super::record::{MetricSummary, Record, Values};
use crate::view::{View, status_of};
use crate::{experiment, jobs};

/// How many archived jobs and unknown objects one rendering reads. The next one continues, so that
/// a long history neither delays the first rows nor blocks other pages.
const MAX_READS: usize = 1000;
/// The values of the steps of a larger run take too long to read for a table.
const MAX_LISTED_STEPS: usize = 20;

/// At most one record for each job, and for each owner of jobs.
#[derive(Debug, Default)]
pub(crate) struct RecordCache(Mutex<Records>);

#[derive(Debug, Default)]
struct Records {
    jobs: BTreeMap<JobId, Cached>,
    objects: HashMap<Uid, Cached>,
}

#[derive(Debug)]
struct Cached {
    /// The last index that wrote anything that the record was read from.
    version: Option<Index>,
    record: Arc<Record>,
}

/// Reads records for one rendering.
pub(super) struct RecordReader<'v> {
    view: View<'v>,
    records: MutexGuard<'v, Records>,
    reads: usize,
}

impl<'v> RecordReader<'v> {
    pub(super) fn new(view: View<'v>) -> Self {
        let state = view.state;
        let mut records = view.records.0.lock();
        if records.jobs.len() > state.job_count() {
            records.jobs.retain(|_, job| state.job_by_uid(&Uid(job.record.id.clone())).is_some());
        }
        records.objects.retain(|uid, _| state.object_by_uid(uid).is_some());
        Self { view, records, reads: 0 }
    }

    /// How many records were left for the next rendering.
    pub(super) fn unread(&self) -> usize {
        self.reads.saturating_sub(MAX_READS)
    }

    fn may_read(&mut self) -> bool {
        self.reads += 1;
        self.reads <= MAX_READS
    }

    pub(super) fn job(&mut self, id: JobId) -> Option<Arc<Record>> {
        let state = self.view.state;
        let archived = state.tables().archive.version(&id);
        let version = archived.or_else(|| live_version(state, id));
        let version = version.max(state.tables().provenances.version(&id));
        if let Some(cached) = self.records.jobs.get(&id).filter(|it| it.version == version) {
            return Some(Arc::clone(&cached.record));
        }
        if archived.is_some() && !self.may_read() {
            return None;
        }

        // An unpacked job stays in memory as long as the copy of the state that has unpacked it.
        let record = Arc::new(job_record(&state.clone(), id)?);
        self.records.jobs.insert(id, Cached { version, record: Arc::clone(&record) });
        Some(record)
    }

    pub(super) fn object(&mut self, key: &ObjectKey, object: &Object) -> Option<Arc<Record>> {
        let version = self.view.state.tables().objects.version(key);
        let cached = self.records.objects.get(&object.uid);
        if let Some(cached) = cached.filter(|it| it.version == version) {
            return Some(Arc::clone(&cached.record));
        }
        if cached.is_none() && !self.may_read() {
            return None;
        }

        let record = Arc::new(object_record(self.view, key, object)?);
        let cached = Cached { version, record: Arc::clone(&record) };
        self.records.objects.insert(object.uid.clone(), cached);
        Some(record)
    }
}

fn live_version(state: &State, id: JobId) -> Option<Index> {
    let tables = state.tables();
    let collected = tables.metrics.version(&state.metrics_owner(state.job(id)?));
    let versions = [
        tables.jobs.version(&id),
        tables.statuses.version(&id),
        tables.gangs.version(&id),
        tables.timelines.version(&id),
        tables.curves.version(&id),
        collected,
    ];
    versions.into_iter().flatten().max()
}

fn job_record(state: &State, id: JobId) -> Option<Record> {
    let job = state.job(id)?;
    let status = state.status(id)?;
    let gang = state.gang(id)?;
    let has_started = gang.opened.is_some() || status.completed.is_some();
    let started = status.started.map(|active| muster_run_records::start_time(job, gang, active));
    Some(Record {
        id: job.uid.to_string(),
        source: Some(Owned::Job(id)),
        owner: state.owners_of(&Owned::Job(id)).first().cloned(),
        kind: job.key.kind.0.clone(),
        namespace: job.key.namespace.to_string(),
        name: job.key.name.to_string(),
        directory: job.submit_dir.clone().unwrap_or_default(),
        mark: muster_run_records::marks::of(state, job),
        user: job.owner.as_ref().map(|_| job.user().0).unwrap_or_default(),
        phase: status.phase.as_str().to_owned(),
        created: Some(job.created),
        started: if has_started { started } else { None },
        ended: status.completed,
        gpus: Some(jobs::gpus_at_once(&job.gang)),
        restarts: Some(status.restarts),
        values: job_values(state, job),
        ..Record::default()
    })
}

fn job_values(state: &State, job: &Job) -> Values {
    // The command of a pipeline's step is generated, and its collected metrics are its outputs.
    let is_step = job.gang.has_outputs();
    let mut command = Vec::new();
    let mut metrics = Vec::new();
    if !is_step {
        if let Some(role) = job.gang.main_gang().roles.first() {
            let main = role.pod.main_container();
            command.extend(main.command.iter().chain(&main.args).map(String::as_str));
        }
        for metric in state.tables().metrics.get(&state.metrics_owner(job)).into_iter().flatten() {
            let Ok(last) = metric.latest.value.trim().parse() else { continue };
            let min = metric.min.as_ref().and_then(|sample| sample.as_number());
            let max = metric.max.as_ref().and_then(|sample| sample.as_number());
            let range = min.zip(max).map(Into::into);
            metrics.push((metric.name.as_str(), MetricSummary { last, range }));
        }
    }

    let curves = state.curves(job.id);
    for (name, curve) in curves.iter().flat_map(|curves| curves.iter()) {
        let Some(last) = curve.last() else { continue };
        let range = curve.min().zip(curve.max()).map(|(min, max)| [min.value(), max.value()]);
        metrics.push((name, MetricSummary { last: last.value(), range }));
    }
    let options = parameters::of_command(&command);
    Values::new(options.iter().map(|(name, value)| (*name, value.as_str())), metrics)
}

fn object_record(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Record> {
    let row = jobs::owner_row(view, key, object)?;
    let text = |field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let time = |field: &str| row[field].as_u64().map(Timestamp);
    let values = match row["kind"].as_str() {
        Some("Experiment") => experiment::best_values(key, object),
        Some("PipelineRun") => run_values(view.state, key, object),
        _ => None,
    };
    Some(Record {
        id: object.uid.to_string(),
        source: Some(Owned::Object(key.clone())),
        kind: text("kind"),
        namespace: key.namespace.clone(),
        name: key.name.clone(),
        title: text("title"),
        pipeline: text("pipeline"),
        user: text("user"),
        phase: text("phase"),
        created: Some(object.created),
        started: time("started"),
        ended: time("ended"),
        values: values.unwrap_or_default(),
        ..Record::default()
    })
}

/// Returns `None` for a run that is unreadable, which its row says.
fn run_values(state: &State, key: &ObjectKey, object: &Object) -> Option<Values> {
    let status: RunStatus = status_of(key, object).ok()?;
    let used = used_parameters(&run_spec(state, &object.uid.0).ok()??);
    let parameters = used.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
    let metrics = status.metrics.iter();
    let metrics = metrics.filter_map(|(name, value)| Some((name.as_str(), value.as_f64()?.into())));

    let is_small = state.owned(&object.uid).nth(MAX_LISTED_STEPS).is_none();
    if !status.metrics.is_empty() || !is_small {
        return Some(Values::new(parameters, metrics));
    }

    // A pipeline of plain scripts has its settings and its results in its steps.
    let mut inputs = Vec::new();
    let mut curves = Vec::new();
    let state = &state.clone();
    for task in &run_progress(state, key).ok()??.progress.tasks {
        let Some(step) = &task.step else { continue };
        let label = task_label(task);
        for (name, value) in task.inputs["parameters"].as_object().into_iter().flatten() {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if !used.contains_key(name) && !names_a_secret(name) {
                let text = value_without_secrets(name, &text, asterisks);
                inputs.push((format!("{label}.{name}"), text));
            }
        }

        let found = state.job_by_uid(&Uid(step.0.clone())).and_then(|job| state.curves(job));
        for (name, curve) in found.iter().flat_map(|found| found.iter()) {
            curves.extend(curve.last().map(|last| (format!("{label}.{name}"), last.value())));
        }
    }
    let inputs = inputs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let curves = curves.iter().map(|(name, value)| (name.as_str(), (*value).into()));
    Some(Values::new(parameters.chain(inputs), curves))
}
