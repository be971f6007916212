//! Verifies and deletes the files of a checkpoint. See docs/reference/training/protocol.md for
//! their layout.

use std::fs;
use std::path::{Component, Path, PathBuf};

use muster_folders::Digest;
use muster_model::copies::Committed;
use muster_model::{CheckpointId, ErrorCode, Shards};
use muster_runs::saved::File;

use crate::exit::Failure;
use crate::jobs::training::Checkpoint;

/// Compares a checkpoint in a job's folder with what was committed.
pub(super) fn verify(root: &Path, checkpoint: &Checkpoint) -> Result<(), String> {
    let folder = folder_of(root, checkpoint);
    for file in read_manifests(&folder, checkpoint)? {
        let path = folder.join(&file.name);
        let name = file.name.display();
        let metadata = fs::metadata(&path).map_err(|error| format!("{name}: {error}"))?;
        if !metadata.is_file()
            || !file.name.components().all(|part| matches!(part, Component::Normal(_)))
        {
            return Err(format!("{name} is not a file of the checkpoint"));
        }
        if metadata.len() != file.size {
            return Err(format!("{name} has {} bytes instead of {}", metadata.len(), file.size));
        }
        if sha256(&path)? != file.sha256 {
            return Err(format!("{name} has changed"));
        }
    }
    Ok(())
}

/// Like [`verify`], for the uploaded copy, using this process's storage credentials. Returns a
/// description of the damage, if any.
pub(super) async fn verify_upload(
    upload: &str,
    checkpoint: &Checkpoint,
) -> Result<Option<String>, Failure> {
    let parsed = CheckpointId::of_folder(&checkpoint.name)
        .zip(u64::from_str_radix(&checkpoint.digest, 16).ok());
    let (id, digest) = parsed.ok_or_else(|| {
        Failure::refused(
            ErrorCode::UNEXPECTED_MESSAGE,
            "the coordinator sent an invalid checkpoint",
        )
    })?;
    let committed = Committed {
        id,
        shards: Shards { count: checkpoint.shards, bytes: checkpoint.bytes, digest },
    };
    match muster_copier::verify(upload, committed).await {
        Ok(()) => Ok(None),
        Err(muster_copier::Error::Damaged(damage)) => Ok(Some(damage.to_string())),
        Err(error) => {
            Err(Failure::not_found(format!("this machine cannot read {upload}: {error}")))
        }
    }
}

/// Deletes a checkpoint. The folder's path comes from the job, so its manifests must first prove
/// that it holds this checkpoint.
pub(super) fn delete(
    root: &Path,
    checkpoint: &Checkpoint,
    latest: Option<&str>,
) -> Result<(), String> {
    let folder = folder_of(root, checkpoint);
    let link = root.join("latest");
    read_manifests(&folder, checkpoint)?;
    let mut result = muster_disk::remove_tree(&folder);
    // The link under the staging name is absent on file systems without links.
    let _ = fs::remove_file(staging_of(root, checkpoint));
    if fs::read_link(&link).is_ok_and(|to| to == Path::new(&checkpoint.name)) {
        result = result.and(fs::remove_file(&link));
        result = result.and(latest.map_or(Ok(()), |name| std::os::unix::fs::symlink(name, &link)));
    }
    result.map_err(|error| format!("{}: {error}", folder.display()))
}

/// Returns the folder of a checkpoint. It still has its staging name if the ranks died between the
/// commit and the rename.
fn folder_of(root: &Path, checkpoint: &Checkpoint) -> PathBuf {
    let staging = staging_of(root, checkpoint);
    if staging.exists() && !staging.is_symlink() { staging } else { root.join(&checkpoint.name) }
}

fn staging_of(root: &Path, checkpoint: &Checkpoint) -> PathBuf {
    root.join(format!(".staging-{}", checkpoint.name))
}

/// Returns the paths of the folders that are aborted or being written, as far as this machine sees
/// them.
pub(super) fn uncommitted(root: &Path, committed: &[Checkpoint]) -> Vec<String> {
    let is_uncommitted = |entry: &fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let id = name.strip_prefix(".staging-").or(name.strip_prefix(".unused-"));
        id.and_then(CheckpointId::of_folder).is_some()
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && committed.iter().all(|checkpoint| entry.path() != staging_of(root, checkpoint))
    };
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let mut paths: Vec<String> =
        entries.filter(is_uncommitted).map(|entry| entry.path().display().to_string()).collect();
    paths.sort();
    paths
}

/// Reads the file lists of all shards, and checks them against the checkpoint's digest.
fn read_manifests(folder: &Path, checkpoint: &Checkpoint) -> Result<Vec<File>, String> {
    let mut files = Vec::new();
    let mut sum = 0_u64;
    for shard in 0..checkpoint.shards {
        let path = folder.join(format!(".muster/{shard}.json"));
        let unreadable = |error: &dyn std::error::Error| format!("{}: {error}", path.display());
        let text = fs::read(&path).map_err(|error| unreadable(&error))?;
        files.extend(
            serde_json::from_slice::<Vec<File>>(&text).map_err(|error| unreadable(&error))?,
        );
        let digest_prefix = u64::from_str_radix(&Digest::of(&text).digits()[..16], 16);
        sum = sum.wrapping_add(digest_prefix.expect("a digest is shown in hexadecimal"));
    }
    if checkpoint.shards > 0 && format!("{sum:016x}") == checkpoint.digest {
        Ok(files)
    } else {
        Err("its manifests are not those that were acknowledged".into())
    }
}

fn sha256(path: &Path) -> Result<String, String> {
    let digest = Digest::of_file(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(digest.digits())
}
