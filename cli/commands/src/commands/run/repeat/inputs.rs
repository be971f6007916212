//! Tells which of the files that a run has read its repetition lacks, or finds changed.

use std::path::{Path, PathBuf};

use muster_folders::Digest;
use muster_folders::outputs::modification_time;
use muster_model::annotations::JobOptions;
use muster_model::observation::Input;
use muster_model::run_record::RunRecord;

/// Returns a warning for each such file. The lists have paths of the workspace.
pub(super) fn warnings(record: &RunRecord, mounted: &[PathBuf], shared: &[PathBuf]) -> Vec<String> {
    let run = &record.name;
    let directory = JobOptions::of(&record.manifest).submit_dir.map_or(Path::new(""), Path::new);
    let mut lacking = Vec::new();
    let mut warnings = Vec::new();
    for (name, input) in record.observation.iter().flat_map(|it| &it.inputs) {
        let path = Path::new(name);
        let is_below = |others: &[PathBuf]| {
            others.iter().any(|other| path.starts_with(other.strip_prefix(".").unwrap_or(other)))
        };
        if is_below(mounted) {
            continue;
        }
        let is_shared = is_below(shared);
        if path.is_relative() && !is_shared {
            lacking.push(name.as_str());
        }
        // `--share` takes its paths from the current directory.
        let present = if is_shared { path.to_owned() } else { directory.join(path) };
        if let Some(change) = change_of(&present, input) {
            warnings.push(format!("{name} {change} since {run} read it"));
        }
    }
    if !lacking.is_empty() {
        let names = lacking.join(", ");
        warnings
            .push(format!("{run} has read {names}, which only --share PATH gives a repetition"));
    }
    warnings
}

/// Returns `None` if the file is the same, or this machine does not have it.
fn change_of(path: &Path, read: &Input) -> Option<&'static str> {
    let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
    if metadata.len() != read.size {
        return Some("has changed");
    }
    if let Some(recorded) = &read.digest
        && let Ok(digest) = Digest::of_file(path)
    {
        return (digest.to_string() != *recorded).then_some("has changed");
    }
    (modification_time(&metadata) != read.modified_ns).then_some("may have changed")
}
