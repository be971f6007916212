//! The folder that was sent with a job. All of the job's replicas and generations on this node
//! share one copy.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_disk::{optional, read_text_optional};
use muster_model::annotations::SUBMIT_DIR;
use muster_model::{Generation, LaunchSpec, Uid};
use muster_privileges::{Account, ownership};
use muster_shim::Failure;

use super::bases::{self, NewCopy};
use super::directory::DataDirectory;
use super::merge;
use super::shared::{Key, Shared};
use crate::WorkingFolder;

/// The file that holds the name of the folder from which the copy was made.
pub const NAME_FILE: &str = "name";

/// Makes the copy that an earlier start of the job has left writable again.
pub(crate) async fn reopen(shared: &Arc<Shared>, spec: &LaunchSpec) -> Result<(), Failure> {
    if spec.role.pod.options().folder().is_none() {
        return Ok(());
    }
    let guard = shared.locks.get(&spec.job_uid.0, &BTreeMap::new()).lock.lock_owned().await;
    let shared = Arc::clone(shared);
    let job = spec.job_uid.clone();
    let reopened = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        bases::reopen(&shared, &job)
    });
    reopened.await.map_err(io::Error::other).flatten().map_err(|error| {
        Failure::transient(format!("cannot make the job's folder writable again: {error}"))
    })
}

/// If the job has a sent folder, creates or updates its copy and makes that the replica's submit
/// directory. The copy belongs to `account`, if there is one. `is_merged` is whether it then gets
/// the files of other nodes.
pub(crate) async fn materialize(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    account: Option<&Account>,
    is_merged: bool,
) -> Result<LaunchSpec, Failure> {
    let Some(name) = spec.role.pod.options().folder().map(str::to_owned) else { return Ok(spec) };

    let folder = shared.data.folder_of(&spec.job_uid);
    let copies = shared.data.copies_of(&spec.job_uid);
    let copy = copy(&copies, spec.submit_dir.as_deref());
    let mut guard = shared.locks.get(&spec.job_uid.0, &BTreeMap::new()).lock.lock_owned().await;

    // A suspended job may resume with a different folder.
    let previous =
        origin_of(&copy, &folder).map_err(|error| Failure::transient(error.to_string()))?;
    if previous.as_ref() != Some(&name) {
        if previous.is_none() && spec.fence.generation > Generation(1) && !is_merged {
            let text = format!(
                "{} starts in a new copy of its folder; what was written on other nodes is not in \
                 it",
                spec.short_name
            );
            shared.notify(key, text).await;
        }

        shared.replicas.report_progress(key, "fetching the folder that the job runs in".to_owned());
        let logs = shared.data.logs_of(&spec.job_uid);
        let task_spec = spec.clone();
        let shared = Arc::clone(shared);
        let owner = account.cloned();
        let target = copy.clone();

        let handed_over = account.map(|_| copies.clone());
        // The lock moves along because this work continues if the replica is stopped.
        let result = tokio::task::spawn_blocking(move || {
            let failed = |error| Failure::transient(format!("{}: {error}", folder.display()));
            // Root must not write to a directory that the job can change meanwhile.
            if let Some(copies) = handed_over.as_ref()
                && previous.is_some()
            {
                ownership::take(copies).map_err(failed)?;
            }

            let previous =
                if handed_over.is_none() || !target.is_symlink() { previous } else { None };
            if previous.is_none() {
                // Discard any partial copy left by a killed agent.
                bases::release(shared.data.path(), &task_spec.job_uid).map_err(failed)?;
                muster_disk::remove_tree(&folder).map_err(failed)?;
            }

            // Both directories are removed when the job is forgotten.
            muster_disk::create_private_dir(&logs)
                .and_then(|()| muster_disk::create_private_dir(&folder))
                .map_err(failed)?;
            match previous.as_deref() {
                None => create(&shared, &task_spec, &name, &target, owner.as_ref())?,
                Some(previous) => {
                    let updated = shared.sources.materialize_folder(
                        &task_spec,
                        &name,
                        Some(previous),
                        &target,
                    );
                    updated?;
                    merge::new_folder::forget_replaced(
                        &shared,
                        &task_spec.job_uid,
                        &target,
                        previous,
                        &name,
                    )
                    .map_err(failed)?;
                }
            }

            fs::write(folder.join(NAME_FILE), name).map_err(failed)?;
            Ok::<_, Failure>(guard)
        });

        guard = result.await.unwrap_or_else(|panic| {
            Err(Failure::transient(format!("fetching the job's folder has failed: {panic}")))
        })?;
    }

    if let Some(account) = account.cloned() {
        let given = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            give(&copies, &account)
        });
        given.await.map_err(io::Error::other).flatten().map_err(|error| {
            Failure::transient(format!("cannot give the job's folder to its account: {error}"))
        })?;
    }

    let annotations = &mut spec.role.pod.annotations;
    match spec.submit_dir.replace(copy.to_string_lossy().into_owned()) {
        Some(original) => annotations.insert(SUBMIT_DIR.to_owned(), original),
        None => annotations.remove(SUBMIT_DIR),
    };
    Ok(spec)
}

