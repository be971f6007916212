//! Describes a job from its records.

use muster_apiserver::Caller;
use muster_folders::Store;
use muster_model::run_record::Code;
use muster_model::run_summary::RunSummary;
use muster_model::without_query;
use muster_runs::Description;
use muster_state::{Job, State};

use crate::access::{readable_code, require_access};
use crate::list::summary;
use crate::settings::{self, Source};
use crate::{outputs, record};

/// Describes a job. Its settings are those that differ from recent runs of its project. Blocks.
///
/// # Errors
/// If the job's manifest is unreadable.
pub fn describe(
    state: &State,
    caller: &Caller,
    job: &Job,
    store: &Store,
) -> serde_json::Result<Description> {
    let mut sources = vec![Source::of(state, caller, job)];
    for (_, other) in settings::recent_jobs(state) {
        if other.key.namespace == job.key.namespace && other.submit_dir == job.submit_dir {
            sources.push(Source::of(state, caller, other));
        }
    }
    let settings = settings::by_project(store, &sources).swap_remove(0);
    let run = RunSummary {
        settings: settings.values,
        uncertain_settings: settings.uncertain,
        ..summary(state, job)?
    };

    let is_missing = sources[0].code.is_some_and(|code| !store.part_path(code).exists());
    let record = record::of_job(state, job)?;
    let mut data = record.mounts;
    for (path, address) in &mut data {
        let is_reused = record.versions.get(path).is_some_and(|it| it.is_number_reused);
        let remark = if is_reused { " (this number now names other files)" } else { "" };
        *address = address.as_deref().map(|address| format!("{}{remark}", without_query(address)));
    }
    let code = if is_missing { Code::Expired } else { readable_code(state, caller, job) };
    Ok(Description {
        run,
        code,
        // The names of files are no more public than the code.
        wrote: require_access(caller, job).ok().map(|()| outputs::as_reported(state, job.id)),
        observation: require_access(caller, job).ok().and(record.observation),
        commit: record.commit,
        parsed_settings: sources.swap_remove(0).given.parsed.into_iter().flatten().collect(),
        python: record.software.and_then(|software| software.python),
        data,
    })
}
