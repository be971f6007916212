//! The list of runs: current jobs, the earlier runs that the cluster keeps, and those of which only
//! the history in the data directory is left.

pub(crate) mod history;
pub(crate) mod record;
pub(crate) mod table;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_client::{Client, api};
use muster_model::annotations::JobOptions;
use muster_model::{ErrorCode, RunNumber};
use serde_json::Value;

use self::history::{RunHistory, StoredRun};
use self::record::Record;
use crate::args::Global;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{age, print_message};

/// The type name for runs in `muster get`.
pub(crate) const RESOURCE_TYPE: &str = "runs";
/// How many jobs that have ended are searched for the last run, or the one before another.
const MAX_SEARCHED: u32 = 100;

/// One submission of a program or a manifest.
pub(crate) struct Run {
    pub(crate) record: Record,
    /// `None` once the cluster has deleted it.
    pub(crate) job: Option<RunJob>,
    /// This machine's copy of its output.
    pub(crate) log: Option<PathBuf>,
}

/// What the cluster has of a run.
pub(crate) struct RunJob {
    pub(crate) reference: api::Ref,
    pub(crate) summary: api::JobSummary,
    /// The name that `muster run -- PROGRAM` has given it, without a suffix such as `-2`.
    pub(crate) program: Option<String>,
}

impl Run {
    /// Returns the name that stays with it, such as `train@2`, if the cluster keeps it.
    pub(crate) fn id(&self) -> Option<String> {
        let number = self.job.as_ref()?.summary.run_number?;
        Some(format!("{}@{number}", self.record.name))
    }

    /// Returns its job, unless a later run has taken its name.
    pub(crate) fn current_job(&self) -> Option<&RunJob> {
        self.job.as_ref().filter(|job| !is_earlier_run(&job.reference))
    }

    fn has_output(&self) -> bool {
        self.log.is_some() || self.job.is_some() && self.record.started_ms.is_some()
    }
}

/// Whether a reference that the coordinator has sent is that of a job that was replaced.
pub(crate) fn is_earlier_run(job: &api::Ref) -> bool {
    RunNumber::split(&job.name).1.is_some()
}

/// Selects runs of the namespace.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Filter<'a> {
    /// The name under which they were submitted.
    pub(crate) name: Option<&'a str>,
    /// Asks the cluster only for this many of those that have ended last.
    pub(crate) max_ended: Option<u32>,
}

/// Returns the request for the jobs of all runs in the namespace.
pub(crate) fn request(global: &Global) -> api::ListRequest {
    api::ListRequest {
        kind: "jobs".to_owned(),
        namespace: global.namespace.clone(),
        skip_owned: true,
        as_runs: true,
        ..api::ListRequest::default()
    }
}

/// Returns runs, the newest first.
pub(crate) async fn list(
    client: &Client,
    global: &Global,
    filter: Filter<'_>,
) -> Result<Vec<Run>, Failure> {
    let stored = match filter.name {
        Some(name) => RunHistory::of(global, &global.namespace, name)?.runs()?,
        None => RunHistory::all(global, &global.namespace)?,
    };
    let key = |record: &Record| (Reverse(record.created_ms), record.name.clone());
    let mut stored: BTreeMap<_, _> = stored.into_iter().map(|it| (key(&it.run), it)).collect();

    let job = filter.name.unwrap_or_default().to_owned();
    let request = api::ListRequest { job, max_ended: filter.max_ended, ..request(global) };
    let mut runs = Vec::new();
    for object in client.list(request).await?.items.into_iter().rev() {
        let manifest: Value = decode(&object.json)?;
        // A coordinator of version 0.2 also returns the jobs of experiments and schedules.
        if manifest["metadata"]["ownerReferences"][0].is_object() {
            continue;
        }
        let Some(record) = Record::read(&object, &manifest) else { continue };

        let job = RunJob {
            reference: object.r#ref.unwrap_or_default(),
            summary: object.summary.unwrap_or_default(),
            program: JobOptions::of(&manifest).run.map(str::to_owned),
        };
        let log = stored.remove(&key(&record)).and_then(|stored| stored.log);
        runs.push(Run { record, job: Some(job), log });
    }

    for StoredRun { run, log } in stored.into_values() {
        runs.push(Run { record: run, job: None, log });
    }
    runs.sort_by_key(|run| Reverse(run.record.created_ms));
    Ok(runs)
}

/// Finds the run that `muster logs` shows without a name, and tells the user which one it is.
pub(crate) async fn last(client: &Client, global: &Global) -> Result<Run, Failure> {
    let runs = list(client, global, Filter { name: None, max_ended: Some(MAX_SEARCHED) }).await?;
    let Some(run) = runs.into_iter().find(|run| run.current_job().is_some() || run.has_output())
    else {
        let message = format!("there is no job in the namespace {}", global.namespace);
        return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
    };

    let name = &run.record.name;
    let command = run.record.command_line();
    print_message(match run.current_job() {
        Some(RunJob { program: Some(_), .. }) => format!("the last run is {name}: {command}"),
        Some(_) => format!("the last run is {name}"),
        None => {
            let name = run.id().unwrap_or_else(|| name.clone());
            let ago = age(run.record.created_ms);
            format!("the last run with output was {name}, {ago} ago: {command}")
        }
    });
    Ok(run)
}

/// Finds the last run with output before the job or the run of this name.
pub(crate) async fn previous(
    client: &Client,
    global: &Global,
    name: &str,
) -> Result<Option<Run>, Failure> {
    let (job_name, number) = RunNumber::split(name);
    let max_ended = number.is_none().then_some(MAX_SEARCHED);
    let runs = list(client, global, Filter { name: Some(job_name), max_ended }).await?;

    let position = runs.iter().position(|run| run.id().as_deref() == Some(name));
    let mut before = runs.into_iter().skip(position.map_or(0, |position| position + 1));
    Ok(before.find(|run| run.current_job().is_none() && run.has_output()))
}
