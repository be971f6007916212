//! Answers the coordinator's calls for the files of a job.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_files::{StoppedRun, WorkingFolder, var_tmp_folder};
use muster_folders::outputs::{self, RunFiles, Workspace};
use muster_folders::tree;
use muster_folders::tree::chunks::{CHUNK_BYTES, ChunkWriter};
use muster_model::observation::OtherRuns;
use muster_model::{Namespace, Timestamp};
use muster_outputs::TMP_FOLDER;
use muster_proto::v1 as wire;
use muster_proto::v1::call_output::Body as Output;
use muster_proto::v1::outputs_question::Operation;
use tokio::sync::mpsc;

use super::logs;
use super::step_folders::StepFolders;
use crate::runtime::{LogError, LogQuery, Runtime};

const TMP_PATH: &str = "/tmp";
const VAR_TMP_PATH: &str = "/var/tmp";

/// Answers a question about the outputs of a job.
pub(super) async fn send(
    call: wire::FilesCall,
    runtime: Arc<dyn Runtime>,
    steps: StepFolders,
    outputs: mpsc::Sender<Output>,
) -> io::Result<()> {
    let answering = tokio::task::spawn_blocking(move || {
        let writer = ChunkWriter::new(outputs, CHUNK_BYTES, |data| Output::Data(data.into()));
        answer(call, &*runtime, &steps, writer)
    });
    answering.await?
}

/// Blocks.
fn answer(
    mut call: wire::FilesCall,
    runtime: &dyn Runtime,
    steps: &StepFolders,
    mut writer: ChunkWriter<Output>,
) -> io::Result<()> {
    // An older coordinator asks for an archive in this way.
    let question =
        call.outputs.take().ok_or_else(|| io::Error::other(tree::Error::OtherVersion))?;
    let operation = question.operation();
    if let Some(claim) = call.claim {
        return runtime.answer_for_claim(claim, question, &mut writer);
    }
    let wanted = call.files.take().unwrap_or_default();
    let mut path = question.path.as_deref().map(|path| PathBuf::from(OsStr::from_bytes(path)));
    let query = logs::query(call.job_uid.clone(), &call.replica, call.generation);

    // A node that was away stops its replicas when it returns, and only then keeps their files.
    let has_job_ended = call.stopped_ms.is_some_and(|time| time > 0);
    if has_job_ended && path.is_none() && runtime.has_live_replicas(&query.job) {
        return Err(io::Error::other("the node is still stopping the job's replicas; try again"));
    }

    let mut other = None;
    if !is_listed_in_tmp(&call, &wanted, &query, path.as_deref(), runtime) {
        other = other_folder(&call, &wanted, &query, &mut path, runtime, steps)?;
    }
    let is_workspace = other.is_none();
    let folder = match other {
        Some(folder) => folder,
        None => {
            if operation == Operation::ReadAll {
                // A coordinator that asks all nodes takes the first that does not fail.
                runtime.logs(&query).map_err(io::Error::other)?;
            }
            working_folder(&call, &wanted, &query, path.is_some(), runtime)?
        }
    };

    let mut workspace = Workspace { folder: folder.path.clone(), copy: None, tmp: None };
    if is_workspace {
        workspace.tmp = runtime.kept_tmp(&query.job)?;
        if folder.sent.is_some() {
            workspace.copy = Some(runtime.copy_records(&query.job, &folder.path)?);
        }
    }

    let mut files = RunFiles::default();
    if is_workspace && let Some(run) = stopped_run(&call, &wanted, &query, &folder) {
        match (operation, &path) {
            (Operation::Written, _) => {
                serde_json::to_writer(&mut writer, &runtime.outputs_of_run(&run)?)?;
                return io::Write::flush(&mut writer);
            }
            (Operation::Remove, _) => {}
            (_, Some(path)) if path.starts_with(TMP_FOLDER) => {}
            (_, None) if !question.with_files_in_place => {}
            (_, path) => files = runtime.files_of_run(&run, path.as_deref())?,
        }
    }

    muster_privileges::access_files(folder.rights.as_ref(), || {
        // Only the coordinator may ask for this, after it has checked that the job has ended.
        if is_workspace && operation == Operation::Remove {
            return workspace.remove(&path.unwrap_or_default());
        }
        let path = path.map(|path| path.into_os_string().into_encoded_bytes());
        let question = wire::OutputsQuestion { path, ..question };
        outputs::answer_for_run(&workspace, question, files, &mut writer)
    })?
}

/// Returns `None` while the job may still write.
fn stopped_run<'a>(
    call: &wire::FilesCall,
    wanted: &'a wire::FilesWanted,
    query: &'a LogQuery,
    folder: &'a WorkingFolder,
) -> Option<StoppedRun<'a>> {
    let is_reported = call.run_ended_ms > 0;
    let ended_ms = if is_reported { call.run_ended_ms } else { call.stopped_ms? };
    Some(StoppedRun {
        job: &query.job,
        generation: query.generation,
        submitted: Path::new(&wanted.directory),
        folder,
        ended: (ended_ms > 0).then_some(Timestamp(ended_ms)),
        is_reported,
        has_unseen_rival: call.has_unseen_rival,
        other_runs: if call.accepts_other_runs { OtherRuns::Accepted } else { OtherRuns::Refused },
    })
}

