//! Finds the files in the user's folders that a restart of a run may overwrite.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_model::LaunchSpec;
use muster_model::observation::{Output, Writer};
use muster_outputs::in_place::Journal;
use muster_privileges::{Confinement, access_files};

use super::ledger::Ledger;
use super::outputs::Record;
use super::places::{Places, folder_of, resolve};
use super::searching::Candidates;
use super::{Shared, unsaved};
use crate::folder;
use crate::names::decode;
use crate::saved::{KEPT_DIR, Version};

/// Returns the files that a run has written since it first started at `since_ns`. Blocks.
pub(crate) fn versions_at_risk(
    shared: &Arc<Shared>,
    spec: &LaunchSpec,
    rights: Option<&Confinement>,
    since_ns: i64,
) -> io::Result<Vec<Version>> {
    let job = &spec.job_uid;
    unsaved::retry(shared, |unsaved| unsaved.run.job == *job);
    shared.observed_runs.copying.wait_for_job(job);

    let submitted = Path::new(spec.submit_dir.as_deref().unwrap_or_default());
    let workspace = folder::working_folder(&shared.data, job, submitted)?;
    let copy = workspace.sent.is_some().then_some(workspace.path.as_path());
    if copy.is_none() && spec.role.pod.options().folder().is_some() {
        // The job has not run on this node.
        return Ok(Vec::new());
    }
    let Ok(folder) = access_files(rights, || folder_of(submitted, copy))? else {
        return Ok(Vec::new());
    };
    let ledger = Ledger::read(&shared.data, &folder)?;
    let logs = shared.data.logs_of(job);

    access_files(rights, || {
        let places = Places::find(&folder, copy);
        let record = match Record::read(&logs) {
            // The previous generation ran as another account. The search below finds its files.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            record => record?,
        };
        let outputs = record.iter().flat_map(|record| &record.outputs);
        let files = outputs.filter(|it| it.files.is_none() && it.writer != Writer::Contested);
        let mut names = BTreeSet::from_iter(files.map(|output| decode(&output.path)));

        // The previous generation may have run on another node, or without being observed.
        let is_complete = record.as_ref().is_some_and(|record| {
            record.generation.0 + 1 == spec.fence.generation.0
                && !record.is_unlisted
                && record.has_one_replica
                && record.started_ns.is_some()
                && record.outputs.iter().all(|output| output.files.is_none())
        });
        if !is_complete {
            let found = Candidates::find(shared, &places, &Journal::default(), since_ns)?;
            names.extend(found.files.iter().map(|path| places.name_of(path)));
        }

        let version = |name: &Path| {
            let original = folder.join(name);
            let place = Output::place_of(name);
            let is_own = places.may_be_output(&resolve(&original))
                && ledger.current_entry(&folder, name).is_none_or(|entry| entry.job == *job);
            let present = is_own.then(|| Version::of_file(original, place.clone())).flatten();
            // The end of this generation replaces the copy, which may be the only one.
            present.or_else(|| {
                let copy = resolve(&logs).join(KEPT_DIR).join(&place);
                (resolve(&copy) == copy).then(|| Version::of_file(copy, place)).flatten()
            })
        };
        Ok(names.iter().filter_map(|name| version(name)).collect())
    })?
}