/// Creates the copy at `target` from the sent `folder`. Blocks.
fn create(
    shared: &Shared,
    spec: &LaunchSpec,
    folder: &str,
    target: &Path,
    account: Option<&Account>,
) -> Result<(), Failure> {
    let failed = |error| Failure::transient(format!("{}: {error}", target.display()));
    let name = Path::new(target.file_name().unwrap_or_default());
    let new = NewCopy { job: &spec.job_uid, name, account };

    let mut mounted = Ok(false);
    if bases::may_mount(shared) {
        let mut mount = |store: &_, digest| mounted = bases::mount_new(shared, new, store, digest);
        shared.sources.with_folder(spec, folder, &mut mount)?;
    }
    if !mounted.map_err(failed)? {
        shared.sources.materialize_folder(spec, folder, None, target)?;
        bases::add_plain(shared, new, folder).map_err(failed)?;
    }
    Ok(())
}

/// Returns the name of the folder from which a copy was made. `None` means that the copy is
/// incomplete, and may be deleted.
fn origin_of(copy: &Path, records: &Path) -> io::Result<Option<String>> {
    if optional(copy, fs::metadata(copy))?.is_none() {
        return Ok(None);
    }
    read_text_optional(&records.join(NAME_FILE))
}

fn give(copies: &Path, account: &Account) -> io::Result<()> {
    if fs::metadata(copies)?.uid() == account.uid {
        return Ok(());
    }
    fs::set_permissions(copies, fs::Permissions::from_mode(0o700))?;
    ownership::give(copies, account)
}

/// Returns the path of the copy. It has the original's name, because programs display that name.
fn copy(copies: &Path, submit_dir: Option<&str>) -> PathBuf {
    copies.join(copy_name(submit_dir))
}

pub(crate) fn copy_name(submit_dir: Option<&str>) -> &Path {
    let name = submit_dir.and_then(|path| Path::new(path).file_name());
    Path::new(name.unwrap_or(OsStr::new("folder")))
}

/// Returns the job's copy if there is one, or else the directory that the job was submitted from.
pub(crate) fn working_folder(
    data: &DataDirectory,
    job: &Uid,
    submitted: &Path,
) -> io::Result<WorkingFolder> {
    let sent = read_text_optional(&data.folder_of(job).join(NAME_FILE))?;
    let path = match sent {
        Some(_) => copy(&data.copies_of(job), submitted.to_str()),
        None => submitted.to_owned(),
    };
    Ok(WorkingFolder { path, sent, rights: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_with_an_unreadable_record_is_not_taken_for_an_incomplete_one() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(origin_of(folder.path(), folder.path()).unwrap(), None);

        fs::write(folder.path().join(NAME_FILE), [0xff]).unwrap();
        assert!(origin_of(folder.path(), folder.path()).is_err());
    }
}
