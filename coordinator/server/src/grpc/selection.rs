//! Applies the filters of a `List` request, to jobs without rendering or unpacking them.

use std::collections::BTreeSet;

use muster_apimachinery::LabelSelector;
use muster_apiserver::{job_ref, jobs_behind_name, object_key};
use muster_controllers::{ended_at, outline_error};
use muster_driver::Clock;
use muster_kinds::Resource;
use muster_model::{
    JobId, JobKey, JobPhase, Namespace, ObjectMeta, RunNumber, StatusCondition, StatusConditions,
    Timestamp,
};
use muster_proto::v1 as wire;
use muster_state::{Job, Object, Owned, State};
use serde_json::Value;

/// The filters of a request.
#[derive(Debug)]
pub(super) struct Selection<'r> {
    request: &'r wire::ListRequest,
    labels: LabelSelector,
    /// The latest time at which a selected object may have ended.
    ended_by: Option<Timestamp>,
    /// Whether the name `train` also selects `train-2`.
    allows_suffix: bool,
}

/// The jobs that a request selects, in the order of their creation.
#[derive(Debug)]
pub(crate) struct SelectedJobs {
    pub(crate) ids: Vec<JobId>,
    /// How many further jobs match, but are beyond `max_ended`.
    pub(super) omitted: u64,
}

impl<'r> Selection<'r> {
    pub(super) fn new(request: &'r wire::ListRequest, labels: LabelSelector) -> Self {
        let ended_by = request.ended_ms_ago.map(|age| Timestamp(Clock.now().0.saturating_sub(age)));
        Self { request, labels, ended_by, allows_suffix: false }
    }

    /// Whether a job is in the requested namespace and has the requested name. An earlier run has
    /// to be asked for.
    pub(super) fn is_in_scope(&self, key: &JobKey) -> bool {
        let wire::ListRequest { namespace, job, as_runs, .. } = self.request;
        let name = key.name.as_str();
        let is_wanted = if job.is_empty() {
            *as_runs || !key.is_earlier_run()
        } else {
            let suffix = RunNumber::split(name).0.strip_prefix(job.as_str());
            let number = suffix.and_then(|suffix| suffix.strip_prefix('-')?.parse::<u32>().ok());
            name == job || *as_runs && suffix == Some("") || self.allows_suffix && number.is_some()
        };
        is_wanted && (namespace.is_empty() || key.namespace.as_str() == namespace)
    }

    fn matches_progress(&self, phase: &str, ended: Option<Timestamp>) -> bool {
        (self.request.phase.is_empty() || self.request.phase.eq_ignore_ascii_case(phase))
            && self.ended_by.is_none_or(|limit| ended.is_some_and(|ended| ended <= limit))
    }

    /// Selects the jobs of one kind, or of all.
    pub(super) fn jobs(&self, state: &State, kind: Option<&str>) -> SelectedJobs {
        let tables = state.tables();
        let matches = |id: JobId, key: &JobKey, phase: JobPhase, ended: Option<Timestamp>| {
            kind.is_none_or(|kind| key.kind.0 == kind)
                && self.is_in_scope(key)
                && self.matches_progress(phase.as_str(), ended)
                && self.request.alias.is_empty()
                && (!self.request.skip_owned || state.owners_of(&Owned::Job(id)).is_empty())
        };

        let mut ids = Vec::new();
        let mut ended = Vec::new();
        for ((id, job), (_, status)) in tables.jobs.iter().zip(tables.statuses.iter()) {
            let has_labels = || job.manifest().is_ok_and(|it| self.labels.matches(&it));
            if matches(*id, &job.key, status.phase, status.completed)
                && (self.request.selector.is_empty() || has_labels())
            {
                match status.completed {
                    Some(at) => ended.push((at, *id)),
                    None => ids.push(*id),
                }
            }
        }

        for (id, job) in tables.archive.iter() {
            if matches(*id, &job.key, job.phase, Some(job.completed))
                && self.labels.matches_json(&job.labels)
            {
                ended.push((job.completed, *id));
            }
        }

        let omitted =
            self.request.max_ended.map_or(0, |max| ended.len().saturating_sub(max as usize));
        if omitted < ended.len() {
            ended.select_nth_unstable(omitted);
        }

        ids.extend(ended[omitted..].iter().map(|(_, id)| *id));
        ids.sort_unstable();
        SelectedJobs { ids, omitted: omitted as u64 }
    }

