//! `muster backup`, `muster restore` and `muster recover`

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use muster_coordinator::{RecoverError, Restored};
use muster_model::ErrorCode;
use serde_json::json;

use crate::args::{Format, Global, Output};
use crate::connect::{connect, data_dir};
use crate::daemon::{self, Endpoint, Locked};
use crate::exit::Failure;
use crate::output::{Spinner, line, print_message, print_value};

/// `muster backup`
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// The file to write. An existing file is replaced when the backup is complete.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
}

/// `muster restore`
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster recover`
#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) output: Output,
}

/// Writes the coordinator's state to a file, atomically.
pub(super) async fn backup(global: &Global, args: &Backup) -> Result<ExitCode, Failure> {
    if args.file.is_dir() {
        let message = format!("{} is a directory; specify a file in it", args.file.display());
        return Err(Failure::refused(ErrorCode::BACKUP_FAILED, message));
    }
    let client = connect(global)?;
    let temporary = args.file.with_extension("new");
    let spinner = Spinner::start("taking a backup");
    let written = download(&client, &temporary).await;
    let total = match written {
        Ok(total) => total,
        Err(failure) => {
            let _ = std::fs::remove_file(&temporary);
            return Err(failure);
        }
    };
    std::fs::rename(&temporary, &args.file).map_err(|error| write_failure(&args.file, &error))?;
    spinner.finish(&format!("wrote the state to {} ({total} bytes)", args.file.display()));
    Ok(ExitCode::SUCCESS)
}

fn write_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::refused(ErrorCode::BACKUP_FAILED, format!("{}: {error}", path.display()))
}

async fn download(client: &muster_client::Client, path: &Path) -> Result<u64, Failure> {
    let to_failure = |error: std::io::Error| write_failure(path, &error);
    let mut stream = client.backup().await?;
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .map_err(to_failure)?;
    let mut total = 0;
    while let Some(piece) = stream.next().await? {
        file.write_all(&piece.data).map_err(to_failure)?;
        total += piece.data.len() as u64;
        if piece.total == Some(total) {
            file.sync_all().map_err(to_failure)?;
            return Ok(total);
        }
    }
    Err(Failure::unreachable(
        ErrorCode::NO_COORDINATOR,
        "the connection to the coordinator broke before the backup was complete",
    ))
}

/// How many unfinished jobs, experiments or runs are listed by name.
const MAX_NAMES_SHOWN: usize = 10;

/// Creates a data directory from a backup.
pub(super) fn restore(global: &Global, args: &Restore) -> Result<ExitCode, Failure> {
    let data = data_dir(global)?;
    let restored = muster_coordinator::restore(&args.file, &data)
        .map_err(|error| Failure::refused(ErrorCode::BACKUP_FAILED, error.to_string()))?;
    print_restored(restored, &data, args.output.output)
}

/// Makes a stopped member the only member of its cluster.
pub(super) async fn recover(global: &Global, args: &Recover) -> Result<ExitCode, Failure> {
    let data = data_dir(global)?;
    let refused = |reason: String| {
        Failure::refused(ErrorCode::BACKUP_FAILED, format!("cannot recover: {reason}"))
    };
    if !data.is_dir() {
        return Err(refused(RecoverError::NoState(data).to_string()));
    }
    let _lock = match daemon::lock(&data)? {
        Locked::Ours(lock) => lock,
        Locked::Other(Endpoint { pid, .. }) => {
            let data = data.display();
            return Err(refused(format!("{data} is in use by process {pid}; stop it first")));
        }
    };

    let restored = muster_coordinator::recover(&data).await;
    let restored = restored.map_err(|error| refused(error.to_string()))?;
    print_restored(restored, &data, args.output.output)
}

fn print_restored(restored: Restored, data: &Path, format: Format) -> Result<ExitCode, Failure> {
    let Restored {
        cluster,
        index,
        taken_ms,
        counts: (jobs, nodes),
        unfinished,
        unfinished_experiments,
        unfinished_runs,
        member,
        tokens,
    } = restored;

    if matches!(format, Format::Json | Format::Yaml) {
        let value = json!({
            "cluster": cluster, "appliedIndex": index, "takenMs": taken_ms, "jobs": jobs,
            "nodes": nodes, "member": member, "validTokens": tokens,
            "unfinishedJobs": unfinished,
            "unfinishedExperiments": unfinished_experiments,
            "unfinishedRuns": unfinished_runs, "dataDir": data.display().to_string(),
        });
        print_value(&value, format)?;
        return Ok(ExitCode::SUCCESS);
    }

    line(format!("restored {jobs} jobs and {nodes} nodes into {}", data.display()));
    print_unfinished("jobs", &unfinished, "those that have ended since then run again");
    print_unfinished("experiments", &unfinished_experiments, "later trials run again");
    print_unfinished("pipeline runs", &unfinished_runs, "later steps run again");
    if !tokens.is_empty() {
        print_message(format!(
            "tokens that are valid, even if they were removed later: {}; check them with `muster \
             token list`, and repeat later revocations",
            tokens.join(", ")
        ));
    }
    print_message(
        "start it with `muster coordinator` or `muster up`; other members join it as new members",
    );
    print_message(
        "make sure that no member of the old cluster is running: an agent refuses those only after \
         it has reached this one",
    );
    Ok(ExitCode::SUCCESS)
}

fn print_unfinished(plural: &str, names: &[String], consequence: &str) {
    if names.is_empty() {
        return;
    }
    let (shown, more) = names.split_at(names.len().min(MAX_NAMES_SHOWN));
    let more = match more.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    print_message(format!(
        "{plural} that had not ended in the restored state: {}{more}; {consequence}",
        shown.join(", ")
    ));
}
