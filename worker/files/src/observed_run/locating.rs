//! Finds the files that a run has written in the user's folders, for every reader after its end.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use muster_folders::is_project;
use muster_folders::outputs::{RunFiles, modification_time};
use muster_model::observation::{MAX_LISTED, OUTSIDE_FOLDER, OtherRuns, Output, Writer};
use muster_models::RunSource;
use muster_outputs::in_place::{
    Custody, Doubt, Entry, FILE_CLOCK_LAG_NS, Finding, Refusal, Source, summarize_entries,
};
use muster_privileges::access_files;
use muster_proto::v1 as wire;
use serde::{Deserialize, Serialize};

use super::Shared;
use super::ledger::{Ledger, OtherRun};
use super::list::List;
use super::outputs::names_of;
use super::places::resolve;
use super::searching::{MAX_SEARCHED, search};
use crate::StoppedRun;

/// What the list of a run's outputs says about a path that a replica mounts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Found {
        source: RunSource,
        warning: Option<String>,
    },
    Refused {
        reason: String,
    },
    /// The node has no list, or the path is not in the user's folders.
    Unlisted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reader {
    Download,
    Mount,
}

/// Why the files of a path are not delivered.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{} {refusal}", path.display())]
    Refused { path: PathBuf, refusal: Refusal },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// See [`crate::Files::files_of_run`].
pub(crate) fn find_files(
    shared: &Shared,
    run: &StoppedRun<'_>,
    path: Option<&Path>,
) -> io::Result<RunFiles> {
    let files = match path {
        Some(path) => find_path(shared, run, path, Reader::Download).map_err(io::Error::other)?,
        None => {
            shared.observed_runs.copying.wait_for_job(run.job);
            let list = List::read(shared, run)?;
            access_files(run.folder.rights.as_ref(), || list.as_ref().map(List::all_files))?
        }
    };
    Ok(files.unwrap_or_default())
}

/// Decides where a replica gets a path of a run. Blocks.
pub(crate) fn find_mounted(
    shared: &Shared,
    run: &StoppedRun<'_>,
    path: &Path,
) -> io::Result<Verdict> {
    match find_path(shared, run, path, Reader::Mount) {
        Ok(Some(files)) => Ok(Verdict::Found {
            source: if files.source.is_some() { RunSource::Node } else { RunSource::Folder },
            warning: Some(files.header.warning).filter(|warning| !warning.is_empty()),
        }),
        Ok(None) => Ok(Verdict::Unlisted),
        Err(Error::Io(error)) => Err(error),
        Err(refusal) => Ok(Verdict::Refused { reason: refusal.to_string() }),
    }
}

/// Returns `None` if the list does not decide about the path.
fn find_path(
    shared: &Shared,
    run: &StoppedRun<'_>,
    path: &Path,
    reader: Reader,
) -> Result<Option<RunFiles>, Error> {
    shared.observed_runs.copying.wait_for_job(run.job);
    let rights = run.folder.rights.as_ref();
    let Some(list) = List::read(shared, run)? else {
        // A drain may have moved the logs, which have the list, elsewhere than a private workspace.
        let is_needed = run.is_reported && !access_files(rights, || is_private(run, path))?;
        return if is_needed { Err(no_list().into()) } else { Ok(None) };
    };
    let Some(name) = access_files(rights, || list.name_of(path))? else { return Ok(None) };
    let ledger = Ledger::read(&shared.data, &list.places.folder)?;
    let asked = path.strip_prefix(".").ok().filter(|rest| !rest.is_empty()).unwrap_or(path);
    access_files(rights, || list.locate(asked, &name, &ledger, reader))?.map(Some)
}