    /// Returns the jobs whose pods, events and Workloads are listed. An archived job is one of them
    /// only if the request names it.
    pub(super) fn parents(&self, state: &State) -> BTreeSet<JobId> {
        let wire::ListRequest { namespace, job, .. } = self.request;
        let mut jobs = if job.is_empty() {
            state.tables().jobs.iter().map(|(id, _)| *id).collect()
        } else {
            jobs_behind_name(state, Some(&**namespace).filter(|name| !name.is_empty()), job)
        };
        let is_wanted = |found: &Job| self.is_in_scope(&found.key) || found.is_named(job);
        jobs.retain(|id| state.job(*id).is_some_and(is_wanted));
        jobs
    }

    /// Rules out most stored objects that lack a required label or the alias, without parsing them.
    pub(super) fn may_match(&self, object: &Object) -> bool {
        let mentions = |text: &str| object.json.contains(&Value::from(text).to_string());
        let alias = &self.request.alias;
        self.labels.equalities().all(|(_, value)| mentions(value))
            && (alias.is_empty() || object.uid.0 == *alias || mentions(alias))
    }

    /// Whether a rendered object passes the filters for labels, phase, age and alias.
    pub(super) fn matches(&self, state: &State, resource: Resource, item: &wire::Object) -> bool {
        let wire::ListRequest { selector, phase, skip_owned, alias, .. } = self.request;
        let has_text_filter = [selector, phase, alias].iter().any(|filter| !filter.is_empty());
        if !has_text_filter && !skip_owned && self.ended_by.is_none() {
            return true;
        }
        let object: Value = serde_json::from_slice(&item.json).unwrap_or_default();
        let key = object_key(resource, object.namespace().unwrap_or_default(), object.name());
        let stored = state.tables().objects.get(&key);
        let summary = item.summary.as_ref().filter(|summary| summary.completed_ms > 0);
        let ended = summary.map(|summary| Timestamp(summary.completed_ms));
        let ended = ended.or_else(|| ended_at(state, &key, stored?));
        // The labels of an unreadable object are unknown.
        (outline_error(&object).is_none() || selector.is_empty())
            && self.labels.matches(&object)
            && (alias.is_empty()
                || object.uid() == alias
                || object["spec"]["displayName"] == **alias)
            && self.matches_progress(phase_of(&object), ended)
            && !(*skip_owned && object.owner().is_some())
    }
}

/// Selects the jobs of a `ListRuns` request.
pub(crate) fn runs(
    state: &State,
    namespace: &Namespace,
    name: &str,
    max_ended: Option<u32>,
) -> SelectedJobs {
    if RunNumber::split(name).1.is_some() {
        let mut jobs = jobs_behind_name(state, Some(namespace.as_str()), name);
        jobs.retain(|id| state.job(*id).is_some_and(|job| job.is_named(name)));
        return SelectedJobs { ids: jobs.into_iter().collect(), omitted: 0 };
    }
    let request = wire::ListRequest {
        namespace: namespace.to_string(),
        job: name.to_owned(),
        max_ended,
        skip_owned: true,
        as_runs: true,
        ..wire::ListRequest::default()
    };
    let selection = Selection::new(&request, LabelSelector::default());
    // The runs of other names would use up a limit.
    Selection { allows_suffix: max_ended.is_none(), ..selection }.jobs(state, None)
}

/// Returns an object's phase: that of a pod or a run, or else its last condition, as in Katib.
fn phase_of(object: &Value) -> &str {
    let status = &object["status"];
    let last_condition = StatusConditions::of(object).iter().next_back();
    let phase = status["phase"].as_str().or_else(|| status["state"].as_str());
    phase.or(last_condition.map(StatusCondition::kind)).unwrap_or_default()
}

/// Returns only the reference to a job.
pub(super) fn job_reference(state: &State, id: JobId) -> Option<wire::Object> {
    let reference = match state.tables().archive.get(&id) {
        Some(job) => job_ref(&job.key, &job.uid),
        None => state.job(id).map(|job| job_ref(&job.key, &job.uid))?,
    };
    Some(wire::Object { r#ref: Some(reference), ..wire::Object::default() })
}
