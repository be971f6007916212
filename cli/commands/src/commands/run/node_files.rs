//! The files that a run wrote on its nodes, in a copy of the user's folder or in a private `/tmp`.
//! Deleting the job deletes them, and nothing else has those files.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_client::{Client, GangStage, JobPhase, JobPhases as _, api};
use muster_folders::outputs::{Area, Listing, Rivals};
use muster_launch::shell::shell_line;
use muster_model::ErrorCode;

use crate::args::Global;
use crate::commands::cp;
use crate::exit::Failure;
use crate::jobs::outputs::{self, Known, Outputs};
use crate::output::print_message;
use crate::runs::history::RunHistory;
use crate::target::get_request;

/// How long a new run waits for the ranks of the earlier one to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const HINT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many lines at the end of a log may describe its failure.
const ERROR_LINES: u64 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Copies the files of a job that has stopped into the data directory.
pub(super) async fn copy(client: &Client, global: &Global, job: &api::Ref) -> Result<(), Failure> {
    let outputs = Outputs::find(client, job, "").await?;
    let Some(listing) = outputs.list(job).await else { return Ok(()) };
    if outputs.nodes.has_copies {
        listing.require_all_nodes().map_err(|error| outputs::failure(job, error))?;
    }
    if let Some(reason) = listing.remains_warning() {
        return Err(io::Error::other(reason).into());
    }
    if listing.files().next().is_none() {
        return Ok(());
    }

    let history = RunHistory::of(global, &job.namespace, &job.name)?;
    // Programs may write secrets.
    muster_disk::create_private_dir(&history.files_folder())?;
    let folder = cp::directory(&history.new_files_folder())?;
    if let Err(failure) = Box::pin(cp::download_listing(job, listing, &folder, Rivals::Keep)).await
    {
        let _ = fs::remove_dir_all(&folder);
        return Err(failure);
    }
    print_message(format!("the files that {} wrote are now in {}", job.name, folder.display()));
    Ok(())
}

