//! The tables of jobs and of runs, and the curves of the rows that the user has chosen in them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use muster_apiserver::Reader;
use muster_driver::Clock;
use muster_kinds::pipelines::RUNS;
use muster_model::{JobId, JobKey, ObjectKey, Uid};
use muster_run_records::settings::{self, Settings, Source};
use muster_state::{Job, Object, Owned};
use serde_json::{Value, json};

use super::cache::RecordReader;
use super::record::Record;
use super::table::{Entry, Order, Table};
use crate::subject::{Subject, is_allowed};
use crate::training::{MAX_OVERLAID, job_curves};
use crate::view::View;
use crate::{experiment, jobs as job_lists};

const DEFAULT_JOB_COLUMNS: usize = 3;
const DEFAULT_RUN_COLUMNS: usize = 4;

/// Whether a table among the sections of a view lacks rows that the next rendering will read.
pub(crate) fn is_incomplete(view: &Value) -> bool {
    let mut sections = view.as_object().into_iter().flat_map(|sections| sections.values());
    sections.any(|section| section["unread"].as_u64().is_some_and(|unread| unread > 0))
}

/// Returns the jobs that the user may list. Those of the archive come last, the newest first.
fn listed_jobs(view: View<'_>) -> impl Iterator<Item = JobId> {
    let tables = view.state.tables();
    let live = tables.jobs.iter().rev().map(|(id, job)| (*id, &job.key));
    let archived = tables.archive.iter().rev().map(|(id, job)| (*id, &job.key));
    let mut allowed = BTreeMap::new();
    live.chain(archived).filter_map(move |(id, JobKey { kind, namespace, .. })| {
        let may_list = || is_allowed(view.caller, "list", &kind.0, Some(namespace));
        allowed.entry((namespace, kind)).or_insert_with(may_list).then_some(id)
    })
}

/// Renders the table of all jobs. Steps, trials and replicas appear under their owners.
pub(crate) fn jobs(view: View<'_>) -> Value {
    let mut reader = RecordReader::new(view);
    let mut entries: Vec<Entry> = Vec::new();
    // The index of an owner's entry by its uid, and by the uids of its trials.
    let mut places: HashMap<Uid, Option<usize>> = HashMap::new();
    let settings = recent_settings(view);
    for id in listed_jobs(view) {
        let Some(mut record) = reader.job(id) else { continue };
        // These depend on the other runs and on the user, so they are not cached with the record.
        if let Some((source, settings)) = settings.get(&id) {
            if let Some(parsed) = &source.given.parsed {
                Arc::make_mut(&mut record).values.correct_options(parsed);
            }
            if !settings.values.is_empty() {
                Arc::make_mut(&mut record).values.add_parameters(settings.texts());
            }
        }
        let mut place = None;
        if let Some(uid) = &record.owner {
            if !places.contains_key(uid) {
                let found = owner_of(view, id).and_then(|(key, object)| {
                    *places.entry(object.uid.clone()).or_insert_with(|| {
                        let record = reader.object(&key, object)?;
                        entries.push(Entry { record, children: Vec::new() });
                        Some(entries.len() - 1)
                    })
                });
                places.insert(uid.clone(), found);
            }
            place = places[uid];
        }

        match place {
            Some(index) => entries[index].children.push(record),
            None => entries.push(Entry { record, children: Vec::new() }),
        }
    }

    let table = Table {
        query: view.query,
        now: Clock.now(),
        entries: &entries,
        default_order: Order::NEWEST_FIRST,
        default_columns: DEFAULT_JOB_COLUMNS,
        filters_children: true,
    };
    let mut table = table.render(|record| {
        let mut row = row(view, record)?;
        let fields = row.as_object_mut()?;
        fields.insert("project".into(), record.project().into());
        fields.insert("directory".into(), record.directory.as_str().into());
        fields.insert("mark".into(), json!(record.mark));
        Some(row)
    });
    table["unread"] = reader.unread().into();
    table
}

