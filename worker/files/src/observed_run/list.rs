//! Reads the list of a run's outputs after its end, and finds out where each entry is now.
//!
//! The job can write to the list and to the copies. So an original counts only if it may be an
//! output, and a copy only if no link leads to it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_folders::outputs::modification_time;
use muster_model::observation::{Output, Writer};
use muster_outputs::in_place::{Custody, Entry};
use muster_privileges::access_files;

use super::Shared;
use super::copies::{KEPT_DIR, has_copy};
use super::outputs::{Record, is_link_to};
use super::places::{Places, folder_of, resolve};
use crate::StoppedRun;

/// The list of a run's outputs. Its methods block, and run with the job's rights.
pub(super) struct List<'a> {
    pub(super) shared: &'a Shared,
    pub(super) run: &'a StoppedRun<'a>,
    /// Its end is that of the last replica.
    pub(super) record: Record,
    pub(super) places: Places,
    /// When this node has last listed the outputs.
    listed_ns: i64,
    /// The directory of the copies. There are no links above it.
    kept: PathBuf,
}

impl<'a> List<'a> {
    /// Returns `None` unless this node knows when the run has ended.
    pub(super) fn read(shared: &'a Shared, run: &'a StoppedRun<'a>) -> io::Result<Option<Self>> {
        let logs = resolve(&shared.data.logs_of(run.job));
        let rights = run.folder.rights.as_ref();
        let record = access_files(rights, || Record::read(&logs))??;
        let is_latest = |it: &Record| run.is_reported || Some(it.generation) == run.generation;
        let Some(mut record) = record.filter(is_latest) else { return Ok(None) };
        let listed_ns = record.ended_ns;
        if !record.has_one_replica {
            let Some(ended) = run.ended else { return Ok(None) };
            record.ended_ns = record.ended_ns.max(ended.0.cast_signed().saturating_mul(1_000_000));
        }
        if run.has_unseen_rival {
            for output in &mut record.outputs {
                output.writer = output.writer.max(Writer::Unknown);
            }
        }

        let copy = run.folder.sent.is_some().then_some(run.folder.path.as_path());
        // The user may have deleted the folder.
        let folder = || folder_of(run.submitted, copy).unwrap_or_else(|_| resolve(run.submitted));
        let places = access_files(rights, || Places::find(&folder(), copy))?;
        Ok(Some(Self { shared, run, record, places, listed_ns, kept: logs.join(KEPT_DIR) }))
    }

    pub(super) fn entries(&self, is_copying: bool) -> Vec<Entry> {
        let entry = |output: &Output| {
            let is_kept = self.has_copy(output);
            let is_in_folder = output.writer != Writer::Contested
                && match output.files {
                    Some(_) => self.original(&output.path).exists(),
                    None => self.is_intact(output),
                };
            let custody = match (is_kept, is_in_folder) {
                (true, true) => Custody::Kept,
                (true, false) => Custody::OnlyCopy,
                (false, true) if is_copying && output.is_kept => Custody::Copying,
                (false, false) if is_copying && output.is_kept => Custody::OnlyCopy,
                (false, true) => Custody::OnlyFolder,
                (false, false) => Custody::Lost,
            };
            Entry { output: Output { is_kept, ..output.clone() }, custody }
        };
        self.record.outputs.iter().map(entry).collect()
    }

    /// Returns the path of a name in the user's folders.
    pub(super) fn original(&self, name: impl AsRef<Path>) -> PathBuf {
        self.places.folder.join(name)
    }

    /// Returns the path of a name among the copies.
    pub(super) fn copy(&self, name: impl AsRef<Path>) -> PathBuf {
        self.kept.join(Output::place_of(name.as_ref()))
    }

    pub(super) fn has_copy(&self, output: &Output) -> bool {
        let copy = self.copy(&output.path);
        has_copy(&self.kept, output) && copy.parent().is_some_and(|it| resolve(it) == it)
    }

    /// Whether a path in the user's folders may be delivered because of the list.
    pub(super) fn may_read(&self, path: &Path) -> bool {
        let path = resolve(path);
        !path.starts_with(self.shared.data.path()) && self.places.may_be_output(&path)
    }

    /// Whether the folder has the run's version of a file or a link.
    pub(super) fn is_intact(&self, output: &Output) -> bool {
        let file = self.original(&output.path);
        if let Some(target) = &output.link {
            return is_link_to(&file, &self.original(target)) && self.may_read(&file);
        }
        let is_runs = |found: fs::Metadata| {
            let time = modification_time(&found);
            let is_listed = found.len() == output.size && time == output.modified_ns;
            // Another replica may have written it later, unless a listing has refused this version.
            let is_shared = self.record.has_rivals || Path::new(&output.path).is_absolute();
            let is_refused = is_shared && time <= self.listed_ns;
            let is_rewritten =
                output.modified_ns < time && time <= self.record.ended_ns && !is_refused;
            found.is_file() && (is_listed || is_rewritten)
        };
        fs::symlink_metadata(&file).is_ok_and(is_runs) && self.may_read(&file)
    }

    /// Whether there is an entry at or below a name.
    pub(super) fn has(&self, name: &Path) -> bool {
        let is_at = |it: &Output| it.overlaps(name) && Path::new(&it.path).starts_with(name);
        self.record.outputs.iter().any(is_at)
    }

    /// Returns where a name led when the run ended, if it passes a link that the run has made.
    pub(super) fn follow_link(&self, name: &Path) -> Option<PathBuf> {
        self.record.outputs.iter().find_map(|output| {
            let target = Path::new(output.link.as_ref()?);
            Some(target.iter().chain(name.strip_prefix(&output.path).ok()?).collect())
        })
    }
}
