//! Reads the list of a run's outputs after its end, and finds out where each entry is now.
//!
//! The job can write to the list and to the copies. So an original counts only if it may be an
//! output, and a copy only if no link leads to it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use muster_folders::outputs::{RESTART_COPIES, modification_time, status_time};
use muster_model::observation::{Output, Writer};
use muster_outputs::in_place::{Custody, Entry, FILE_CLOCK_LAG_NS};
use muster_privileges::access_files;

use super::copies::has_copy;
use super::ledger::{self, Ledger};
use super::outputs::{Record, is_link_to};
use super::places::{Places, folder_of, resolve};
use super::{Shared, unsaved};
use crate::names::{decode, encode, shown};
use crate::saved::KEPT_DIR;
use crate::{StoppedRun, restart};

/// The list of a run's outputs. Its methods block, and run with the job's rights.
pub(super) struct List<'a> {
    pub(super) shared: &'a Shared,
    pub(super) run: &'a StoppedRun<'a>,
    /// Its end is that of the last replica, and its outputs are sorted by their names.
    pub(super) record: Record,
    pub(super) places: Places,
    pub(super) ledger: Ledger,
    /// When this node has last listed the outputs.
    pub(super) listed_ns: i64,
    /// The directory of the job's logs, without links.
    logs: PathBuf,
}

impl<'a> List<'a> {
    /// Returns `None` unless this node knows when the run has ended.
    pub(super) fn read(
        shared: &'a Arc<Shared>,
        run: &'a StoppedRun<'a>,
    ) -> io::Result<Option<Self>> {
        unsaved::retry(shared, |it| it.run.job == *run.job && it.unstored.is_some());
        let logs = resolve(&shared.data.logs_of(run.job));
        let rights = run.folder.rights.as_ref();
        let record = access_files(rights, || Record::read(&logs))??;
        let record = shared.observed_runs.unsaved.list_of(run.job).or(record);
        let is_latest = |it: &Record| run.is_reported || Some(it.generation) == run.generation;
        let Some(mut record) = record.filter(is_latest) else { return Ok(None) };
        let listed_ns = record.ended_ns;
        if !record.has_one_replica {
            let Some(ended) = run.ended else { return Ok(None) };
            record.ended_ns = record.ended_ns.max(ended.0.cast_signed().saturating_mul(1_000_000));
        }
        record.outputs.sort_by(|left, right| left.path.cmp(&right.path));
        if run.has_unseen_rival {
            for output in &mut record.outputs {
                output.writer = output.writer.max(Writer::Unknown);
            }
        }

        let copy = run.folder.sent.is_some().then_some(run.folder.path.as_path());
        // The user may have deleted the folder.
        let folder = || folder_of(run.submitted, copy).unwrap_or_else(|_| resolve(run.submitted));
        let places = access_files(rights, || Places::find(&folder(), copy))?;
        let ledger = Ledger::read(&shared.data, &places.folder)?;
        Ok(Some(Self { shared, run, record, places, ledger, listed_ns, logs }))
    }

    /// Like [`Self::read`], but waits until the copies are complete.
    pub(super) fn read_when_copied(
        shared: &'a Arc<Shared>,
        run: &'a StoppedRun<'a>,
    ) -> io::Result<Option<Self>> {
        let list = Self::read(shared, run)?;
        shared.observed_runs.copying.wait_for_job(run.job);
        Ok(list)
    }

    /// Returns the earliest time of a file that the run may have written.
    pub(super) fn started_ns(&self) -> i64 {
        self.record.started_ns.map_or(0, |time| time - FILE_CLOCK_LAG_NS)
    }

    pub(super) fn has_rivals(&self) -> bool {
        self.record.has_rivals || self.run.has_unseen_rival
    }

    /// Whether a file was modified after the run's end.
    pub(super) fn is_later(&self, file: &fs::Metadata) -> bool {
        modification_time(file) > self.record.ended_ns
    }

    /// Returns the entry of another run that has written the present version of a file.
    pub(super) fn other_writer(&self, name: &Path) -> Option<&ledger::Entry> {
        let entry = self.ledger.current_entry(&self.places.folder, name)?;
        (entry.job != *self.run.job).then_some(entry)
    }