/// See [`crate::Files::outputs_of_run`].
pub(crate) fn list_outputs(shared: &Shared, run: &StoppedRun<'_>) -> io::Result<Vec<Entry>> {
    let is_copying = shared.observed_runs.copying.has_job(run.job);
    let Some(list) = List::read(shared, run)? else {
        let has_copies = shared.data.logs_of(run.job).join(super::copies::KEPT_DIR).try_exists()?;
        return if has_copies || is_copying { Err(no_list()) } else { Ok(Vec::new()) };
    };
    let entries = access_files(run.folder.rights.as_ref(), || list.entries(is_copying))?;
    Ok(summarize_entries(entries, MAX_LISTED))
}

fn no_list() -> io::Error {
    io::Error::other("the node no longer has the list of the run's outputs")
}

/// Whether a path leads to a private workspace, or beside it.
fn is_private(run: &StoppedRun<'_>, path: &Path) -> bool {
    let workspace = &run.folder.path;
    let is_inside = |top: &Path| resolve(&workspace.join(path)).starts_with(top);
    run.folder.sent.is_some() && resolve(workspace).parent().is_some_and(is_inside)
}

impl List<'_> {
    /// Returns every file from where it is intact, and warns of the others.
    fn all_files(&self) -> RunFiles {
        let mut files = RunFiles::default();
        let mut lost = Vec::new();
        let mut summarized = Vec::new();
        let mut doubtful = Vec::new();
        for Entry { output, custody } in self.entries(false) {
            let place = Output::place_of(output.path.as_ref());
            if self.has_private_file(&place) {
                continue;
            }
            // A copy cannot change during the transfer, but may lack what another replica added.
            let is_last = self.record.has_one_replica || custody == Custody::OnlyCopy;
            let is_copy = custody.has_copy() && (is_last || output.link.is_some());
            let source =
                if is_copy { self.copy(&output.path) } else { self.original(&output.path) };
            if custody == Custody::Lost {
                lost.push(output);
            } else if output.files.is_some() {
                summarized.push(output);
            } else {
                files.in_place.insert(place, source);
                doubtful.extend((!output.writer.is_own()).then_some(output));
            }
        }

        let warnings = [
            names_of(&lost).map(|names| format!("{names} changed after the run, and has no copy")),
            names_of(&summarized).map(|names| {
                format!("the smaller files in {names} are too many to list; copy that by its path")
            }),
            names_of(&doubtful).map(|names| format!("{names} {}", Doubt::UnknownWriter)),
        ];
        files.header.warning = Vec::from_iter(warnings.into_iter().flatten()).join("; ");
        files
    }

    /// Whether a private workspace has a file of its own at a path, which is then listed there.
    fn has_private_file(&self, place: &Path) -> bool {
        let workspace = &self.run.folder.path;
        let found = workspace.join(place).canonicalize();
        self.run.folder.sent.is_some() && found.is_ok_and(|it| it.starts_with(resolve(workspace)))
    }

    /// Returns the name in the list for a path that was asked for. Returns `None` if the list does
    /// not decide about it: it is in a private workspace, or is outside and not the run's.
    fn name_of(&self, path: &Path) -> Option<PathBuf> {
        let asked: PathBuf = path.components().filter(|it| *it != Component::CurDir).collect();
        let place = Output::name_at(&asked);
        let asked = if self.has(&place) { place } else { asked };
        let live = resolve(&self.run.folder.path.join(&asked));
        // The user may have deleted a folder that was shared.
        let is_private = is_private(self.run, &asked);
        if is_private && live.exists() {
            return None;
        }
        if let Some(target) = self.follow_link(&asked).filter(|it| !has_parent(it)) {
            return Some(target);
        }
        if is_private || self.has(&asked) {
            return self.has(&asked).then_some(asked);
        }

        // Any other link stands for its present target.
        let name = match live.strip_prefix(&self.places.folder) {
            Ok(inside) => inside.to_owned(),
            Err(_) if self.has(&live) => live,
            Err(_) => self.places.name_of(&live),
        };
        (is_plain(path) || self.has(&name)).then_some(name)
    }

    fn locate(
        &self,
        asked: &Path,
        name: &Path,
        ledger: &Ledger,
        reader: Reader,
    ) -> Result<RunFiles, Error> {
        let live = self.original(name);
        let workspace = &self.run.folder.path;
        let is_reached = is_plain(asked) && resolve(&workspace.join(asked)) == resolve(&live);
        // A directory outside the folder may be a home, of which only the outputs are wanted.
        let is_outside = name.is_absolute() && !is_reached;
        let is_searched = !(is_outside && live.is_dir())
            || !asked.starts_with(OUTSIDE_FOLDER) && is_project(&live);
        let has_later_files =
            is_searched && !self.files_since(&live, self.record.ended_ns + 1)?.is_empty();
        let written = self.written_at(name, &live)?;
        let is_intact = |output: &Output| match output.files {
            Some(_) => !has_later_files,
            None => self.record.is_unlisted || self.is_intact(output),
        };
        let changed = Vec::from_iter(written.iter().filter(|it| !is_intact(it)));
        let exists = |output: &&Output| self.original(&output.path).exists();

        let is_whole_folder = name.as_os_str().is_empty();
        let mut others = Vec::new();
        if !is_whole_folder {
            others = ledger.other_runs(self.run.job, &self.places.folder, name);
        }
        let is_directory = live.is_dir() || self.copy(name).is_dir();
        let describe = |OtherRun { entry, paths }: &OtherRun<'_>| {
            let run = entry.describe_run();
            if is_directory { format!("{run} ({})", paths.join(", ")) } else { run }
        };
        let is_unwritten = written.is_empty() && live.exists();
        let is_older = is_unwritten && is_searched && self.is_older_than_run(&live)?;
        let has_rivals = self.record.has_rivals || self.run.has_unseen_rival;
        let finding = Finding {
            written: written.iter().collect(),
            replaced: changed.iter().copied().filter(exists).collect(),
            changed,
            is_directory,
            has_later_files,
            other_runs: others.iter().map(describe).collect(),
            has_rival_files: has_rivals && is_unwritten && !is_older,
            policy: if is_whole_folder { OtherRuns::Accepted } else { self.run.other_runs },
            is_summarized: self.record.outputs.len() > MAX_LISTED,
        };

        let decided = match reader {
            Reader::Download => finding.decide(),
            Reader::Mount => finding.decide_for_mount(self.run.other_runs),
        };
        let (source, doubt) =
            decided.map_err(|refusal| Error::Refused { path: asked.to_owned(), refusal })?;
        let mut warnings = Vec::from_iter(doubt.map(|it| format!("{} {it}", asked.display())));
        let mut files = RunFiles::default();
        let largest = written.iter().max_by_key(|it| (it.size, it.modified_ns));
        files.header.written_ns = largest.map_or(0, |it| it.modified_ns);
        let mut unlisted = Vec::new();
        if is_outside && is_searched && !written.is_empty() {
            unlisted = self.unlisted_files(&live)?;
        }

        let is_kept = !written.is_empty() && written.iter().all(|it| it.is_kept);
        if source == Source::Copies || is_outside && is_kept {
            let copy = self.copy(name);
            if resolve(&copy) != copy {
                return Err(io::Error::other("a link has replaced the run's copies").into());
            }
            files.source = Some(copy);
        } else {
            files.header.has_no_own_files =
                written.is_empty() && (has_later_files || !others.is_empty() || is_older);
            for OtherRun { entry, paths } in others {
                let uid = entry.job.to_string();
                files.header.other_runs.push(wire::OtherRun { uid, name: entry.run_name(), paths });
            }
            if is_outside && live.is_dir() {
                files.in_place = self.files_outside(asked, &live, &written, &mut unlisted)?;
            }
            let is_readable = !files.in_place.is_empty() || live.exists() && self.may_read(&live);
            files.source = (!is_reached && is_readable).then_some(live);
        }

        warnings.extend(names_of(&unlisted).map(|names| {
            format!(
                "{} is copied without {names}, which changed during the run; outside its folder, \
                 only what Python opens counts as a run's output",
                asked.display()
            )
        }));
        files.header.warning = warnings.join("; ");
        Ok(files)
    }

    /// Returns the originals of the outputs in a directory outside the folder, by their paths in
    /// it. If the list only counts some of them, this takes the `unlisted` files too.
    fn files_outside(
        &self,
        asked: &Path,
        directory: &Path,
        written: &[Output],
        unlisted: &mut Vec<Output>,
    ) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
        let is_summarized = written.iter().any(|it| it.files.is_some());
        let counted = if is_summarized { std::mem::take(unlisted) } else { Vec::new() };
        let mut files = BTreeMap::new();
        for output in written.iter().filter(|it| it.files.is_none()).chain(&counted) {
            let path = self.original(&output.path);
            if let Ok(inside) = path.strip_prefix(directory)
                && self.may_read(&path)
            {
                files.insert(inside.to_owned(), path.clone());
            }
        }
        if files.is_empty() || is_summarized && counted.is_empty() {
            return Err(io::Error::other(format!(
                "the outputs in {} are not all listed; name one of its files or directories, or \
                 copy all outputs with `muster cp job://RUN DIRECTORY`",
                asked.display()
            )));
        }
        Ok(files)
    }

    /// Returns the outputs at or below a name, whose path is `live`.
    fn written_at(&self, name: &Path, live: &Path) -> io::Result<Vec<Output>> {
        if self.record.is_unlisted {
            // All that is known of such a run is when it ran.
            let since_ns = self.record.started_ns.map_or(0, |time| time - FILE_CLOCK_LAG_NS);
            let mut files = self.files_since(live, since_ns)?;
            files.retain(|file| file.modified_ns <= self.record.ended_ns);
            return Ok(files);
        }
        let outputs = self.record.outputs.iter().filter(|output| output.overlaps(name));
        Ok(outputs.map(|it| Output { is_kept: self.has_copy(it), ..it.clone() }).collect())
    }

    /// Returns the files below an absolute path that changed during the run, but are no outputs.
    fn unlisted_files(&self, live: &Path) -> io::Result<Vec<Output>> {
        let Some(started_ns) = self.record.started_ns else { return Ok(Vec::new()) };
        let mut files = self.files_since(live, started_ns)?;
        files.retain(|it| it.modified_ns <= self.record.ended_ns && !self.has(it.path.as_ref()));
        Ok(files)
    }

    /// Whether all files at a path are known to have been there before the run.
    fn is_older_than_run(&self, live: &Path) -> io::Result<bool> {
        let Some(started_ns) = self.record.started_ns else { return Ok(false) };
        Ok(self.files_since(live, started_ns - FILE_CLOCK_LAG_NS)?.is_empty())
    }

    /// Returns the files at or below an absolute path that were modified at a time or later.
    fn files_since(&self, path: &Path, since_ns: i64) -> io::Result<Vec<Output>> {
        let mut paths = vec![resolve(path)];
        if path.is_dir() {
            let found = search(self.shared, path, since_ns, MAX_SEARCHED)?.files;
            paths = found.iter().map(|file| path.join(&file.path)).collect();
        }
        let writer = if self.run.has_unseen_rival { Writer::Unknown } else { Writer::OnlyRun };
        let file = |path: PathBuf| {
            let found = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
            let modified_ns = Some(modification_time(&found)).filter(|time| *time >= since_ns)?;
            let path = path.to_string_lossy().into_owned();
            Some(Output {
                path,
                files: None,
                link: None,
                size: found.len(),
                modified_ns,
                writer,
                is_kept: false,
            })
        };
        Ok(paths.into_iter().filter_map(file).collect())
    }
}

/// Whether a path stays below the directory in which it starts, unless that has links.
fn is_plain(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

fn has_parent(path: &Path) -> bool {
    path.components().any(|part| part == Component::ParentDir)
}
