//! Protects the files that a run wrote on its nodes, in a copy of the user's folder or in a private
//! `/tmp`. Deleting the job deletes them, and nothing else has those files.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent::agent::{PARENT_FOLDER, TMP_PATH};
use muster_client::{Client, api};
use muster_launch::shell::shell_line;
use muster_model::ErrorCode;

use crate::args::Global;
use crate::commands::cp::WrittenFiles;
use crate::exit::Failure;
use crate::output::print_message;
use crate::runs::history::RunHistory;

/// How much the replaced runs of one name may take in the data directory. Muster never deletes
/// their files, so it stops replacing jobs at this limit.
const MAX_SAVED_BYTES: u64 = 4_000_000_000;
/// How long the end of a run waits for the names of its files.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new run waits for the ranks of the earlier one to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_NAMES_SHOWN: usize = 5;

/// Copies the files of a job that is about to be replaced into the data directory. The job must
/// stay if this fails.
pub(super) async fn save(client: &Client, global: &Global, job: &api::Ref) -> Result<(), Failure> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    let written = loop {
        let Some(written) = WrittenFiles::of(client, job).await? else { return Ok(()) };
        if !written.is_active {
            break written;
        }
        if Instant::now() > deadline {
            let message =
                format!("{} is not replaced, because its ranks are still stopping", job.name);
            return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    if !written.may_exist().await {
        return Ok(());
    }
    if written.may_have_moved {
        let name = &job.name;
        let option = namespace_option(job);
        let message = format!(
            "{name} is not replaced, because it has moved and its earlier nodes may have the only \
             copy of files that it wrote. They are below `folders` in those agents' data \
             directories. `muster delete {option}{name}` deletes them"
        );
        return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
    }

    let history = RunHistory::of(global, &job.namespace, &job.name)?;
    let saved_root = history.files_folder();
    let folder = history.new_files_folder();

    // Programs may write secrets.
    DirBuilder::new().recursive(true).mode(0o700).create(&saved_root)?;
    let max_bytes = MAX_SAVED_BYTES.saturating_sub(size_of_tree(&saved_root)?);
    let fetched = written.fetch(&folder, max_bytes).await;
    if fetched.as_ref().is_ok_and(|fetched| fetched.files > 0) {
        let name = &job.name;
        let folder = folder.display();
        print_message(format!(
            "the files that the earlier run of {name} wrote are now in {folder}"
        ));
        return Ok(());
    }

    let _ = fs::remove_dir_all(&folder);
    fetched.map(drop).map_err(|failure| {
        let name = &job.name;
        let option = namespace_option(job);
        let saved_root = saved_root.display();
        let message = format!(
            "{name} is not replaced, because the files that it wrote on its nodes cannot be saved \
             in {saved_root}: {failure}. Copy them with `muster cp {option}{name}:PATH .`, then \
             run `muster delete {option}{name}`"
        );
        Failure::refused(ErrorCode::ALREADY_EXISTS, message)
    })
}

/// Tells the user which files of a run that has ended exist only on its nodes. `is_deleted`: `--rm`
/// was given.
pub(super) async fn report(client: &Client, job: &api::Ref, is_deleted: bool) {
    let Ok(Some(written)) = WrittenFiles::of(client, job).await else { return };
    if written.has_copies {
        report_folder(&written, job, is_deleted).await;
    }
    if tokio::time::timeout(LISTING_TIMEOUT, report_tmp(&written, job, is_deleted)).await.is_err() {
        warn_of_unlisted_tmp(job);
    }
}

async fn report_tmp(written: &WrittenFiles<'_>, job: &api::Ref, is_deleted: bool) {
    let Ok(listing) = written.list(TMP_PATH).await else {
        if !written.has_copies && written.may_exist().await {
            warn_of_unlisted_tmp(job);
        }
        return;
    };
    if listing.in_tmp.is_empty() {
        return;
    }

    let name = &job.name;
    let entries: BTreeSet<&String> = listing.in_tmp.values().flatten().collect();
    let files =
        format!("the files that it left there ({})", some_names(entries, listing.is_partial));
    if is_deleted {
        return print_message(format!(
            "warning: {name} had a private /tmp, and --rm deletes {files}; add `--fetch DIR` to \
             keep them next time"
        ));
    }

    let option = namespace_option(job);
    let is_truncated = listing.in_tmp.len() > MAX_NAMES_SHOWN
        || (listing.is_partial && written.has_several_replicas());
    let mut commands = Vec::new();
    for replica in listing.in_tmp.keys().take(MAX_NAMES_SHOWN) {
        let is_alone = listing.in_tmp.len() == 1 && !is_truncated;
        let to = if is_alone { ".".to_owned() } else { format!("tmp-{replica}") };
        commands.push(format!("muster cp {option}{name}/{replica}:{TMP_PATH} {to}"));
    }
    let others =
        if is_truncated { ", and likewise for other replicas that wrote there" } else { "" };
    print_message(format!(
        "{name} had a private /tmp, and {files} are kept with the job; copy them with `{}`{others}",
        commands.join("; ")
    ));
}

fn warn_of_unlisted_tmp(job: &api::Ref) {
    let name = &job.name;
    let option = namespace_option(job);
    print_message(format!(
        "warning: not all nodes of {name} have said whether it left files in a private /tmp; \
         `muster cp {option}{name}:{TMP_PATH} .` copies those of its first replica"
    ));
}

/// Lists the first few names for a message.
fn some_names<'a>(names: impl IntoIterator<Item = &'a String>, is_partial: bool) -> String {
    let mut names = names.into_iter().map(String::as_str);
    let mut shown: Vec<&str> = names.by_ref().take(MAX_NAMES_SHOWN).collect();
    if is_partial || names.next().is_some() {
        shown.push("...");
    }
    shown.join(", ")
}

async fn report_folder(written: &WrittenFiles<'_>, job: &api::Ref, is_deleted: bool) {
    let name = &job.name;
    let option = namespace_option(job);
    let (files, example) = match tokio::time::timeout(LISTING_TIMEOUT, written.list(".")).await {
        Ok(Ok(listing)) => {
            if listing.entries.is_empty() {
                return;
            }
            let names = some_names(listing.entries.keys(), listing.is_partial);
            let files = format!("the files that {name} wrote ({names})");
            // `muster cp` reaches only paths inside the folder.
            let inside = listing.entries.iter().find(|(entry, _)| *entry != PARENT_FOLDER);
            (files, inside.map(|(entry, replica)| format!("{name}/{replica}:{entry}")))
        }
        _ => (format!("any files that {name} wrote"), Some(format!("{name}:PATH"))),
    };

    if is_deleted {
        print_message(format!(
            "warning: --rm deletes {files}; add `--fetch DIR` to keep them next time"
        ));
    } else if let Some(example) = example {
        let example = shell_line(&[example]);
        print_message(format!(
            "{files} are only on its nodes; copy them with `muster cp {option}{example} .`"
        ));
    } else {
        print_message(format!("{files} are only on its nodes; the next run of {name} saves them"));
    }
}

pub(super) fn namespace_option(job: &api::Ref) -> String {
    if job.namespace == "default" { String::new() } else { format!("-n {} ", job.namespace) }
}

fn size_of_tree(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    fs::read_dir(path)?.map(|entry| size_of_tree(&entry?.path())).sum()
}
