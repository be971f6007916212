//! Copies the files that a job has written before its program starts again, because the program
//! may start from the beginning and overwrite its only checkpoint
//! (`docs/reference/training/restarts.md#copies-of-files-before-a-restart`).

mod lease;
mod snapshots;
#[cfg(test)]
mod tests;
pub(crate) mod written;

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_folders::List;
use muster_model::annotations::RESTART_ARGS;
use muster_model::{Generation, LaunchSpec, SetAside};
use muster_outputs::in_place::FILE_CLOCK_LAG_NS;
use muster_privileges::{Account, Confinement, access_files};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::{Failure, OrFailure};
use tokio::sync::oneshot;
use tracing::warn;

use super::shared::{Key, Shared};
use super::{folder, rights};
use snapshots::{Snapshots, Unfinished};
use written::Search;

/// A stopping agent finishes the copies, because the program already runs.
const SET_ASIDE: TaskKind =
    TaskKind { name: "set-aside", on_stop: OnStop::Wait, on_end: OnEnd::Log };

/// Twice the lag of the clock for files, because a file that is missed here would be lost.
const SEARCH_MARGIN: Duration = Duration::from_nanos(2 * FILE_CLOCK_LAG_NS.unsigned_abs());
const MAX_NAMES_SHOWN: usize = 3;

/// Why a job's files were not set aside.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "they take {} MB, which is more than half of the free space",
        .bytes.div_ceil(1_000_000)
    )]
    TooLarge { bytes: u64 },
    #[error("{}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot act as the job's account: {0}")]
    Account(io::Error),
}

