//! Serves the objects of archived jobs, which are rendered on request instead of being cached.
//!
//! Lists include all archived jobs, but their pods, events and Workloads only if a selector names
//! the job or the object.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_kinds::{Resource, Source};
use muster_model::{JobId, ReplicaId, Uid};
use muster_state::{Job, State};

use super::history::{CachedEntry, Key};
use super::read::Filter;
use super::render::{self, RenderedObject};
use crate::objects::{PodTemplates, jobs_behind_name};
use crate::pending::PendingReasons;

/// The archived jobs of one state.
#[derive(Debug, Clone, Default)]
pub(super) struct Archive(pub(super) Arc<State>);

/// The objects that a list or a watch asks for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Query<'q> {
    pub(super) resource: Resource,
    pub(super) namespace: Option<&'q str>,
    pub(super) filter: &'q Filter,
}

impl Archive {
    pub(super) fn get(&self, key: &Key) -> Option<CachedEntry> {
        let (resource, namespace, name) = key;
        if !self.may_have(*resource) {
            return None;
        }
        let jobs = jobs_behind_name(&self.0, Some(namespace.as_str()), name).into_iter();
        let mut entries = jobs.flat_map(|id| self.render(*resource, id));
        entries.find(|(found, _)| found == key).map(|(_, entry)| entry)
    }

    /// Returns the jobs from `first` on that may have matching objects, in the order of their ids.
    pub(super) fn jobs<'a>(
        &'a self,
        query: Query<'a>,
        first: JobId,
    ) -> Box<dyn Iterator<Item = JobId> + 'a> {
        if !self.may_have(query.resource) {
            return Box::new(std::iter::empty());
        }
        let named = self.named_jobs(query);
        // A Job's labels may name any job, so only the job's own name replaces the scan.
        let is_complete = query.resource.source() != Source::Jobs || query.filter.name().is_some();
        match named {
            Some(jobs) if is_complete => Box::new(jobs.into_iter().filter(move |id| *id >= first)),
            _ if !query.resource.is_job() => Box::new(std::iter::empty()),
            _ => {
                let kind = query.resource.info().kind;
                let jobs = self.0.tables().archive.range(first..).filter(move |(_, job)| {
                    job.key.kind.0 == kind
                        && !job.key.is_earlier_run()
                        && query.namespace.is_none_or(|name| job.key.namespace.as_str() == name)
                        && query.filter.labels.matches_json(&job.labels)
                });
                Box::new(jobs.map(|(id, _)| *id))
            }
        }
    }

    /// Returns the objects of one job that match a query.
    pub(super) fn matching(&self, query: Query<'_>, id: JobId) -> Vec<(Key, CachedEntry)> {
        let mut entries = self.render(query.resource, id);
        entries.retain(|(key, entry)| {
            query.namespace.is_none_or(|namespace| key.1 == namespace)
                && query.filter.matches(&entry.object)
        });
        entries
    }

    fn may_have(&self, resource: Resource) -> bool {
        let sources = [Source::Jobs, Source::Pods, Source::Events, Source::Workloads];
        sources.contains(&resource.source()) && !self.0.tables().archive.is_empty()
    }

    /// Returns the jobs that the selectors refer to by name or uid, or `None` if they refer to
    /// none.
    fn named_jobs(&self, query: Query<'_>) -> Option<BTreeSet<JobId>> {
        let Filter { labels, fields } = query.filter;
        let label = |suffixes: &[&str]| {
            let mut equalities = labels.equalities();
            let found = equalities.find(|(key, _)| suffixes.iter().any(|end| key.ends_with(end)));
            found.map(|(_, value)| value)
        };
        let name = fields.get("metadata.name").or_else(|| fields.get("involvedObject.name"));
        if let Some(name) = name.or_else(|| label(&["job-name", "/jobset-name"])) {
            return Some(jobs_behind_name(&self.0, query.namespace, name));
        }
        let uid = fields.get("involvedObject.uid").or_else(|| label(&["/job-uid"]))?;
        Some(self.0.job_by_uid(&Uid(uid.to_owned())).into_iter().collect())
    }

    /// Renders the objects that an archived job has of a resource.
    fn render(&self, resource: Resource, id: JobId) -> Vec<(Key, CachedEntry)> {
        if !self.0.is_archived(id) || self.0.is_earlier_run(id) {
            return Vec::new();
        }
        // The unpacked job is dropped with this copy.
        let state = &State::clone(&self.0);
        let waits = &PendingReasons::default();
        let objects: Vec<RenderedObject> = match resource.source() {
            Source::Pods if !render::is_pod(state, id) => {
                let replicas = state.replicas_of(id).map(|(replica, _)| replica);
                let finished = state.job(id).into_iter().flat_map(Job::finished_ranks);
                let replicas = replicas.chain(finished.map(|rank| ReplicaId { job: id, rank }));
                let templates = &mut PodTemplates::default();
                replicas
                    .filter_map(|replica| render::pod(state, waits, templates, replica))
                    .collect()
            }
            Source::Events => {
                let events = state.events_of(id);
                events.filter_map(|event| render::event(state, (id, event.id))).collect()
            }
            Source::Workloads => render::workload(state, waits, id).into_iter().collect(),
            _ => render::job(state, id).into_iter().collect(),
        };
        let objects = objects.into_iter().filter(|rendered| rendered.key.0 == resource);
        objects
            .map(|rendered| (rendered.key, CachedEntry::new(rendered.object, rendered.replica)))
            .collect()
    }
}
