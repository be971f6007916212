//! Protects the files that a run wrote on its nodes, in a copy of the user's folder or in a private
//! `/tmp`. Deleting the job deletes them, and nothing else has those files.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use muster_client::{Client, GangStage, JobPhase, JobPhases as _, api};
use muster_folders::outputs::{Area, Listing, Rivals};
use muster_launch::shell::shell_line;
use muster_model::{ErrorCode, RunNumber};

use crate::args::Global;
use crate::commands::cp;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::jobs::outputs::{self, Known, Outputs};
use crate::node_paths::AGENT_DIRECTORY;
use crate::output::{counted, print_message};
use crate::runs::history::RunHistory;
use crate::target::get_request;

/// How much the replaced runs of one name may take in the data directory. Only the user deletes
/// their files, so copying stops at this limit.
const MAX_SAVED_BYTES: u64 = 4_000_000_000;
/// How long a new run waits for the ranks of the earlier one to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const HINT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many lines at the end of a log may describe its failure.
const ERROR_LINES: u64 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Copies the files of a job that is about to be replaced into the data directory. The job must
/// stay if this fails.
pub(super) async fn save(client: &Client, global: &Global, job: &api::Ref) -> Result<(), Failure> {
    if let Some(run) = save_unless_kept(client, global, job).await? {
        save_kept(client, global, &run).await;
    }
    Ok(())
}

/// Copies the files of a run that the cluster keeps, so that a failure loses nothing.
pub(super) async fn save_kept(client: &Client, global: &Global, run: &api::Ref) {
    if let Err(failure) = copy(client, global, run, Originals::Stay).await {
        print_message(format!(
            "the files of {} stay on its nodes, without a copy on this machine: {failure}",
            run.name
        ));
    }
}

/// Like [`save`], but returns a run that the cluster keeps instead of copying its files, which
/// [`save_kept`] can do once the new run has been submitted.
pub(super) async fn save_unless_kept(
    client: &Client,
    global: &Global,
    job: &api::Ref,
) -> Result<Option<api::Ref>, Failure> {
    let name = &job.name;
    let stopped = wait_for_ranks(client, job).await?;
    if let Some(number) = stopped.summary.and_then(|summary| summary.run_number) {
        let uid = stopped.r#ref.unwrap_or_default().uid;
        return Ok(Some(api::Ref { name: format!("{name}@{number}"), uid, ..job.clone() }));
    }
    let Err(failure) = copy(client, global, job, Originals::AreDeleted).await else {
        return Ok(None);
    };

    let option = namespace_option(job);
    let folder = RunHistory::of(global, &job.namespace, name)?.files_folder();
    let folder = folder.display();
    let message = format!(
        "{name} is not replaced, because the files that it wrote on its nodes cannot be saved in \
         {folder}: {failure}. Copy them with `muster cp {option}job://{name} DIRECTORY`, then run \
         `muster delete {option}{name}`"
    );
    Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message))
}

/// What becomes of the files on the nodes once they are copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Originals {
    Stay,
    AreDeleted,
}

/// Copies the files of a job that has stopped into the data directory.
pub(super) async fn copy(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    originals: Originals,
) -> Result<(), Failure> {
    let (name, _) = RunNumber::split(&job.name);
    let history = RunHistory::of(global, &job.namespace, name)?;
    let folder = history.new_files_folder();
    let saved = Box::pin(save_to(client, global, job, &history, &folder, originals)).await;
    if saved.as_ref().is_ok_and(|files| *files > 0) {
        let folder = folder.display();
        print_message(format!(
            "the files that the earlier run of {name} wrote are now in {folder}"
        ));
    } else {
        let _ = fs::remove_dir_all(&folder);
    }
    saved.map(drop)
}

