//! Keeps `{newest:PATTERN}` from selecting a checkpoint that was sent with the job's folder.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use muster_folders::outputs::modification_time;
use muster_model::{LaunchSpec, PatternScope, matches_name};
use muster_privileges::{Account, access_files};
use muster_shim::Failure;

use super::shared::Shared;
use super::{folder, rights};

/// Adds the unchanged files that a pattern may match to the replica's [`PatternScope`].
pub(crate) async fn exclude(
    shared: &Arc<Shared>,
    spec: &mut LaunchSpec,
    submitted: Option<String>,
    account: Option<&Account>,
) -> Result<(), Failure> {
    let scope = PatternScope::of(&spec.role.pod.annotations).zip(submitted);
    let Some(((mut scope, submitted), arguments)) =
        scope.zip(spec.role.restart_arguments_with_patterns())
    else {
        return Ok(());
    };
    let working = folder::working_folder(&shared.data, &spec.job_uid, Path::new(&submitted))
        .map_err(failure)?;
    let Some(sent) = working.sent else { return Ok(()) };
    let rights =
        account.map(|account| rights::file_rights(&shared.data, &spec.job_uid, account.clone()));
    let sources = Arc::clone(&shared.sources);

    let find = move || {
        let list = sources.sent_files(&sent).ok_or_else(|| failure("their list is missing"))?;
        let last_parts = arguments.patterns().filter_map(|it| Path::new(it).file_name()?.to_str());
        let last_parts = Vec::from_iter(last_parts);
        let may_match = |path: &&Path| {
            let mut names = path.iter().filter_map(|name| name.to_str());
            names.any(|name| last_parts.iter().any(|part| matches_name(part, name)))
        };
        let time = |path: &Path| {
            let file = working.path.join(path);
            let metadata = file.symlink_metadata().ok()?;
            (!metadata.is_dir() && list.has(path, &file)).then(|| modification_time(&metadata))
        };
        let paths = list.entries().iter().map(|entry| entry.path.as_path()).filter(may_match);
        access_files(rights.as_ref(), || BTreeSet::from_iter(paths.filter_map(time)))
            .map_err(failure)
    };
    scope.sent_times = tokio::task::spawn_blocking(find).await.map_err(failure)??;
    scope.add_to(&mut spec.role.pod.annotations);
    Ok(())
}

fn failure(error: impl Display) -> Failure {
    Failure::transient(format!("cannot check the files that were sent with the job: {error}"))
}
