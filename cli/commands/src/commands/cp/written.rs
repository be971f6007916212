//! Downloads the files of a job or a claim from all its nodes.

use std::fs;
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_folders::outputs::{
    self, Area, Download, Downloaded, Gap, Listing, RESTART_COPIES, Rivals, TMP_FOLDER, some_paths,
    with_path,
};
use muster_model::SourceKind;
use tempfile::TempDir;

use super::progress::Counter;
use super::{Copied, trees};
use crate::exit::Failure;
use crate::jobs::outputs::{Outputs, failure};
use crate::output::{counted, print_message};

/// Says where a job without a workspace has its files.
pub(super) const VOLUME_ADVICE: &str = "a job from kubectl or an SDK keeps only what it writes to \
    volumes, which `muster cp pvc://CLAIM/PATH` copies";

/// Checks before a run that the directory of `--fetch` can be created and written.
pub(crate) fn check_destination(directory: &Path) -> Result<(), Failure> {
    let absolute = std::path::absolute(directory)?;
    let existing = absolute.ancestors().find(|path| path.exists()).unwrap_or(&absolute);
    TempDir::with_prefix_in(".muster-", existing).map(drop).map_err(|error| {
        Failure::usage(format!(
            "--fetch {}: cannot write to {}: {}",
            directory.display(),
            existing.display(),
            error.kind()
        ))
    })
}

/// What a successful copy of all outputs has read. Only a complete one allows deleting the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coverage {
    Complete,
    /// A node that the copy can do without did not answer.
    SomeNodes,
    /// Some nodes still have files in a folder that a rank has removed on another.
    WithoutRemains,
}

/// Whether a copy from a shared workspace needs all nodes, which have only files from `/tmp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TmpOfShared {
    Required,
    /// A run that has survived the loss of a node must keep its exit code.
    Optional,
}

/// Whether a copy of all outputs has those that a run has written in the user's folders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilesInPlace {
    Copied,
    /// The destination is the run's folder, which has them, also behind links to other disks.
    Skipped,
}

/// Whether a copy of all outputs has the versions that were saved before restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SavedVersions {
    Copied,
    Skipped,
}

/// `muster run --fetch`: copies all outputs of a job into a directory, and says so.
pub(crate) async fn fetch(client: &Client, job: &api::Ref, to: &Path) -> Result<Coverage, Failure> {
    let name = &job.name;
    let is_own_folder = fs::canonicalize(to).is_ok_and(|to| fs::canonicalize(".").ok() == Some(to));
    let (in_place, reason) = if is_own_folder {
        (FilesInPlace::Skipped, "has run in this folder")
    } else {
        (FilesInPlace::Copied, "has no known outputs")
    };
    let (copied, coverage) =
        download_outputs(client, job, to, TmpOfShared::Optional, in_place, SavedVersions::Copied)
            .await?;
    let Some(Copied { files, .. }) = copied else {
        print_message(format!("nothing to fetch: {name} {reason}"));
        return Ok(coverage);
    };
    let verb = if files == 1 { "is" } else { "are" };
    let files = counted(files, "file");
    print_message(format!("{files} that the ranks wrote {verb} in {}", to.display()));
    Ok(coverage)
}