    /// Returns the entry of a single file or link.
    pub(super) fn listed(&self, name: &Path) -> Option<&Output> {
        let name = encode(name);
        let at = self.record.outputs.binary_search_by(|output| output.path.cmp(&name)).ok()?;
        Some(&self.record.outputs[at]).filter(|output| output.files.is_none())
    }

    /// Returns where each output is now, and the versions that restarts have replaced.
    pub(super) fn entries(&self, is_copying: bool) -> io::Result<Vec<Entry>> {
        let entry = |output: &Output| {
            let is_kept = self.has_copy(output);
            let is_in_folder = match output.files {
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
            let link = output.link.as_deref().map(shown);
            Entry {
                output: Output { path: shown(&output.path), link, is_kept, ..*output },
                custody,
            }
        };
        let mut entries = Vec::from_iter(self.record.outputs.iter().map(entry));
        for directory in restart::directories(&self.logs.join(RESTART_COPIES))? {
            entries.extend(self.replaced_in(&Path::new(RESTART_COPIES).join(directory))?);
        }
        Ok(entries)
    }

    /// Sums up the versions in a directory from before a restart that are no longer outputs.
    fn replaced_in(&self, directory: &Path) -> io::Result<Option<Entry>> {
        let mut sum = Output {
            path: encode(directory),
            files: None,
            link: None,
            size: 0,
            modified_ns: 0,
            writer: Writer::OnlyRun,
            is_kept: true,
        };
        for found in muster_disk::walk_inside(&self.logs.join(directory)) {
            let found = found?;
            let version = (found.metadata.len(), modification_time(&found.metadata));
            let listed = self.listed(&Output::name_at(&found.relative));
            let is_output = listed.is_some_and(|it| (it.size, it.modified_ns) == version);
            if found.metadata.is_file() && !is_output {
                *sum.files.get_or_insert(0) += 1;
                sum.size += version.0;
                sum.modified_ns = sum.modified_ns.max(version.1);
            }
        }
        Ok(sum.files.is_some().then_some(Entry { output: sum, custody: Custody::OnlyCopy }))
    }

    /// Returns the path of an encoded name in the user's folders.
    fn original(&self, name: &str) -> PathBuf {
        self.places.folder.join(decode(name))
    }

    /// Returns the path of a name among the copies.
    pub(super) fn copy(&self, name: &Path) -> PathBuf {
        self.logs.join(KEPT_DIR).join(Output::place_of(name))
    }

    pub(super) fn has_copy(&self, output: &Output) -> bool {
        let copy = self.copy(&decode(&output.path));
        has_copy(&self.logs.join(KEPT_DIR), output)
            && copy.parent().is_some_and(|it| resolve(it) == it)
    }

    /// Whether a path in the user's folders may be delivered because of the list.
    pub(super) fn may_read(&self, path: &Path) -> bool {
        let path = resolve(path);
        !path.starts_with(self.shared.data.path()) && self.places.may_be_output(&path)
    }

    /// Whether the folder has the run's version of a file or a link.
    pub(super) fn is_intact(&self, output: &Output) -> bool {
        let file = self.original(&output.path);
        if output.writer == Writer::Contested {
            return false;
        }
        if let Some(target) = &output.link {
            return is_link_to(&file, &self.original(target)) && self.may_read(&file);
        }
        let is_runs = |found: fs::Metadata| {
            let time = modification_time(&found);
            // Another version can have the same size and time, so a copy is preferred after any
            // change. Without one, `chmod` or a new hard link must not make the file lost.
            let is_untouched =
                self.record.last_change_ns.is_none_or(|it| status_time(&found) <= it)
                    || !self.has_copy(output);
            let is_listed =
                found.len() == output.size && time == output.modified_ns && is_untouched;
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
        let name = PathBuf::from(encode(name));
        let is_at = |it: &Output| it.overlaps(&name) && Path::new(&it.path).starts_with(&name);
        self.record.outputs.iter().any(is_at)
    }

    /// Returns where a name led when the run ended, if it passes a link that the run has made.
    pub(super) fn follow_link(&self, name: &Path) -> Option<PathBuf> {
        self.record.outputs.iter().find_map(|output| {
            let target = decode(output.link.as_ref()?);
            Some(target.iter().chain(name.strip_prefix(decode(&output.path)).ok()?).collect())
        })
    }
}