/// Whether a path in `/tmp` is among the outputs of a run whose project is there, and so is not in
/// the replica's private `/tmp`.
fn is_listed_in_tmp(
    call: &wire::FilesCall,
    wanted: &wire::FilesWanted,
    query: &LogQuery,
    path: Option<&Path>,
    runtime: &dyn Runtime,
) -> bool {
    let Some(path) = path.filter(|path| path.starts_with(TMP_PATH)) else { return false };
    let project = Path::new(&wanted.directory);
    if call.run_ended_ms == 0 || !project.iter().take(3).eq(path.iter().take(3)) {
        return false;
    }
    let Ok(folder) = runtime.working_folder(query, project) else { return false };
    stopped_run(call, wanted, query, &folder).is_some_and(|run| {
        runtime.files_of_run(&run, Some(path)).map_or(true, |files| files.source.is_some())
    })
}

/// Returns the folder in which the job runs on this node.
fn working_folder(
    call: &wire::FilesCall,
    wanted: &wire::FilesWanted,
    query: &LogQuery,
    has_path: bool,
    runtime: &dyn Runtime,
) -> io::Result<WorkingFolder> {
    let is_optional = call.is_private || !has_path;
    let nowhere = WorkingFolder { path: "/dev/null".into(), sent: None, rights: None };
    match runtime.working_folder(query, Path::new(&wanted.directory)) {
        // The job has not got its copy here, and a folder of that path would be somebody else's.
        Ok(folder) if call.is_private && folder.sent.is_none() => {
            Ok(WorkingFolder { rights: folder.rights, ..nowhere })
        }
        Err(LogError::NotFound { .. } | LogError::NoGeneration { .. })
            if is_optional && runtime.kept_tmp(&query.job)?.is_none() =>
        {
            Ok(nowhere)
        }
        folder => folder.map_err(io::Error::other),
    }
}

/// Returns the folder that a call is about, unless that is the job's working directory, and makes
/// `path` relative to it.
fn other_folder(
    call: &wire::FilesCall,
    wanted: &wire::FilesWanted,
    query: &LogQuery,
    path: &mut Option<PathBuf>,
    runtime: &dyn Runtime,
    steps: &StepFolders,
) -> io::Result<Option<WorkingFolder>> {
    if let Some(namespace) = &call.claims_of {
        let namespace = Namespace::new(namespace.clone()).map_err(io::Error::other)?;
        return runtime.claims_folder(query, &namespace).map(Some);
    }
    if wanted.in_trial_folder {
        return runtime.trial_folder(query).map(Some);
    }
    if let Some(step_folder) = &call.step_folder {
        return steps.for_download(step_folder, call.step_folder_owner, runtime).map(Some);
    }
    let Some(path) = path.as_mut() else { return Ok(None) };

    let directory = Path::new(&wanted.directory);
    // A job without kept files of `/var/tmp` may have had the machine's.
    let var_tmp = var_tmp_folder(&query.short_name);
    let has_var_tmp = path.starts_with(VAR_TMP_PATH)
        && runtime.kept_tmp(&query.job)?.is_some_and(|kept| kept.join(&var_tmp).exists());
    let (tmp, kept_name) =
        if has_var_tmp { (VAR_TMP_PATH, &*var_tmp) } else { (TMP_PATH, &*query.short_name) };
    let is_in_tmp = path.starts_with(tmp);
    if !(is_in_tmp || (directory == Path::new("/") && !call.is_private)) {
        return Ok(None);
    }

    runtime.logs(query).map_err(io::Error::other)?;
    let own = runtime.working_folder(query, directory).map_err(io::Error::other)?;
    // Otherwise the path is absolute, also if the job runs in a copy of its folder.
    let folder = if is_in_tmp {
        tmp_of_replica(runtime, query, tmp, kept_name)?
    } else {
        directory.to_owned()
    };
    if let Ok(inside) = path.strip_prefix(tmp) {
        *path = inside.to_owned();
    }
    Ok(Some(WorkingFolder { path: folder, sent: None, ..own }))
}

/// Returns the folder with what one replica left in its private directory `tmp`.
fn tmp_of_replica(
    runtime: &dyn Runtime,
    query: &LogQuery,
    tmp: &str,
    kept_name: &str,
) -> io::Result<PathBuf> {
    let name = &query.short_name;
    // The kept files would be those of an earlier generation.
    if runtime.is_running(query) {
        return Err(io::Error::other(format!(
            "{name} is still running; until it ends, read its {tmp} with `muster exec JOB -- tar \
             -cf - PATH`"
        )));
    }
    match runtime.kept_tmp(&query.job)?.map(|kept| kept.join(kept_name)) {
        Some(folder) if folder.try_exists()? => Ok(folder),
        _ => Err(io::Error::other(format!(
            "no files of {name} were kept from /tmp; Muster keeps what a program of `muster run` \
             leaves in a private /tmp, apart from caches"
        ))),
    }
}