/// Waits while ranks may still be writing, for example a checkpoint while they stop.
async fn wait_for_ranks(client: &Client, job: &api::Ref) -> Result<api::Object, Failure> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        let object = client.get(get_request(&job.kind, &job.namespace, &job.name)).await?;
        let stage = object.summary.as_ref().and_then(|summary| summary.gang_stage());
        if !matches!(stage, Some(GangStage::Running | GangStage::Draining | GangStage::Stopping)) {
            return Ok(object);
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

/// Returns the number of files that were saved.
async fn save_to(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    history: &RunHistory,
    folder: &Path,
    originals: Originals,
) -> Result<usize, Failure> {
    let outputs = Outputs::find(client, job, "").await?;
    let Some(mut listing) = outputs.list(job).await else { return Ok(0) };
    let is_empty = listing.files().next().is_none();
    if is_empty && !outputs.nodes.has_copies {
        // Scripts rely on repeating a run in a shared folder while one of its nodes is down.
        if originals == Originals::AreDeleted {
            outputs::warn_of_unseen_files(job, &listing);
        }
        return Ok(0);
    }
    listing.require_all_nodes().map_err(|error| outputs::failure(job, error))?;
    if originals == Originals::AreDeleted
        && let Some(reason) = listing.remains_warning()
    {
        return Err(io::Error::other(reason).into());
    }
    if is_empty {
        return Ok(0);
    }
    // Programs may write secrets.
    muster_disk::create_private_dir(&history.files_folder())?;
    let room = MAX_SAVED_BYTES.saturating_sub(muster_disk::bytes_in(&history.files_folder())?);
    fit(&mut listing, room, originals)?;

    let folder = cp::directory(folder)?;
    let earlier = cloneable_original(global, job, &listing, &folder).or(history.last_fetch()?);
    Ok(cp::download_listing(job, listing, &folder, Rivals::Keep, earlier).await?.files)
}

/// Returns the job's folder on this machine's node, if copies of its files in `destination` would
/// share their blocks. The download compares their digests first.
fn cloneable_original(
    global: &Global,
    job: &api::Ref,
    listing: &Listing,
    destination: &Path,
) -> Option<PathBuf> {
    let largest = listing.files().max_by_key(|output| output.size())?.location.shown();
    let top = data_dir(global).ok()?.join(AGENT_DIRECTORY).join("folders").join(&job.uid);
    let mut folders =
        muster_disk::entries(&top.join("copy")).ok()?.into_iter().map(|entry| entry.path());
    let folder = folders.find(|folder| folder.join(&largest).is_file())?;

    let original = fs::File::open(folder.join(largest)).ok()?;
    rustix::fs::ioctl_ficlone(tempfile::tempfile_in(destination).ok()?, original).ok()?;
    Some(folder)
}

/// Leaves out the largest files in `/tmp` until the rest fits. Scripts rely on repeating a run,
/// however much scratch data it leaves there.
fn fit(listing: &mut Listing, room: u64, originals: Originals) -> io::Result<()> {
    let mut bytes: u64 = listing.files().map(|output| output.size()).sum();
    let mut in_tmp: Vec<_> = listing.files().filter(|it| it.location.area == Area::Tmp).collect();
    in_tmp.sort_by_key(|output| output.size());

    let mut left_out = BTreeSet::new();
    while bytes > room {
        let largest = in_tmp.pop().ok_or_else(|| cp::too_large(room))?;
        bytes -= largest.size();
        left_out.insert(largest.location.clone());
    }

    if let Some(first) = left_out.first() {
        let fate = match originals {
            Originals::Stay => "stays on its nodes until `muster disk prune --outputs`",
            Originals::AreDeleted => {
                "is deleted, so write results to the working directory instead of /tmp"
            }
        };
        print_message(format!(
            "warning: there is no room to save {} of the earlier run, such as {:?}; what is not \
             saved {fate}",
            counted(left_out.len(), "file"),
            first.shown()
        ));
    }
    listing.outputs.retain(|output| !left_out.contains(&output.location));
    Ok(())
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