impl Error {
    fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

/// The files to set aside before one generation.
#[derive(Debug)]
struct Task {
    folder: PathBuf,
    /// The name of the directory with the job's snapshots.
    job: String,
    /// The name of the replica within the job.
    replica: String,
    generation: Generation,
    since: SystemTime,
    /// The files that were sent, if the folder is a copy.
    sent: Option<List>,
    /// The agent's data directory, which may be inside the folder.
    agent_data: PathBuf,
    /// Whether no other replica of the job uses the folder. A lease does not hold back writers on
    /// other nodes, and another replica would wait for the snapshot anyway.
    is_only_writer: bool,
}

/// The result of a [`Task`].
#[derive(Debug, Default)]
struct Outcome {
    /// The directory with the copies, relative to the folder. `None` if nothing was written.
    snapshot: Option<PathBuf>,
    /// The files that were copied, the largest first.
    files: Vec<PathBuf>,
    /// Whether the folder was too large to be searched completely.
    is_partial: bool,
}

/// Sets the job's files aside if the coordinator has ordered that. The copies belong to `account`,
/// if there is one.
pub(crate) async fn protect_files(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    account: Option<&Account>,
) -> Result<LaunchSpec, Failure> {
    let order = SetAside::take_from(&mut spec.role.pod.annotations)
        .or_permanent("the order to set the job's files aside is invalid")?;
    let (Some(order), Some(submitted)) = (order, &spec.submit_dir) else { return Ok(spec) };

    let working = folder::working_folder(&shared.data, &spec.job_uid, Path::new(submitted))
        .map_err(|error| Failure::transient(error.to_string()))?;
    let is_copy = spec.role.pod.options().folder().is_some();
    if is_copy && working.sent.is_none() {
        // The job has not run on this node.
        return Ok(spec);
    }

    shared
        .replicas
        .report_progress(key, "setting aside the files that the job has written".to_owned());
    let short_uid: String = spec.job_uid.0.chars().take(8).collect();
    let task = Task {
        folder: working.path.clone(),
        job: format!("{}-{short_uid}", spec.job.name),
        replica: spec.short_name.to_string(),
        generation: spec.fence.generation,
        since: UNIX_EPOCH + Duration::from_millis(order.since.0).saturating_sub(SEARCH_MARGIN),
        sent: None,
        agent_data: shared.data.path().to_owned(),
        is_only_writer: if is_copy { spec.replicas_on_node == 1 } else { spec.gang_size == 1 },
    };
    let rights =
        account.map(|account| rights::file_rights(&shared.data, &spec.job_uid, account.clone()));
    let result = run(shared, key, task, working.sent, rights).await?;

    let notices = match result {
        Ok(outcome) if order.is_resumed && !outcome.is_partial => Vec::new(),
        Ok(outcome) => outcome.notices(&spec, &working.path),
        Err(error) if order.is_required => return Err(refusal(&spec, &error)),
        Err(error) => {
            vec![format!(
                "the files that the job wrote are not set aside before it starts: {error}"
            )]
        }
    };
    for text in notices {
        shared.notify(key, text).await;
    }
    Ok(spec)
}

/// Returns as soon as the program can no longer destroy the files. `sent` is the name of the folder
/// that was sent.
async fn run(
    shared: &Arc<Shared>,
    key: Key,
    mut task: Task,
    sent: Option<String>,
    rights: Option<Confinement>,
) -> Result<Result<Outcome, Error>, Failure> {
    let (report, protected) = oneshot::channel();
    let sources = Arc::clone(&shared.sources);
    let copying = tokio::task::spawn_blocking(move || {
        task.sent = sent.and_then(|name| sources.sent_files(&name));
        let mut report = Some(report);
        let copy = || {
            let (outcome, unfinished) = task.begin()?;
            if let Some(report) = report.take() {
                let _ = report.send(Ok(outcome));
            }
            unfinished.map_or(Ok(()), Unfinished::finish)
        };

        let error = access_files(rights.as_ref(), copy).map_err(Error::Account).flatten().err()?;
        let Some(report) = report else { return Some(error) };
        let _ = report.send(Err(error));
        None
    });

    let follower = Arc::clone(shared);
    shared.tasks.spawn(SET_ASIDE, async move {
        if let Ok(Some(error)) = copying.await {
            warn!(replica = %key.0, %error, "the files of a job are not set aside");
            if follower.replicas.is_live(key) {
                let text = format!("not all files that the job wrote are set aside: {error}");
                follower.notify(key, text).await;
            }
        }
        Ok::<(), Infallible>(())
    });
    protected.await.map_err(|_| Failure::transient("setting the job's files aside has failed"))
}

fn refusal(spec: &LaunchSpec, error: &Error) -> Failure {
    let setting = spec.role.pod.options().origin().choose(RESTART_ARGS, "--restart-args");
    Failure::permanent(format!(
        "Muster knows no checkpoint, so the program may overwrite the files that it wrote, and \
         they cannot be set aside: {error}. They are unchanged. `muster resume {}{}` starts the \
         program anyway, and {setting} makes a program resume from its own files",
        namespace_option(spec),
        spec.job.name
    ))
}

/// Lists the first few paths for a message.
pub(crate) fn some_names(paths: &[PathBuf]) -> String {
    let shown = paths.iter().take(MAX_NAMES_SHOWN);
    let mut names: Vec<String> = shown.map(|path| path.display().to_string()).collect();
    if paths.len() > names.len() {
        names.push("...".to_owned());
    }
    names.join(", ")
}

pub(crate) fn namespace_option(spec: &LaunchSpec) -> String {
    match spec.job.namespace.as_str() {
        "default" => String::new(),
        namespace => format!("-n {namespace} "),
    }
}

impl Task {
    /// Protects the files, and returns the work that may be done while the program runs. Blocks.
    fn begin(&self) -> Result<(Outcome, Option<Unfinished<'_>>), Error> {
        let search = Search {
            folder: &self.folder,
            since: self.since,
            sent: self.sent.as_ref(),
            excluded: &self.agent_data,
            max_entries: written::MAX_ENTRIES,
        };
        let mut found = search.run()?;
        if found.files.is_empty() {
            return Ok((Outcome { is_partial: found.is_partial, ..Outcome::default() }, None));
        }

        found.files.sort_by_key(|file| std::cmp::Reverse(file.size));
        let (snapshot, unfinished) =
            Snapshots::lock(&self.folder, &self.job)?.take(self, &found.files)?;

        let files = found.files.into_iter().map(|file| file.path).collect();
        Ok((Outcome { snapshot: Some(snapshot), files, is_partial: found.is_partial }, unfinished))
    }
}

impl Outcome {
    fn notices(&self, spec: &LaunchSpec, folder: &Path) -> Vec<String> {
        let mut notices = Vec::new();
        if self.is_partial {
            notices.push(format!(
                "{} has too many files to search, so some that the job wrote may not be set aside",
                folder.display()
            ));
        }
        let Some(snapshot) = &self.snapshot else { return notices };

        let place = if spec.role.pod.options().folder().is_some() {
            format!(
                "on its node; fetch them with `muster cp {}{}/{}:{} .`",
                namespace_option(spec),
                spec.job.name,
                spec.short_name,
                snapshot.display()
            )
        } else {
            format!("in {}", folder.join(snapshot).display())
        };
        notices.push(format!(
            "the program may overwrite the files that it wrote ({}), so copies are kept {place}",
            some_names(&self.files)
        ));
        notices
    }
}
