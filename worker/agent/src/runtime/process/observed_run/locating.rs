//! Finds the files that a run in place has written, for a reader after its end.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use muster_folders::outputs::modification_time;
use muster_model::observation::{MAX_LISTED, Output, Writer};
use muster_outputs::in_place::{Finding, Source};
use muster_privileges::access_files;
use muster_proto::v1 as wire;
use muster_shim::record;

use super::Shared;
use super::copies::KEPT_DIR;
use super::ledger::Ledger;
use super::outputs::{MAX_SEARCHED, RECORD_FILE, Record, is_version, search};
use crate::runtime::{RunFiles, RunPath};

/// See [`crate::runtime::Runtime::files_of_run`].
pub(crate) fn find_files(shared: &Shared, request: &RunPath<'_>) -> io::Result<RunFiles> {
    shared.observed_runs.copying.wait_for(|job, _| job == request.job);
    let rights = request.folder.rights.as_ref();
    let folder = &request.folder.path;
    // The user may have deleted the folder.
    let folder = access_files(rights, || folder.canonicalize())?.unwrap_or_else(|_| folder.clone());
    let ledger = Ledger::read(&shared.data, &folder)?;
    access_files(rights, || locate(shared, request, &folder, &ledger))?
}

fn locate(
    shared: &Shared,
    request: &RunPath<'_>,
    folder: &Path,
    ledger: &Ledger,
) -> io::Result<RunFiles> {
    let logs = shared.data.logs_of(request.job);
    let lost = || io::Error::other("the node no longer has the list of the run's outputs");
    let mut record: Record = record::read(&logs, RECORD_FILE)?.ok_or_else(lost)?;
    let mut ended_ns = record.ended_ns;
    if !record.has_one_replica {
        ended_ns = ended_ns.max(request.ended.0.cast_signed().saturating_mul(1_000_000));
    }

    let asked: PathBuf = request.path.components().filter(|it| *it != Component::CurDir).collect();
    let live = folder.join(&asked).canonicalize().unwrap_or_else(|_| folder.join(&asked));
    let is_listed = record.outputs.iter().any(|it| Path::new(&it.path).starts_with(&asked));
    // A link such as `latest.pt` stands for its target.
    let path = match live.strip_prefix(folder) {
        Ok(target) if !is_listed => target.to_owned(),
        _ => asked.clone(),
    };

    let kept = logs.join(KEPT_DIR);
    let is_summarized = record.outputs.len() > MAX_LISTED;
    record.outputs.retain(|output| output.overlaps(&path));
    for output in &mut record.outputs {
        output.is_kept = is_version(&kept.join(&output.path), output.size, output.modified_ns);
        if request.has_unseen_rival {
            output.writer = output.writer.max(Writer::Unknown);
        }
    }
    let has_later_files = match fs::metadata(&live) {
        Ok(found) if found.is_dir() => !search(shared, &live, ended_ns, MAX_SEARCHED)?.is_empty(),
        found => found.is_ok_and(|found| modification_time(&found) > ended_ns),
    };
    let is_intact = |output: &Output| {
        let file = folder.join(&output.path);
        let modified_ns = fs::symlink_metadata(&file).map(|it| modification_time(&it));
        match output.files {
            Some(_) => !has_later_files,
            // Another replica may have written it later.
            None => {
                is_version(&file, output.size, output.modified_ns)
                    || modified_ns.is_ok_and(|it| output.modified_ns < it && it <= ended_ns)
            }
        }
    };
    let is_whole_folder = path.as_os_str().is_empty();
    let others =
        if is_whole_folder { Vec::new() } else { ledger.other_runs(request.job, folder, &path) };
    let changed = Vec::from_iter(record.outputs.iter().filter(|it| !is_intact(it)));
    let exists = |output: &&Output| folder.join(&output.path).exists();
    let finding = Finding {
        written: record.outputs.iter().collect(),
        replaced: changed.iter().copied().filter(exists).collect(),
        changed,
        is_directory: live.is_dir() || kept.join(&path).is_dir(),
        has_later_files,
        other_runs: others.iter().map(|entry| entry.describe_run()).collect(),
        policy: request.other_runs,
        is_summarized,
    };

    let shown = request.path.display();
    let decided = finding.decide().map_err(|it| io::Error::other(format!("{shown} {it}")))?;
    let warning = decided.1.map(|doubt| format!("{shown} {doubt}")).unwrap_or_default();
    let mut header = wire::OutputsHeader { warning, ..wire::OutputsHeader::default() };
    Ok(match decided.0 {
        Source::Folder => {
            let runs = others
                .iter()
                .map(|it| wire::OtherRun { uid: it.job.to_string(), name: it.run_name() });
            header.other_runs = runs.collect();
            header.has_no_own_files = finding.written.is_empty();
            RunFiles { folder: request.folder.path.clone(), path: asked, header }
        }
        Source::Copies => RunFiles { folder: kept, path, header },
    })
}