/// Copies all outputs of a job into a directory. Returns `None` if it ran in place, and none are
/// known.
pub(super) async fn download_outputs(
    client: &Client,
    job: &api::Ref,
    to: &Path,
    tmp: TmpOfShared,
    files_in_place: FilesInPlace,
    saved: SavedVersions,
) -> Result<(Option<Copied>, Coverage), Failure> {
    let in_place = (None, Coverage::Complete);
    let mut outputs = Outputs::find(client, job, "").await?;
    if files_in_place == FilesInPlace::Copied {
        outputs.nodes = outputs.nodes.with_files_in_place();
    }
    let Some(mut listing) = outputs.list(job).await else { return Ok(in_place) };

    let coverage = match listing.require_all_nodes() {
        Err(_) => Coverage::SomeNodes,
        Ok(()) if listing.has_remains() => Coverage::WithoutRemains,
        Ok(()) => Coverage::Complete,
    };
    if tmp == TmpOfShared::Optional && !outputs.nodes.has_copies {
        for gap in listing.gaps.extract_if(.., |gap| matches!(gap, Gap::Node { .. })) {
            print_message(format!("warning: {} may have left files in /tmp, but {gap}", job.name));
        }
        if listing.gaps.is_empty() && listing.files().next().is_none() {
            return Ok((None, coverage));
        }
    }

    if saved == SavedVersions::Skipped {
        listing.outputs.retain(|output| !output.location.path.starts_with(RESTART_COPIES));
    }
    let copies = listing.files().filter(|it| it.location.path.starts_with(RESTART_COPIES)).count();
    let has_tmp = listing.files().any(|output| output.location.area == Area::Tmp);
    let downloaded = download_listing(job, listing, &directory(to)?, Rivals::Keep).await?;
    if let Some(first) = downloaded.contested.first() {
        print_message(format!(
            "several nodes have written different versions of {}; files with the same name are in \
             folders named after their ranks",
            some_paths(first, downloaded.contested.len())
        ));
    }
    if copies > 0 {
        print_message(format!(
            "{} has copies of {} from before restarts; `--restart-args ''` turns them off",
            to.join(RESTART_COPIES).display(),
            counted(copies, "file")
        ));
    }
    if has_tmp {
        print_message(format!(
            "{} had a private /tmp; the files that it left there are in {}",
            job.name,
            to.join(TMP_FOLDER).display()
        ));
    }
    Ok((Some(Copied { files: downloaded.files, bytes: downloaded.bytes }), coverage))
}

/// Creates a directory, and returns its path without links.
pub(crate) fn directory(path: &Path) -> std::io::Result<PathBuf> {
    fs::create_dir_all(path).and_then(|()| fs::canonicalize(path)).map_err(with_path(path))
}

/// Copies a file or a directory of a job. Without a `replica`, it is put together from all nodes.
pub(super) async fn download_path(
    client: &Client,
    job: &api::Ref,
    replica: &str,
    path: &Path,
    to: &Path,
) -> Result<Copied, Failure> {
    let outputs = Outputs::find(client, job, replica).await?;
    if outputs.nodes.nodes.is_empty() {
        return trees::download(client, job, replica, path, to).await;
    }

    let mut listing = match outputs.nodes.list_path(path).await {
        Err(error @ outputs::Error::NotFound(_))
            if !outputs.nodes.has_copies && path.is_relative() =>
        {
            return Err(Failure::not_found(format!("{}: {error}; {VOLUME_ADVICE}", job.name)));
        }
        listing => listing.map_err(|error| failure(job, error))?,
    };
    listing.retain_files_of(&outputs.replica_node).map_err(|error| failure(job, error))?;
    if let Some(warning) = listing.submitted_warning() {
        print_message(format!(
            "warning: {warning}. `muster cp job://{} DIRECTORY` brings only the job's outputs",
            job.name
        ));
    }

    let mut aside = None;
    if !replica.is_empty() {
        aside = Box::pin(versions_of_replica(job, &outputs, &mut listing)).await?;
    }

    let mut downloaded = download_listing(job, listing, to, Rivals::Skip).await?;
    if let Some(aside) = aside {
        let own = download_listing(job, aside, to, Rivals::Skip).await?;
        downloaded.files += own.files;
        downloaded.bytes += own.bytes;
    }
    if let Some(first) = downloaded.contested.first() {
        let name = &job.name;
        print_message(format!(
            "warning: several nodes have written different versions of {}, and the copy has that \
             of the lowest rank; `muster cp job://{name} DIRECTORY` brings all versions",
            some_paths(first, downloaded.contested.len())
        ));
    }
    for tmp in ["/tmp", "/var/tmp"] {
        if replica.is_empty()
            && let Ok(inside) = path.strip_prefix(tmp)
        {
            warn_of_other_tmps(job, &outputs, tmp, inside).await;
        }
    }
    Ok(Copied { files: downloaded.files, bytes: downloaded.bytes })
}

