//! Warns about the files that runs have written in the user's folders, and about their copies.

use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_client::{Client, api};
use muster_outputs::in_place::{Custody, Entry};
use muster_runs::Description;

use crate::cluster::folder::first_names;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{Spinner, counted, print_message, printable};

/// How many runs are examined at once.
const MAX_IN_FLIGHT: usize = 16;
/// How long a command examines runs, only to warn of their copies.
const EXAMINATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How many runs a warning names.
const MAX_RUNS_SHOWN: usize = 20;

/// Returns the list of what a run has written outside a private workspace. It is `None` if the
/// caller may not read it.
pub(crate) async fn list(client: &Client, job: &api::Ref) -> Option<Vec<Entry>> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let reply = client.describe_run(api::RunName { kind, namespace, name }).await.ok()?;
    Some(decode::<Description>(&reply.json).ok()?.wrote.unwrap_or_default())
}

/// Names the selected entries for a message. Returns `None` if there are none.
pub(crate) fn names(entries: &[Entry], is_selected: impl Fn(&Entry) -> bool) -> Option<String> {
    let selected = entries.iter().filter(|entry| is_selected(entry));
    let shown = |path: &str| if path.is_empty() { ".".to_owned() } else { path.to_owned() };
    let paths = Vec::from_iter(selected.map(|entry| shown(&entry.output.path)));
    (!paths.is_empty()).then(|| printable(&first_names(&paths)))
}

/// Names the files of which only a run's node may have the run's version.
pub(crate) fn only_copies(entries: &[Entry]) -> Option<String> {
    names(entries, Entry::may_be_only_copy)
}

/// Lists the only copies of some runs below a heading. Returns whether there are any.
pub(crate) async fn warn_of_only_copies(
    client: &Client,
    jobs: Vec<api::Ref>,
    heading: &str,
) -> bool {
    let examine = |job: api::Ref| async move {
        let names = only_copies(&list(client, &job).await?)?;
        Some(format!("  {} in {}: {names}", job.name, job.namespace))
    };
    let count = jobs.len();
    let results = stream::iter(jobs).map(examine).buffered(MAX_IN_FLIGHT);
    let results = results.take_until(tokio::time::sleep(EXAMINATION_TIMEOUT)).collect::<Vec<_>>();
    let results = Spinner::show_during("examining the outputs of runs", Box::pin(results)).await;
    if results.len() < count {
        let runs = counted(count - results.len(), "run");
        print_message(format!("warning: there was no time to look for the only copies of {runs}"));
    }
    let mut lines = Vec::from_iter(results.into_iter().flatten());
    if lines.is_empty() {
        return false;
    }
    if lines.len() > MAX_RUNS_SHOWN {
        let more = lines.drain(MAX_RUNS_SHOWN..).count();
        lines.push(format!("  and the files of {}", counted(more, "more run")));
    }
    print_message(format!("warning: {heading}:\n{}", lines.join("\n")));
    true
}

/// Checks a run's path before it is mounted or served. `name` is how the user has named the run.
///
/// # Errors
/// If the run has written files there, and none of them is left in the folder or in a copy.
pub(crate) async fn check_not_lost(
    client: &Client,
    job: &api::Ref,
    name: &str,
    path: &Path,
) -> Result<(), Failure> {
    let Some(mut entries) = list(client, job).await else { return Ok(()) };
    entries.retain(|entry| entry.output.overlaps(path.strip_prefix(".").unwrap_or(path)));
    let is_lost = |entry: &Entry| entry.custody == Custody::Lost;
    match names(&entries, is_lost) {
        Some(names) if entries.iter().all(is_lost) => {
            let message = format!("{names} changed after {name} had ended, and no copy was kept");
            Err(Failure::not_found(message))
        }
        _ => Ok(()),
    }
}
