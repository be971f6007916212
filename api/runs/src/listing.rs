//! The runs that a client knows: those that the cluster keeps, and those of which only the client's
//! own history is left.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_client::api;
use muster_model::RunNumber;
use muster_model::run_summary::RunSummary;

/// One submission of a program or a manifest.
#[derive(Debug)]
pub struct Run {
    pub record: RunSummary,
    /// `None` once the cluster has deleted it.
    pub job: Option<api::Ref>,
    /// This machine's copy of its output.
    pub log: Option<PathBuf>,
    /// Its name if another coordinator has it, such as `train@s4711`.
    pub label: Option<String>,
}

impl Run {
    /// Returns the name that stays with it, such as `train@2`, if the cluster keeps it.
    pub fn id(&self) -> Option<String> {
        self.label.clone().or_else(|| self.job.as_ref().and(self.record.id()))
    }

    /// Returns its job, unless a later run has taken its name.
    pub fn current_job(&self) -> Option<&api::Ref> {
        self.job.as_ref().filter(|job| !is_earlier_run(job))
    }

    /// Returns how long the run took, or has taken so far.
    pub fn duration(&self) -> Option<Duration> {
        let now = || UNIX_EPOCH.elapsed().unwrap_or_default();
        let end = self.record.ended_ms.map_or_else(now, Duration::from_millis);
        Some(end.saturating_sub(Duration::from_millis(self.record.started_ms?)))
    }

    fn has_output(&self) -> bool {
        self.log.is_some() || self.job.is_some() && self.record.started_ms.is_some()
    }
}

/// Whether a reference that the coordinator has sent is that of a job that was replaced.
pub fn is_earlier_run(job: &api::Ref) -> bool {
    RunNumber::split(&job.name).1.is_some()
}

/// A run and its saved output.
#[derive(Debug)]
pub struct StoredRun {
    pub run: RunSummary,
    /// The file with the output, if it was saved when the job was replaced.
    pub log: Option<PathBuf>,
}

/// Identifies a run, also in a history that has no UIDs.
pub fn key(run: &RunSummary) -> (u64, String) {
    (run.created_ms, run.name.clone())
}

/// Joins the runs that the cluster keeps with those of a history, the newest first. `is_partial`
/// says that `kept` lacks the runs that have ended first.
pub fn merge(
    namespace: &str,
    kept: Vec<RunSummary>,
    is_partial: bool,
    stored: Vec<StoredRun>,
) -> Vec<Run> {
    let mut stored: BTreeMap<_, _> = stored.into_iter().map(|it| (key(&it.run), it)).collect();
    // A run that has ended before these may still be kept, so it must not appear as deleted.
    if is_partial {
        let first_end = kept.iter().filter_map(|run| run.ended_ms).min();
        stored.retain(|_, it| it.run.ended_ms >= first_end);
    }

    let mut runs = Vec::new();
    for record in kept {
        let name = if record.is_replaced { record.id() } else { None };
        let job = api::Ref {
            kind: record.kind.clone(),
            namespace: namespace.to_owned(),
            name: name.unwrap_or_else(|| record.name.clone()),
            uid: record.uid.clone(),
        };
        let log = stored.remove(&key(&record)).and_then(|stored| stored.log);
        runs.push(Run { record, job: Some(job), log, label: None });
    }
    for StoredRun { run, log } in stored.into_values() {
        runs.push(Run { record: run, job: None, log, label: None });
    }
    runs.sort_by_key(|run| Reverse(run.record.created_ms));
    runs
}

/// Returns the newest run that has a current job or any output.
pub fn last(runs: Vec<Run>) -> Option<Run> {
    runs.into_iter().find(|run| run.current_job().is_some() || run.has_output())
}

/// Returns the last run with output before the job or the run of this name.
pub fn previous(runs: Vec<Run>, name: &str) -> Option<Run> {
    let position = runs.iter().position(|run| run.id().as_deref() == Some(name));
    let mut before = runs.into_iter().skip(position.map_or(0, |position| position + 1));
    before.find(|run| run.current_job().is_none() && run.has_output())
}

/// Keeps the runs that were submitted from `here` or a directory above it. If there are none, it
/// keeps those of the directories in which a job had exactly this name. Returns how many it drops.
pub fn retain_one_project(runs: &mut Vec<Run>, name: &str, here: &Path) -> usize {
    let directories = runs.iter().map(|run| run.record.directory.as_str());
    let own = directories.filter(|it| Path::new(it).is_absolute() && here.starts_with(it));
    let directories: BTreeSet<String> = match own.max() {
        Some(own) => [own.to_owned()].into(),
        None => {
            let named = runs.iter().filter(|run| run.record.name == name);
            named.map(|run| run.record.directory.clone()).collect()
        }
    };
    let count = runs.len();
    runs.retain(|run| directories.is_empty() || directories.contains(&run.record.directory));
    count - runs.len()
}

/// Returns the runs of each project, in the order of the projects' first runs.
pub fn by_project(runs: &[Run], is_grouped: bool) -> Vec<(&str, Vec<&Run>)> {
    let mut projects: Vec<(&str, Vec<&Run>)> = Vec::new();
    let mut positions = BTreeMap::new();
    for run in runs {
        let project = if is_grouped { run.record.directory.as_str() } else { "" };
        let position = *positions.entry(project).or_insert_with(|| {
            projects.push((project, Vec::new()));
            projects.len() - 1
        });
        projects[position].1.push(run);
    }
    projects
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(name: &str, directory: &str) -> Run {
        let record =
            RunSummary { name: name.into(), directory: directory.into(), ..RunSummary::default() };
        Run { record, job: None, log: None, label: None }
    }

    #[test]
    fn a_name_selects_the_runs_of_one_project() {
        for (here, expected) in [("/elsewhere", "fit"), ("/a/src", "fit-2")] {
            let mut runs = vec![run("fit-2", "/a"), run("fit", "/b")];
            assert_eq!(retain_one_project(&mut runs, "fit", here.as_ref()), 1);
            assert_eq!(runs[0].record.name, expected);
        }
    }
}