/// After a move, one node has the files of several replicas, and only one version keeps its path.
/// Returns the requested replica's versions that were set aside, and removes their rivals from
/// `listing`. Warns of those that it cannot find.
async fn versions_of_replica(
    job: &api::Ref,
    outputs: &Outputs,
    listing: &mut Listing,
) -> Result<Option<Listing>, Failure> {
    let writer = &outputs.replica_node;
    let aside = outputs.nodes.split_off_set_aside(listing, writer).await;
    let aside = aside.map_err(|error| failure(job, error))?;

    let others = listing.versions_of_others(writer);
    if let Some((first, node)) = others.first() {
        print_message(format!(
            "warning: several nodes have written {}, and the copy has the version of node {node}, \
             which may not be this replica's; `muster cp job://{} DIRECTORY` brings all versions",
            some_paths(first, others.len()),
            job.name
        ));
    }
    Ok(aside)
}

/// Warns if more than one replica may have left `path` in its own directory `tmp`.
async fn warn_of_other_tmps(job: &api::Ref, outputs: &Outputs, tmp: &str, path: &Path) {
    let is_on_one_replica = |listing: Listing| {
        let kept = listing.outputs.iter().map(|output| &output.location.path);
        let matching =
            kept.filter(|kept| kept.file_name().is_some() && kept.iter().skip(1).eq(path));
        listing.gaps.is_empty() && matching.count() <= 1
    };
    let listing = outputs.nodes.list_path(Path::new(TMP_FOLDER)).await;
    // Without any kept files, the directory was the machine's.
    if !matches!(listing, Err(outputs::Error::NotFound(_))) && !listing.is_ok_and(is_on_one_replica)
    {
        print_message(format!(
            "warning: each replica has its own {tmp}, and the copy has only the files of the \
             first; `muster cp {}:{TMP_FOLDER} .` brings those of all",
            job.name
        ));
    }
}

/// Copies a file or a directory of a claim, which is put together from all copies of the claim.
pub(super) async fn download_claim(
    client: &Client,
    namespace: &str,
    name: &str,
    path: &Path,
    to: &Path,
) -> Result<Copied, Failure> {
    let kind = SourceKind::PersistentVolumeClaim.resource().to_owned();
    let namespace = namespace.to_owned();
    let mut claim = api::Ref { kind, namespace, name: name.to_owned(), ..api::Ref::default() };
    let Outputs { mut nodes, .. } = Outputs::find(client, &claim, "").await?;

    claim.name = format!("claim {name}");
    let lost = std::mem::take(&mut nodes.removed_nodes);
    if lost > 0 {
        let nodes = counted(lost as usize, "node");
        print_message(format!("warning: the files that claim {name} had on {nodes} are lost"));
    }
    let listing = match nodes.list_path(path).await {
        Err(outputs::Error::NotFound(path)) => {
            return Err(Failure::not_found(format!("{path} does not exist in claim {name}")));
        }
        listing => listing.map_err(|error| failure(&claim, error))?,
    };

    let downloaded = download_listing(&claim, listing, to, Rivals::Skip).await?;
    if let Some(first) = downloaded.contested.first() {
        print_message(format!(
            "warning: the nodes of claim {name} have different versions of {}, and the copy has \
             that of the main one; see `muster disk -o wide`",
            some_paths(first, downloaded.contested.len())
        ));
    }
    Ok(Copied { files: downloaded.files, bytes: downloaded.bytes })
}

/// Downloads a listing. If anything is missing, this copies the rest and then fails.
pub(crate) async fn download_listing(
    job: &api::Ref,
    listing: Listing,
    to: &Path,
    rivals: Rivals,
) -> Result<Downloaded, Failure> {
    for warning in listing.warnings() {
        print_message(format!("warning: {warning}"));
    }

    let counter = Counter::default();
    let download = Download { to: to.to_owned(), rivals, on_bytes: counter.on_bytes() };
    let downloaded = counter.show_copy(to, download.run(listing)).await;
    let downloaded = downloaded.map_err(|error| failure(job, error))?;
    if downloaded.gaps.is_empty() {
        return Ok(downloaded);
    }

    let advice = if downloaded.gaps.iter().any(|gap| matches!(gap, Gap::Node { .. })) {
        "; repeat the command when the node is back, or after `muster nodes remove` if it is lost"
    } else {
        ""
    };
    let message = format!(
        "the copy of {} in {} has {}, but is incomplete: {}{advice}",
        job.name,
        to.display(),
        counted(downloaded.files, "file"),
        outputs::Error::Incomplete(downloaded.gaps)
    );
    Err(Failure::not_found(message))
}