fn recent_settings(view: View<'_>) -> HashMap<JobId, (Source, Settings)> {
    let jobs = settings::recent_jobs(view.state);
    let (ids, sources): (Vec<JobId>, Vec<Source>) =
        jobs.map(|(id, job)| (*id, Source::of(view.state, view.caller, job))).unzip();
    let settings = settings::by_project(view.folders, &sources);
    ids.into_iter().zip(sources.into_iter().zip(settings)).collect()
}

fn owner_of(view: View<'_>, id: JobId) -> Option<(ObjectKey, &Object)> {
    let owner = view.owner(Owned::Job(id)).filter(job_lists::is_listed_owner)?;
    Some((owner.key(), owner.object(view.state).ok()?))
}

/// Renders the table of some runs, with their steps under them.
pub(crate) fn runs(view: View<'_>, runs: &[(&ObjectKey, &Object)]) -> Value {
    let mut reader = RecordReader::new(view);
    let mut entries = Vec::new();
    for (key, object) in runs {
        let Some(record) = reader.object(key, object) else { continue };
        let mut children = Vec::new();
        if view.list("open").any(|uid| uid == object.uid.0) {
            children.extend(steps(view, key, &object.uid).filter_map(|id| reader.job(id)));
            // A job of any namespace can name the run as its owner.
            children.retain(|job: &Arc<Record>| job.namespace == key.namespace);
        }
        entries.push(Entry { record, children });
    }

    let table = Table {
        query: view.query,
        now: Clock.now(),
        entries: &entries,
        default_order: Order::NEWEST_FIRST,
        default_columns: DEFAULT_RUN_COLUMNS,
        filters_children: false,
    };
    let mut table = table.render(|record| {
        let mut row = row(view, record)?;
        if let Some(Owned::Object(key)) = &record.source {
            row["childCount"] = steps(view, key, &Uid(record.id.clone())).count().into();
        }
        Some(row)
    });
    table["unread"] = reader.unread().into();
    table
}

/// Returns the jobs of a run, if the user may list the jobs of its namespace.
fn steps(view: View<'_>, run: &ObjectKey, uid: &Uid) -> impl Iterator<Item = JobId> {
    let namespace = Subject::of_object(run).map(|run| run.namespace);
    let may_list = is_allowed(view.caller, "list", "Job", namespace.as_ref());
    view.state.owned(uid).filter_map(move |owned| match owned {
        Owned::Job(id) if may_list => Some(id),
        _ => None,
    })
}

fn row(view: View<'_>, record: &Record) -> Option<Value> {
    match record.source.as_ref()? {
        Owned::Job(id) => job_lists::row(view, *id).map(|row| json!(row)),
        Owned::Object(key) => {
            job_lists::owner_row(view, key, view.state.tables().objects.get(key)?)
        }
    }
}

/// Returns the chosen rows that the user may see, and their curves: those of a job, of the steps of
/// a run, or of the best trial of an experiment.
pub(crate) fn overlay(view: View<'_>) -> Value {
    let state = view.state;
    let listed = |id| state.job(id).filter(|job: &&Job| Reader::Caller(view.caller).may_list(job));
    let mut chosen = Vec::new();
    let mut sources = Vec::new();
    for uid in view.list("with").take(MAX_OVERLAID) {
        let id = Uid(uid.to_owned());
        if let Some(job) = state.job_by_uid(&id).and_then(listed) {
            chosen.push(json!({"id": uid, "kind": job.key.kind, "name": job.key.name}));
            sources.extend(job_curves(state, job));
        } else if let Some(key) = view.find("PipelineRun", uid).or(view.find("Experiment", uid)) {
            let kind = Subject::of_object(key).map(|subject| subject.kind());
            chosen.push(json!({"id": uid, "kind": kind, "name": key.name}));
            if key.resource == RUNS {
                let with_curves = steps(view, key, &id).filter(|id| state.curves(*id).is_some());
                let jobs = with_curves.take(MAX_OVERLAID + 1).filter_map(listed);
                sources.extend(jobs.filter_map(|job| job_curves(state, job)));
            } else {
                sources.extend(experiment::best_curves(view, key));
            }
        }
    }

    let is_cut = sources.len() > MAX_OVERLAID;
    sources.truncate(MAX_OVERLAID);
    json!({"chosen": chosen, "sources": sources, "isCut": is_cut, "limit": MAX_OVERLAID})
}
