//! The list of runs: current jobs, the earlier runs that the cluster keeps, and those of which only
//! the history in the data directory is left.

mod before_0_6;
pub(crate) mod history;
pub(crate) mod table;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use muster_client::{Client, api};
use muster_launch::shell::shell_line;
use muster_model::run_summary::RunSummary;
use muster_model::{ErrorCode, RunNumber};

use self::history::{RunHistory, StoredRun};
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
    pub(crate) record: RunSummary,
    /// `None` once the cluster has deleted it.
    pub(crate) job: Option<api::Ref>,
    /// This machine's copy of its output.
    pub(crate) log: Option<PathBuf>,
}

impl Run {
    /// Returns the name that stays with it, such as `train@2`, if the cluster keeps it.
    pub(crate) fn id(&self) -> Option<String> {
        self.job.as_ref().and(self.record.id())
    }

    /// Returns its job, unless a later run has taken its name.
    pub(crate) fn current_job(&self) -> Option<&api::Ref> {
        self.job.as_ref().filter(|job| !is_earlier_run(job))
    }

    /// Returns how long the run took, or has taken so far.
    fn duration(&self) -> Option<Duration> {
        let now = || UNIX_EPOCH.elapsed().unwrap_or_default();
        let end = self.record.ended_ms.map_or_else(now, Duration::from_millis);
        Some(end.saturating_sub(Duration::from_millis(self.record.started_ms?)))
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
    let mut runs = fetch(client, global, filter, false).await?.runs;
    runs.retain(|run| filter.name.is_none_or(|name| run.record.name == name));
    Ok(runs)
}

struct Listing {
    runs: Vec<Run>,
    /// Whether `max_ended` has left out runs.
    is_partial: bool,
}

/// Like [`list`], and the name `train` may also select runs of `train-2`.
async fn fetch(
    client: &Client,
    global: &Global,
    filter: Filter<'_>,
    with_settings: bool,
) -> Result<Listing, Failure> {
    let namespace = &global.namespace;
    let stored = match filter.name {
        Some(name) => RunHistory::of(global, namespace, name)?.runs()?,
        None => RunHistory::all(global, namespace)?,
    };
    let key = |run: &RunSummary| (run.created_ms, run.name.clone());
    let mut stored: BTreeMap<_, _> = stored.into_iter().map(|it| (key(&it.run), it)).collect();

    let request = api::ListRunsRequest {
        namespace: namespace.clone(),
        name: filter.name.unwrap_or_default().to_owned(),
        max_ended: filter.max_ended,
        with_settings,
    };
    let (kept, omitted) = match client.list_runs(request).await {
        Err(error) if error.is_unimplemented() => before_0_6::list(client, global, filter).await?,
        parts => join(&parts?)?,
    };
    // A run that has ended before these may still be kept, so it must not appear as deleted.
    if omitted > 0 {
        let first_end = kept.iter().filter_map(|run| run.ended_ms).min();
        stored.retain(|_, it| it.run.ended_ms >= first_end);
    }

    let mut runs = Vec::new();
    for record in kept {
        let name = if record.is_replaced { record.id() } else { None };
        let job = api::Ref {
            kind: record.kind.clone(),
            namespace: namespace.clone(),
            name: name.unwrap_or_else(|| record.name.clone()),
            uid: record.uid.clone(),
        };
        let log = stored.remove(&key(&record)).and_then(|stored| stored.log);
        runs.push(Run { record, job: Some(job), log });
    }
    for StoredRun { run, log } in stored.into_values() {
        runs.push(Run { record: run, job: None, log });
    }
    runs.sort_by_key(|run| Reverse(run.record.created_ms));
    Ok(Listing { runs, is_partial: omitted > 0 })
}

/// Returns the runs in the parts of a list, and how many it has left out.
fn join(parts: &[api::ListRunsReply]) -> Result<(Vec<RunSummary>, u64), Failure> {
    let mut runs = Vec::new();
    for part in parts {
        runs.extend(decode::<Vec<RunSummary>>(&part.json)?);
    }
    Ok((runs, parts.last().map_or(0, |part| part.omitted)))
}

/// Returns the run of a job, unless it has been deleted.
async fn of_job(client: &Client, job: &api::Object) -> Result<Option<RunSummary>, Failure> {
    let api::Ref { namespace, mut name, uid, .. } = job.r#ref.clone().unwrap_or_default();
    if let Some(number) = job.summary.as_ref().and_then(|summary| summary.run_number) {
        name = format!("{}@{number}", RunNumber::split(&name).0);
    }
    match client.list_runs(api::ListRunsRequest { namespace, name, ..Default::default() }).await {
        Err(error) if error.is_unimplemented() => before_0_6::read(job),
        parts => Ok(join(&parts?)?.0.into_iter().find(|run| run.uid == uid)),
    }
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
    let command = shell_line(&run.record.command);
    print_message(match run.current_job() {
        Some(_) if run.record.program.is_some() => format!("the last run is {name}: {command}"),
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
