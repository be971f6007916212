//! Finds the jobs behind the names of pods, events and Workloads, without a scan.

use std::collections::BTreeSet;

use muster_model::{JobId, JobName, Namespace};
use muster_state::State;

/// Returns the jobs that may be, or have, an object of this name, in one namespace or in all.
///
/// The name of a pod or an event starts with that of its job, and the name of a Workload has the
/// job's kind before that.
pub fn jobs_behind_name(state: &State, namespace: Option<&str>, name: &str) -> BTreeSet<JobId> {
    let namespaces = state.job_namespaces();
    let namespaces: Vec<&Namespace> = namespaces
        .filter(|found| namespace.is_none_or(|wanted| found.as_str() == wanted))
        .collect();
    let without_kind = name.split_once('-').map(|(_, rest)| rest);
    let mut jobs = BTreeSet::new();
    for text in std::iter::once(name).chain(without_kind) {
        let ends = text.match_indices(['-', '.']).map(|(at, _)| at).chain([text.len()]);
        for job in ends.filter_map(|end| JobName::for_lookup(&text[..end]).ok()) {
            jobs.extend(namespaces.iter().flat_map(|namespace| state.jobs_named(namespace, &job)));
        }
    }
    jobs
}
