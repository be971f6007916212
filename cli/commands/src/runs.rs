//! The list of runs: current jobs, the earlier runs that the cluster keeps, and those of which only
//! the history in the data directory is left.

pub(crate) mod history;
pub(crate) mod table;

use muster_client::{Client, api};
use muster_launch::shell::shell_line;
use muster_model::RunNumber;
use muster_model::run_summary::RunSummary;
use muster_runs::listing;
pub(crate) use muster_runs::listing::{Run, is_earlier_run};

use self::history::RunHistory;
use crate::args::Global;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{age, print_message};
use crate::target::list_of;

/// The type name for runs in `muster get`.
pub(crate) const RESOURCE_TYPE: &str = "runs";
/// How many jobs that have ended are searched for the last run, or the one before another.
const MAX_SEARCHED: u32 = 100;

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
    api::ListRequest { skip_owned: true, as_runs: true, ..list_of("jobs", &global.namespace) }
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

    let request = api::ListRunsRequest {
        namespace: namespace.clone(),
        name: filter.name.unwrap_or_default().to_owned(),
        max_ended: filter.max_ended,
        with_settings,
    };
    let (kept, omitted) = join(&client.list_runs(request).await?)?;
    let runs = listing::merge(namespace, kept, omitted > 0, stored);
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
    let request = api::ListRunsRequest { namespace, name, ..Default::default() };
    let (runs, _) = join(&client.list_runs(request).await?)?;
    Ok(runs.into_iter().find(|run| run.uid == uid))
}

/// Finds the run that `muster logs` shows without a name, and tells the user which one it is.
pub(crate) async fn last(client: &Client, global: &Global) -> Result<Run, Failure> {
    let runs = list(client, global, Filter { name: None, max_ended: Some(MAX_SEARCHED) }).await?;
    let Some(run) = listing::last(runs) else {
        let message = format!("there is no job in the namespace {}", global.namespace);
        return Err(Failure::not_found(message));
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
    Ok(listing::previous(runs, name))
}
