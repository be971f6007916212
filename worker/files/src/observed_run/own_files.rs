//! Collects the files that a run has written, each from where its version still is.
//!
//! Everything here blocks, and runs with the job's rights.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use muster_folders::outputs::{modification_time, status_time};
use muster_model::observation::{MAX_LISTED, Output, Writer};

use super::list::List;
use super::places::resolve;
use super::searching::{MAX_SEARCHED, search};
use crate::names::{decode, encode, shown};

#[derive(Default)]
pub(super) struct OwnFiles {
    /// By their names.
    pub(super) files: BTreeMap<PathBuf, OwnFile>,
    /// The outputs that are neither in the folder nor among the copies.
    pub(super) lost: Vec<Output>,
}

pub(super) struct OwnFile {
    pub(super) output: Output,
    pub(super) source: PathBuf,
    /// Whether the folder has this version.
    pub(super) is_intact: bool,
}

impl OwnFiles {
    /// Returns the names of the first lost outputs, for the header of an answer.
    pub(super) fn names_of_lost(&self) -> Vec<String> {
        self.lost.iter().take(MAX_LISTED).map(|output| shown(&output.path)).collect()
    }

    /// Whether the present file of a name has replaced an output, or may have.
    pub(super) fn is_lost(&self, name: &Path) -> bool {
        let covers = |output: &Output| name.starts_with(decode(&output.path));
        let after = self.lost.partition_point(|output| decode(&output.path).as_path() <= name);
        self.lost[..after].last().is_some_and(covers)
    }
}

impl List<'_> {
    /// Returns the run's files at or below a name, or else all of them.
    pub(super) fn own_files(&self, name: Option<&Path>) -> io::Result<OwnFiles> {
        let mut own = OwnFiles::default();
        let encoded = name.map(|name| PathBuf::from(encode(name)));
        let wanted = |it: &&Output| encoded.as_deref().is_none_or(|name| it.overlaps(name));
        let outputs = self.record.outputs.iter().filter(wanted);
        for output in outputs.clone().filter(|output| output.files.is_none()) {
            let name = decode(&output.path);
            let is_intact = self.is_intact(output);
            // A copy cannot change during the transfer, but may lack what another replica added.
            let is_final = self.record.has_one_replica || !is_intact || output.link.is_some();
            let source = if is_final && self.has_copy(output) {
                self.copy(&name)
            } else if is_intact {
                self.places.folder.join(&name)
            } else {
                own.lost.push(output.clone());
                continue;
            };
            own.files.insert(name, OwnFile { output: output.clone(), source, is_intact });
        }

        for summary in outputs.filter(|output| output.files.is_some()) {
            let top = decode(&summary.path);
            let found = self.unlisted_files(&top, self.started_ns(), summary.writer)?;
            let is_complete = Some(found.len() as u64) >= summary.files
                && found.values().map(|file| file.output.size).sum::<u64>() >= summary.size;
            if !is_complete && !name.is_some_and(|name| found.contains_key(name)) {
                own.lost.push(summary.clone());
            }
            let is_wanted = |path: &Path| name.is_none_or(|name| path.starts_with(name));
            own.files.extend(found.into_iter().filter(|(path, _)| is_wanted(path)));
        }

        // Of a run without a list, only the times are known. Replicas on other nodes may also have
        // written after the list was made.
        let top = name.unwrap_or(Path::new(""));
        let is_listed =
            self.record.has_one_replica || self.places.copy.is_some() || top.is_absolute();
        if self.record.is_unlisted && name.is_some() || !self.record.is_unlisted && !is_listed {
            let since_ns = if self.record.is_unlisted { self.started_ns() } else { self.listed_ns };
            let is_doubtful =
                self.run.has_unseen_rival || !self.record.is_unlisted && self.has_rivals();
            let writer = if is_doubtful { Writer::Unknown } else { Writer::OnlyRun };
            own.files.extend(self.unlisted_files(top, since_ns, writer)?);
        }
        own.lost.sort_by_cached_key(|output| decode(&output.path));
        Ok(own)
    }

    /// Returns the files at or below a name that were modified between a time and the run's end,
    /// and that neither its list nor another run's has.
    fn unlisted_files(
        &self,
        top: &Path,
        since_ns: i64,
        writer: Writer,
    ) -> io::Result<BTreeMap<PathBuf, OwnFile>> {
        let mut files = BTreeMap::new();
        let directory = self.places.folder.join(top);
        // The summary of files in many directories outside the folder does not say where they are.
        if top == Path::new("/") {
            return Ok(files);
        }
        for output in self.files_since(&directory, since_ns)? {
            let source = decode(&output.path);
            let inside = source.strip_prefix(&directory).unwrap_or(Path::new(""));
            let name: PathBuf = top.iter().chain(inside).collect();
            if output.modified_ns <= self.record.ended_ns
                && self.listed(&name).is_none()
                && self.other_writer(&name).is_none()
                && self.may_read(&source)
            {
                let output = Output { path: encode(&name), writer, ..output };
                files.insert(name, OwnFile { output, source, is_intact: true });
            }
        }
        Ok(files)
    }

    /// Whether a file that the list lacks is the run's nevertheless. A search misses what native
    /// code writes in a hidden directory, or copies with its old time.
    pub(super) fn is_unlisted_output(&self, name: &Path, file: &Metadata) -> bool {
        let during = self.started_ns()..=self.record.ended_ns;
        [modification_time(file), status_time(file)].iter().any(|time| during.contains(time))
            && !self.has_rivals()
            && self.other_writer(name).is_none()
            && self.may_read(&self.places.folder.join(name))
    }

    /// Returns the files at or below an absolute path that were modified at a time or later. They
    /// have absolute names.
    pub(super) fn files_since(&self, path: &Path, since_ns: i64) -> io::Result<Vec<Output>> {
        let mut paths = vec![resolve(path)];
        if path.is_dir() {
            let found = search(self.shared, path, since_ns, MAX_SEARCHED)?.files;
            paths = found.iter().map(|file| path.join(file)).collect();
        }
        let file = |path: PathBuf| {
            let found = fs::metadata(&path).ok().filter(Metadata::is_file)?;
            let modified_ns = Some(modification_time(&found)).filter(|time| *time >= since_ns)?;
            Some(Output {
                path: encode(&path),
                files: None,
                link: None,
                size: found.len(),
                modified_ns,
                writer: Writer::Unknown,
                is_kept: false,
            })
        };
        Ok(paths.into_iter().filter_map(file).collect())
    }
}
