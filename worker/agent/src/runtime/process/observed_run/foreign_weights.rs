//! Keeps a program with its own checkpoints from continuing with the weights of another run.
//!
//! Runs often share a file that no restart reads, such as an exported model. So a start is refused
//! only if its arguments select the other run's file, or if the job has no other weights. In all
//! other cases, the observation of the run warns about the overwritten files.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_model::observation::{Output, Writer};
use muster_model::{LaunchSpec, RestartArguments, SetAside, Uid, matches_name};
use muster_privileges::{Account, Confinement, access_files};
use muster_shim::Failure;

use super::ledger::Ledger;
use super::outputs::{Record, names_of};
use super::places::folder_of;
use super::{SCAN_TIMEOUT, Shared, in_background};
use crate::runtime::process::isolation;

const WEIGHT_EXTENSIONS: [&str; 8] =
    [".safetensors", ".bin", ".pt", ".pth", ".pth.tar", ".ckpt", ".keras", ".h5"];

/// Refuses to continue a run in place if another run has overwritten the weights that it needs.
pub(in crate::runtime::process) async fn refuse(
    shared: &Arc<Shared>,
    spec: &LaunchSpec,
    account: Option<&Account>,
) -> Result<(), Failure> {
    let is_in_place = spec.observes_run() && spec.role.pod.options().folder().is_none();
    let Some(directory) = spec.submit_dir.clone() else { return Ok(()) };
    if !is_in_place || !continues_from_own_files(spec) {
        return Ok(());
    }

    let job = spec.job_uid.clone();
    let rights = account.map(|it| isolation::file_rights(&shared.data, &job, it.clone()));
    let shared = Arc::clone(shared);
    // Admission has warned about arguments that cannot be used.
    let arguments = spec.role.pod.options().restart_arguments().ok().flatten();
    let search =
        move || find(&shared, &job, directory.as_ref(), arguments.as_ref(), rights.as_ref());
    // If the search fails, so does the observation of the run, which tells the user.
    let Some(Some(Overwritten { path, run, all })) = in_background(SCAN_TIMEOUT, search).await
    else {
        return Ok(());
    };
    let name = &spec.job.name;
    Err(Failure::permanent(format!(
        "{run} has overwritten {all} since this job last ran, so the program would continue from \
         that run's weights; put each file back, as with `muster cp {name}:{path} {path}`, or move \
         it away, and then resume the job"
    )))
}

/// Whether the job has arguments for restarts, or its user has asked to continue from its files.
fn continues_from_own_files(spec: &LaunchSpec) -> bool {
    let order = SetAside::take_from(&mut spec.role.pod.annotations.clone());
    spec.role.main_env.iter().any(|variable| variable.name == RestartArguments::VARIABLE)
        || matches!(order, Ok(Some(SetAside { is_resumed: true, .. })))
}

/// A file of a job, and the run that has written its present version.
struct Overwritten {
    path: String,
    run: String,
    /// Names all overwritten weights of the job, because the program may load several.
    all: String,
}

/// Blocks.
fn find(
    shared: &Shared,
    job: &Uid,
    directory: &Path,
    arguments: Option<&RestartArguments>,
    rights: Option<&Confinement>,
) -> io::Result<Option<Overwritten>> {
    let folder = access_files(rights, || folder_of(directory, None))??;
    let ledger = Ledger::read(&shared.data, &folder)?;
    access_files(rights, || {
        let Some(record) = Record::read(&shared.data.logs_of(job))? else { return Ok(None) };
        let other_run = |path: &str| ledger.other_runs(job, &folder, path.as_ref()).pop();
        let needed = needed_weights(&record.outputs, &folder, arguments);
        if needed.iter().any(|path| other_run(path).is_none()) {
            return Ok(None);
        }

        let is_overwritten = |it: &&Output| holds_weights(it) && other_run(&it.path).is_some();
        Ok(needed.last().and_then(|&path| {
            let all = names_of(record.outputs.iter().filter(is_overwritten))?;
            Some(Overwritten { path: path.into(), run: other_run(path)?.entry.describe_run(), all })
        }))
    })?
}

/// Returns the job's files of weights from which its program may continue, the newest last. Blocks.
fn needed_weights<'a>(
    outputs: &'a [Output],
    folder: &Path,
    arguments: Option<&RestartArguments>,
) -> Vec<&'a str> {
    let with_time = |output: &'a Output| {
        let modified = folder.join(&output.path).metadata().ok()?.modified().ok()?;
        Some((modified, output.path.as_str()))
    };
    let mut weights =
        Vec::from_iter(outputs.iter().filter(|it| holds_weights(it)).filter_map(with_time));
    weights.sort();
    let paths = weights.into_iter().map(|(_, path)| path);

    let Some(arguments) = arguments else { return paths.collect() };
    let is_selected = |path: &&str| selects(arguments, folder, &folder.join(path));
    match paths.clone().rfind(is_selected) {
        Some(newest) => vec![newest],
        None if arguments.patterns().next().is_some() => Vec::new(),
        None => paths.collect(),
    }
}

fn holds_weights(output: &Output) -> bool {
    output.files.is_none()
        && output.writer != Writer::Unknown
        && WEIGHT_EXTENSIONS.iter().any(|extension| output.path.ends_with(extension))
}

/// Whether an argument names a file, or has a pattern that matches it or one of its directories.
fn selects(arguments: &RestartArguments, folder: &Path, file: &Path) -> bool {
    let mut values = arguments
        .words
        .iter()
        .map(|word| word.split_once('=').map_or(word.as_str(), |(_, value)| value));
    let matches = |pattern: &str| {
        let mut names = file.iter().map(OsStr::to_string_lossy);
        folder.join(pattern).iter().all(|part| {
            names.next().is_some_and(|name| matches_name(&part.to_string_lossy(), &name))
        })
    };
    values.any(|value| folder.join(value) == file) || arguments.patterns().any(matches)
}