/// Waits while ranks may still be writing, for example a checkpoint while they stop.
pub(super) async fn wait_for_ranks(client: &Client, job: &api::Ref) -> Result<(), Failure> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        let stage = summary(client, job).await?.gang_stage();
        if !matches!(stage, Some(GangStage::Running | GangStage::Draining | GangStage::Stopping)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            let message =
                format!("{} is not replaced, because its ranks are still stopping", job.name);
            return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn summary(client: &Client, job: &api::Ref) -> Result<api::JobSummary, Failure> {
    let object = client.get(get_request(&job.kind, &job.namespace, &job.name)).await?;
    Ok(object.summary.unwrap_or_default())
}

/// Tells the user which files of a run that has ended exist only on its nodes. `is_deleted`: `--rm`
/// was given.
pub(super) async fn report(client: &Client, job: &api::Ref, is_deleted: bool) {
    let name = &job.name;
    let known = outputs::known(client, job).await;
    if is_deleted && let Known::Listed(listing) = &known {
        outputs::warn_of_unseen_files(job, listing);
    }
    if let Known::Listed(listing) = &known
        && !listing.outputs.is_empty()
    {
        // The run has ended, and a hint must neither delay nor change its result.
        let hint = Box::pin(explain_missing_file(client, job, listing));
        let _ = tokio::time::timeout(HINT_TIMEOUT, hint).await;
    }
    let listing = match known {
        Known::Nothing => return,
        Known::Listed(listing) if listing.files().next().is_some() => Some(listing),
        Known::Listed(listing) if listing.gaps.is_empty() => return,
        Known::Listed(_) | Known::Unknown => None,
    };

    let mut files = format!("any output files of job \"{name}\"");
    let mut place = "are on its nodes".to_owned();
    let mut arguments = format!("job://{name} {name}-outputs");
    let mut names = String::new();
    if let Some(listing) = &listing {
        files = format!("the output files of job \"{name}\"");
        names = format!(": {}", listing.summary());
        if listing.files().all(|output| output.location.area == Area::Tmp) {
            place += ", where it had a private /tmp";
        } else if let Some(entry) = only_entry(listing) {
            arguments = format!("{} .", shell_line(&[format!("{name}:{entry}")]));
        }
    }

    let option = namespace_option(job);
    print_message(if is_deleted {
        format!("warning: --rm deletes {files}{names}; add `--fetch DIR` to keep them next time")
    } else {
        format!("{files} {place}{names}; download them with `muster cp {option}{arguments}`")
    });
}

/// Tells the user that `--rm` leaves a job or an experiment, because `--fetch` may have missed
/// files.
pub(super) fn report_kept(object: &api::Ref, job: &api::Ref, coverage: cp::Coverage) {
    let name = &object.name;
    let option = namespace_option(job);
    let reason = if coverage == cp::Coverage::WithoutRemains {
        "the program may not have meant to delete the files that were left out. Copy those that \
         you need"
            .to_owned()
    } else {
        format!(
            "a node that does not answer may have more files. When it is back, run `muster cp \
             {option}job://{} DIRECTORY`",
            job.name
        )
    };
    print_message(format!(
        "warning: --rm keeps {name}, because {reason}, then run `muster delete {option}{name}`"
    ));
}

/// Returns the entry at the top of a listing, if there is only one.
fn only_entry(listing: &Listing) -> Option<String> {
    let mut totals = listing.totals();
    let (entry, _) = totals.pop_first()?;
    if totals.is_empty() { entry.to_str().map(str::to_owned) } else { None }
}

/// Explains a failure if a replica's last lines name a file or a folder that only other nodes have.
async fn explain_missing_file(
    client: &Client,
    job: &api::Ref,
    listing: &Listing,
) -> Result<(), Failure> {
    if listing.nodes.len() < 2 || summary(client, job).await?.phase() != Some(JobPhase::Failed) {
        return Ok(());
    }

    let api::Ref { kind, namespace, name, .. } = job.clone();
    let request = api::ExplainRequest { kind, namespace, name };
    let replicas = client.explain(request.clone()).await?.replicas;
    let api::ExplainRequest { kind, namespace, name } = request;
    let tail = Some(ERROR_LINES);
    let mut logs =
        client.logs(api::LogsRequest { kind, namespace, name, tail, ..Default::default() }).await?;

    // A folder comes after its files, so that the hint names the most exact path.
    let mut holders: BTreeMap<Reverse<PathBuf>, BTreeSet<&str>> = BTreeMap::new();
    for output in &listing.outputs {
        let nodes = output.nodes.iter().map(|at| &*listing.nodes[*at].record.name);
        holders.entry(Reverse(listing.path_of(output))).or_default().extend(nodes);
    }
    while let Some(chunk) = logs.next().await? {
        let Some(replica) = replicas.iter().find(|it| it.name == chunk.replica) else { continue };
        let errors = chunk.lines.iter().filter(|line| line.stderr);
        let text: Vec<_> = errors.map(|line| String::from_utf8_lossy(&line.text)).collect();
        let text = text.join("\n");

        for (Reverse(path), nodes) in &holders {
            let is_named = path.to_str().is_some_and(|path| names_path(&text, path));
            if is_named && !nodes.contains(&*replica.node) {
                print_message(format!(
                    "hint: only node {} has {:?}, because ranks on different nodes do not see each \
                     other's files, and {} ran on {}. Read it only on the rank that wrote it, write \
                     it to a volume that all nodes share, or save it with muster.checkpoint() or \
                     Muster's callback for your framework",
                    Vec::from_iter(nodes.iter().copied()).join(", "),
                    path,
                    replica.name,
                    replica.node
                ));
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Whether the output of a program has a relative path, by itself or at the end of a longer one.
fn names_path(text: &str, path: &str) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || "_-".contains(c);
    text.match_indices(path).any(|(at, _)| {
        !text[..at].ends_with(is_in_name) && !text[at + path.len()..].starts_with(is_in_name)
    })
}

pub(super) fn namespace_option(job: &api::Ref) -> String {
    if job.namespace == "default" { String::new() } else { format!("-n {} ", job.namespace) }
}
