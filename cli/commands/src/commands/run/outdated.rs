//! Finds the user's files that must not replace those of a job that resumes.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_folders::outputs::{
    Area, UserFile, UserFileKind, is_downloaded, modification_time, status_time,
};
use muster_runs::earlier::EarlierRun;

use crate::exit::Failure;
use crate::jobs::outputs::Outputs;
use crate::output::print_message;

/// Returns the files that have appeared or changed in `directory` since a run began, and of which
/// the run has a later version.
pub(super) async fn files(
    client: &Client,
    run: &EarlierRun,
    directory: &Path,
) -> Result<Vec<PathBuf>, Failure> {
    let mut outdated = Vec::new();
    if !run.has_sent_folder() {
        return Ok(outdated);
    }
    let outputs = Outputs::find(client, &run.job, "").await?;
    let Some(listing) = outputs.list(&run.job).await else { return Ok(outdated) };
    if let Err(error) = listing.require_complete() {
        print_message(format!(
            "warning: {error}; if you have fetched any of them into {}, the job continues from \
             your copies",
            directory.display()
        ));
    }

    let submitted = i64::try_from(run.summary.created_ms * 1_000_000).unwrap_or(i64::MAX);
    for versions in listing.outputs.chunk_by(|left, right| left.location == right.location) {
        let location = &versions[0].location;
        if location.area == Area::Folder
            && let Some(file) = user_file(&directory.join(&location.path))
            && file.is_outdated(versions, submitted, &listing.clock_offsets)
        {
            outdated.push(location.path.clone());
        }
    }
    Ok(outdated)
}

fn user_file(path: &Path) -> Option<UserFile> {
    let metadata = path.symlink_metadata().ok()?;
    let kind = if metadata.is_file() {
        UserFileKind::File { modified: modification_time(&metadata) }
    } else if metadata.is_symlink() && is_downloaded(&metadata) {
        UserFileKind::FetchedLink(path.read_link().ok()?.into())
    } else {
        return None;
    };
    Some(UserFile { kind, changed: status_time(&metadata) })
}
