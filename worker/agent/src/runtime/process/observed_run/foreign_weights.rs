//! Keeps a program with its own checkpoints from continuing with the weights of another run.

use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_model::observation::Output;
use muster_model::{LaunchSpec, RestartArguments, SetAside, Uid};
use muster_privileges::{Account, Confinement, access_files};
use muster_shim::Failure;

use super::ledger::Ledger;
use super::outputs::Record;
use super::places::folder_of;
use super::{SCAN_TIMEOUT, Shared, in_background};
use crate::runtime::process::isolation;

const WEIGHT_EXTENSIONS: [&str; 7] = ["safetensors", "bin", "pt", "pth", "ckpt", "keras", "h5"];

/// Refuses to continue a run in place if another run has overwritten weights that it had saved.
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
    let search = move || find(&shared, &job, directory.as_ref(), rights.as_ref());
    // If the search fails, so does the observation of the run, which tells the user.
    let Some(Some(Overwritten { path, run })) = in_background(SCAN_TIMEOUT, search).await else {
        return Ok(());
    };
    let name = &spec.job.name;
    Err(Failure::permanent(format!(
        "{run} has overwritten {path} since this job last ran, so the program would continue from \
         that run's weights; put its own back with `muster cp {name}:{path} {path}`, or move the \
         file away, and then resume the job"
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
}

/// Blocks.
fn find(
    shared: &Shared,
    job: &Uid,
    directory: &Path,
    rights: Option<&Confinement>,
) -> io::Result<Option<Overwritten>> {
    let folder = access_files(rights, || folder_of(directory, None))??;
    let ledger = Ledger::read(&shared.data, &folder)?;
    access_files(rights, || {
        let Some(record) = Record::read(&shared.data.logs_of(job))? else { return Ok(None) };
        Ok(record.outputs.into_iter().filter(holds_weights).find_map(|output| {
            let other = ledger.other_runs(job, &folder, output.path.as_ref()).pop()?;
            Some(Overwritten { run: other.entry.describe_run(), path: output.path })
        }))
    })?
}

fn holds_weights(output: &Output) -> bool {
    let extension = Path::new(&output.path).extension().and_then(|it| it.to_str());
    output.files.is_none() && extension.is_some_and(|it| WEIGHT_EXTENSIONS.contains(&it))
}
