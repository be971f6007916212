//! `muster backup`, `muster restore` and `muster recover`

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use muster_client::api::BackupPiece;
use muster_commands::args::{Format, Global, Output};
use muster_commands::broken_streams::Breaks;
use muster_commands::connect::{connect, local_data_dir};
use muster_commands::daemon::{self, Endpoint, Locked};
use muster_commands::exit::Failure;
use muster_commands::output::{Spinner, counted, line, print_message, print_value};
use muster_coordinator::{BackupEncryptor, BackupKey, RecoverError, RestoreOptions, Restored};
use muster_model::ErrorCode;
use serde_json::{Value, json};

/// `muster backup`
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// The file to write. An existing file is replaced when the backup is complete.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Encrypt the backup with the key in this file: at least 32 random bytes, as from `openssl
    /// rand -base64 32`. Without it, the backup holds Secrets in plain text.
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
}

/// `muster restore`
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file, or a --backup-dir for its newest backup. Either may be in a bucket:
    /// s3://BUCKET/PATH, with the AWS_* variables.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// The file with the key of an encrypted backup.
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Restore even if members of the cluster are running.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) epoch: Epoch,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster recover`
#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) epoch: Epoch,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The order among the restores of a cluster.
#[derive(Debug, Args)]
pub(crate) struct Epoch {
    /// Continue with a later epoch than this one, whatever the clock says. An agent that is refused
    /// logs its epoch.
    #[arg(long, value_name = "EPOCH", value_parser = clap::value_parser!(u64).range(..MAX_EPOCH))]
    after_epoch: Option<u64>,
}

/// Job ids continue from the epoch, and must be exact as numbers in JSON.
const MAX_EPOCH: u64 = 1_000_000_000_000_000;

/// Writes the coordinator's state to a file, atomically.
pub(super) async fn backup(global: &Global, args: &Backup) -> Result<ExitCode, Failure> {
    if args.file.is_dir() {
        let message = format!("{} is a directory; specify a file in it", args.file.display());
        return Err(Failure::refused(ErrorCode::BACKUP_FAILED, message));
    }
    let key = read_key(args.key_file.as_deref())?;
    let identity = |path: &Path| path.canonicalize().ok();
    if args
        .key_file
        .as_deref()
        .and_then(identity)
        .is_some_and(|key| Some(key) == identity(&args.file))
    {
        return Err(Failure::usage("the backup would replace its own key; name another file"));
    }

    let client = connect(global)?;
    let temporary = args.file.with_extension("new");
    let spinner = Spinner::start("taking a backup");
    let written = download(&client, &temporary, key.as_ref()).await;
    let last_piece = match written {
        Ok(last_piece) => last_piece,
        Err(failure) => {
            let _ = std::fs::remove_file(&temporary);
            return Err(failure);
        }
    };
    std::fs::rename(&temporary, &args.file).map_err(|error| write_failure(&args.file, &error))?;
    let total =
        std::fs::metadata(&args.file).map_err(|error| write_failure(&args.file, &error))?.len();
    spinner.finish(&format!("wrote the state to {} ({total} bytes)", args.file.display()));
    describe_secrets(&last_piece, args.key_file.as_deref());
    Ok(ExitCode::SUCCESS)
}

fn read_key(file: Option<&Path>) -> Result<Option<BackupKey>, Failure> {
    let key = file.map(BackupKey::read).transpose();
    key.map_err(|error| Failure::refused(ErrorCode::BACKUP_FAILED, error.to_string()))
}

/// Says what a reader of the backup would learn, and what a restore needs.
fn describe_secrets(last_piece: &BackupPiece, key_file: Option<&Path>) {
    let advice = "in plain text; keep it private, or encrypt it with --key-file";
    match (key_file, last_piece.secrets) {
        (Some(key_file), _) => print_message(format!(
            "the backup is encrypted, and cannot be restored without {}; keep a copy of that key \
             elsewhere",
            key_file.display()
        )),
        (None, Some(0)) => {}
        (None, Some(1)) => print_message(format!("the backup holds 1 Secret {advice}")),
        (None, Some(count)) => print_message(format!("the backup holds {count} Secrets {advice}")),
        (None, None) => print_message(format!("the backup holds all Secrets {advice}")),
    }

    if last_piece.unreadable_secrets > 0 {
        print_message(format!(
            "warning: Secrets whose encryption key is missing ({}) cannot be restored from this \
             backup without that key; see `muster encryption`",
            last_piece.unreadable_secrets
        ));
    }
}

fn write_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::refused(ErrorCode::BACKUP_FAILED, format!("{}: {error}", path.display()))
}

/// Writes the backup to `path`, and returns its last piece. The key never leaves this machine.
async fn download(
    client: &muster_client::Client,
    path: &Path,
    key: Option<&BackupKey>,
) -> Result<BackupPiece, Failure> {
    let to_failure = |error: std::io::Error| write_failure(path, &error);
    let mut breaks = Breaks::default();
    // Each stream has another state, so a broken one cannot be continued.
    loop {
        let mut stream = client.backup().await?;
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
            .map_err(to_failure)?;

        let mut encryptor = key.map(BackupEncryptor::new);
        let mut total = 0;
        loop {
            let piece = match stream.next().await {
                Ok(Some(piece)) => piece,
                Ok(None) => break breaks.after_early_end("the backup").await?,
                Err(error) => break breaks.after_error(error).await?,
            };
            let encrypted = encryptor.as_mut().map(|encryptor| encryptor.update(&piece.data));
            file.write_all(encrypted.as_ref().unwrap_or(&piece.data)).map_err(to_failure)?;
            total += piece.data.len() as u64;
            if piece.total == Some(total) {
                let end = encryptor.map(BackupEncryptor::finish).unwrap_or_default();
                file.write_all(&end).and_then(|()| file.sync_all()).map_err(to_failure)?;
                return Ok(piece);
            }
        }
    }
}

/// How many jobs, services, experiments or runs are listed by name.
const MAX_NAMES_SHOWN: usize = 10;

/// Creates a data directory from a backup.
pub(super) async fn restore(global: &Global, args: &Restore) -> Result<ExitCode, Failure> {
    let data = local_data_dir(global)?;
    let after_epoch = args.epoch.after_epoch.unwrap_or(0);
    let key = read_key(args.key_file.as_deref())?;
    let options = RestoreOptions { after_epoch, force: args.force, key: key.as_ref() };
    let restoring = Box::pin(muster_coordinator::restore(&args.file, &data, options));
    let restored =
        Spinner::show_during("restoring the state and its model versions", restoring).await;
    let restored =
        restored.map_err(|error| Failure::refused(ErrorCode::BACKUP_FAILED, error.to_string()))?;
    print_restored(&restored, &data, args.output.output)
}

/// Makes a stopped member the only member of its cluster.
pub(super) async fn recover(global: &Global, args: &Recover) -> Result<ExitCode, Failure> {
    let data = local_data_dir(global)?;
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

    let restored = muster_coordinator::recover(&data, args.epoch.after_epoch.unwrap_or(0)).await;
    let restored = restored.map_err(|error| refused(error.to_string()))?;
    print_restored(&restored, &data, args.output.output)
}

fn print_restored(restored: &Restored, data: &Path, format: Format) -> Result<ExitCode, Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        print_value(&to_json(restored, data), format)?;
        return Ok(ExitCode::SUCCESS);
    }

    let jobs = counted(restored.jobs, "job");
    let nodes = counted(restored.nodes, "node");
    line(format!("restored {jobs} and {nodes} into {}", data.display()));
    if let Some(source) = &restored.source {
        print_message(format!("the backup is {}", source.display()));
    }

    if restored.model_versions > 0 {
        let versions = counted(restored.model_versions, "model version");
        print_message(format!("it has the files of {versions}"));
    }

    let unfinished = [
        ("jobs", &restored.unfinished, "those that have ended since then run again"),
        ("experiments", &restored.unfinished_experiments, "later trials run again"),
        ("pipeline runs", &restored.unfinished_runs, "later steps run again"),
    ];
    for (plural, names, consequence) in unfinished {
        let subject = format!("{plural} that had not ended in the restored state");
        print_names(&subject, names, consequence);
    }
    print_missing(restored, data);

    if !restored.tokens.is_empty() {
        print_message(format!(
            "tokens that are valid, even if they were removed later: {}; check them with `muster \
             token list`, and repeat later revocations",
            restored.tokens.join(", ")
        ));
    }
    print_message(
        "start it with `muster coordinator` or `muster up`; other members join it as new members",
    );
    if restored.running_members.is_empty() {
        print_message(
            "make sure that no member of the old cluster is running: an agent refuses those only \
             after it has reached this one",
        );
    } else {
        print_message(format!(
            "the cluster is still running, with {}. If this member starts at one of their \
             addresses, it replaces them, and all changes since the backup are lost",
            restored.running_members.join(" and ")
        ));
    }
    Ok(ExitCode::SUCCESS)
}

fn to_json(restored: &Restored, data: &Path) -> Value {
    let missing = &restored.missing_folders;
    json!({
        "cluster": restored.cluster,
        "epoch": restored.epoch,
        "source": restored.source.as_ref().map(|source| source.display().to_string()),
        "appliedIndex": restored.index,
        "takenMs": restored.taken_ms,
        "jobs": restored.jobs,
        "nodes": restored.nodes,
        "modelVersions": restored.model_versions,
        "unreadableModelVersions": restored.unreadable_versions,
        "dataSets": restored.data_sets,
        "member": restored.member,
        "runningMembers": restored.running_members,
        "validTokens": restored.tokens,
        "unfinishedJobs": restored.unfinished,
        "unfinishedExperiments": restored.unfinished_experiments,
        "unfinishedRuns": restored.unfinished_runs,
        "missing": {
            "modelsOfServices": missing.services,
            "modelVersions": missing.versions,
            "foldersOfExperiments": missing.experiments,
            "foldersOfJobs": missing.jobs,
            "codeOfRuns": restored.runs_without_code,
            "data": restored.lost_data,
            "secrets": restored.unreadable_secrets,
            "credentials": !restored.has_credentials,
        },
        "nodesWithData": restored.nodes_with_data,
        "dataDir": data.display().to_string(),
    })
}

fn print_missing(restored: &Restored, data: &Path) {
    let missing = &restored.missing_folders;
    let lists = [
        ("services whose model is missing", &missing.services, "run `muster serve` again"),
        ("model versions whose files are missing", &missing.versions, "add them again"),
        ("experiments whose folder is missing", &missing.experiments, "submit them again"),
        ("jobs whose folder is missing", &missing.jobs, "submit them again"),
    ];
    for (subject, names, fix) in lists {
        let consequence = format!("it is taken back from a node that has it; if none has, {fix}");
        print_names(subject, names, &consequence);
    }

    print_names(
        "model versions that cannot be read from the backup",
        &restored.unreadable_versions,
        "if you can repair that, restore again into an empty directory",
    );
    print_names(
        "runs whose recorded code is missing",
        &restored.runs_without_code,
        "it returns if a node still has it, or when the same code is run again",
    );
    print_names(
        "data sets, whose files are in no backup",
        &restored.data_sets,
        "`muster data list` shows which versions are missing, once the nodes are back",
    );

    let check = "`muster disk --cluster` shows what the nodes have, once they are back";
    print_names("data that was already lost", &restored.lost_data, check);
    let subject = "nodes with claims, homes, outputs or artifacts, which are in no backup";
    print_names(subject, &restored.nodes_with_data, check);

    print_names(
        "Secrets whose encryption key was missing",
        &restored.unreadable_secrets,
        "put that key into the key directory, or create them again",
    );

    if !restored.has_credentials {
        print_message(format!(
            "the certificate authority is missing, so no check was made that the old members are \
             down; if the cluster uses TLS, copy a member's trust directory into {} before the \
             first start, or all agents and users have to join again",
            data.display()
        ));
    }
}

fn print_names(subject: &str, names: &[String], consequence: &str) {
    if names.is_empty() {
        return;
    }
    let (shown, more) = names.split_at(names.len().min(MAX_NAMES_SHOWN));
    let more = match more.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    print_message(format!("{subject}: {}{more}; {consequence}", shown.join(", ")));
}
