//! Finds the user's files that must not replace those of a job that resumes.
//!
//! As in a shared folder, the later write counts. A fetched file has the time of its original, so
//! it never replaces what the job wrote afterwards.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_folders::outputs::{Area, Kind, Output, modification_time};

use super::earlier_run::EarlierRun;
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
    let Some(outputs) = Outputs::find(client, &run.job, "").await? else { return Ok(outdated) };
    let Some(listing) = outputs.list(&run.job).await else { return Ok(outdated) };
    if let Err(error) = listing.require_complete() {
        print_message(format!(
            "warning: {error}; if you have fetched any of them into {}, the job continues from \
             your copies",
            directory.display()
        ));
    }

    for versions in listing.outputs.chunk_by(|left, right| left.location == right.location) {
        let location = &versions[0].location;
        let path = directory.join(&location.path);
        let Ok(own) = path.symlink_metadata() else { continue };
        let changed_ms = own.ctime() * 1000 + own.ctime_nsec() / 1_000_000;
        let is_new = i128::from(changed_ms) >= i128::from(run.summary.created_ms);
        if location.area == Area::Folder && is_new && is_outdated(&path, &own, versions) {
            outdated.push(location.path.clone());
        }
    }
    Ok(outdated)
}

fn is_outdated(path: &Path, own: &Metadata, versions: &[Output]) -> bool {
    // A fetched link has no time.
    if let Ok(target) = path.read_link() {
        return own.mtime() == 0 && versions[0].kind != Kind::Link(target.into());
    }

    let latest = versions.iter().map(|version| version.modified).max().unwrap_or_default();
    let time = modification_time(own);
    // A copy of one rank's version must not replace those of the others.
    own.is_file() && latest != 0 && (time < latest || (time == latest && versions.len() > 1))
}
