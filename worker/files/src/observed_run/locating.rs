//! Finds the files that a run has written in the user's folders, for every reader after its end.
//!
//! A reader gets the run's own version of each file that the run has written at the path. With a
//! plain name, it also gets the other files there, except those that a later run has written.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use muster_folders::is_project;
use muster_folders::outputs::{RESTART_COPIES, RunFiles};
use muster_model::observation::{MAX_LISTED, OUTSIDE_FOLDER, OtherRuns, Output, Writer};
use muster_models::RunSource;
use muster_outputs::in_place::{Doubt, Entry, Refusal, Unwritten, summarize_entries};
use muster_privileges::access_files;
use muster_proto::v1 as wire;
use serde::{Deserialize, Serialize};

use super::Shared;
use super::ledger::OtherRun;
use super::list::List;
use super::outputs::names_of;
use super::own_files::OwnFiles;
use super::places::resolve;
use crate::StoppedRun;
use crate::names::{decode, some_names};
use crate::saved::KEPT_DIR;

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
    /// It can take a part of the files and then fail, and prefers copies, which cannot change.
    Download,
    /// It prefers the folder, which needs no transfer.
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
    shared: &Arc<Shared>,
    run: &StoppedRun<'_>,
    path: Option<&Path>,
) -> io::Result<RunFiles> {
    let files = match path {
        Some(path) => find_path(shared, run, path, Reader::Download).map_err(io::Error::other)?,
        None => {
            let list = List::read_when_copied(shared, run)?;
            let all = || list.as_ref().map(List::all_files).transpose();
            access_files(run.folder.rights.as_ref(), all)??
        }
    };
    Ok(files.unwrap_or_default())
}

/// Decides where a replica gets a path of a run. Blocks.
pub(crate) fn find_mounted(
    shared: &Arc<Shared>,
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
    shared: &Arc<Shared>,
    run: &StoppedRun<'_>,
    path: &Path,
    reader: Reader,
) -> Result<Option<RunFiles>, Error> {
    let rights = run.folder.rights.as_ref();
    let asked = path.strip_prefix(".").ok().filter(|rest| !rest.is_empty()).unwrap_or(path);
    if asked.starts_with(RESTART_COPIES) && is_plain(asked) {
        let saved = resolve(&shared.data.logs_of(run.job)).join(asked);
        // The job can put links there.
        let is_saved = || saved.exists() && resolve(&saved) == saved;
        let is_in_workspace = || run.folder.sent.is_some() && run.folder.path.join(asked).exists();
        if access_files(rights, || is_saved() && !is_in_workspace())? {
            return Ok(Some(RunFiles { source: Some(saved), ..RunFiles::default() }));
        }
    }

    let Some(list) = List::read_when_copied(shared, run)? else {
        // A drain may have moved the logs, which have the list, elsewhere than a private workspace.
        let is_needed = run.is_reported && !access_files(rights, || is_private(run, path))?;
        return if is_needed { Err(no_list().into()) } else { Ok(None) };
    };
    let Some(name) = access_files(rights, || list.name_of(path))? else { return Ok(None) };
    access_files(rights, || Request::new(&list, asked, &name, reader).locate())?.map(Some)
}

/// See [`crate::Files::outputs_of_run`].
pub(crate) fn list_outputs(shared: &Arc<Shared>, run: &StoppedRun<'_>) -> io::Result<Vec<Entry>> {
    let list = List::read(shared, run)?;
    let is_copying = shared.observed_runs.copying.has_job(run.job);
    let Some(list) = list else {
        let logs = shared.data.logs_of(run.job);
        let has_copies =
            logs.join(KEPT_DIR).try_exists()? || logs.join(RESTART_COPIES).try_exists()?;
        return if has_copies || is_copying { Err(no_list()) } else { Ok(Vec::new()) };
    };
    let entries = access_files(run.folder.rights.as_ref(), || list.entries(is_copying))??;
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
    /// Returns every output that still exists, and names the others.
    fn all_files(&self) -> io::Result<RunFiles> {
        let mut own = self.own_files(None)?;
        own.files.retain(|name, _| !self.has_private_file(&Output::place_of(name)));
        own.lost.retain(|it| !self.has_private_file(&Output::place_of(&decode(&it.path))));

        let mut files = RunFiles::default();
        let doubtful = own.files.values().map(|it| &it.output).filter(|it| !it.writer.is_own());
        let warning = names_of(doubtful).map(|names| format!("{names} {}", Doubt::UnknownWriter));
        files.header.warning = warning.unwrap_or_default();
        files.header.lost = own.names_of_lost();
        let sources = own.files.into_iter();
        files.in_place = sources.map(|(name, it)| (Output::place_of(&name), it.source)).collect();
        Ok(files)
    }

    /// Whether a private workspace has a file of its own at a path, which is then listed there.
    fn has_private_file(&self, place: &Path) -> bool {
        let workspace = &self.run.folder.path;
        let is_inside = |path: PathBuf| path.starts_with(resolve(workspace));
        self.run.folder.sent.is_some() && workspace.join(place).canonicalize().is_ok_and(is_inside)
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
}

/// A path that is asked of a run. Its methods block, and run with the job's rights.
struct Request<'a> {
    list: &'a List<'a>,
    asked: &'a Path,
    /// The name of the path in the list.
    name: &'a Path,
    /// Its absolute path in the user's folders.
    live: PathBuf,
    reader: Reader,
    /// Whether the reader finds `live` by itself.
    is_reached: bool,
    /// Whether it is outside the folder. It may then be a home, of which only outputs are wanted.
    is_outside: bool,
    is_searchable: bool,
}

impl<'a> Request<'a> {
    fn new(list: &'a List<'a>, asked: &'a Path, name: &'a Path, reader: Reader) -> Self {
        let live = list.places.folder.join(name);
        let found = resolve(&list.run.folder.path.join(asked));
        let is_reached = is_plain(asked) && found == resolve(&live);
        let is_outside = name.is_absolute() && !is_reached;
        let is_searchable = !(is_outside && live.is_dir())
            || !asked.starts_with(OUTSIDE_FOLDER) && is_project(&live);
        Self { list, asked, name, live, reader, is_reached, is_outside, is_searchable }
    }

    fn refuse(&self, refusal: Refusal) -> Error {
        Error::Refused { path: self.asked.to_owned(), refusal }
    }

    fn has_files_since(&self, time_ns: i64) -> io::Result<bool> {
        Ok(self.is_searchable && !self.list.files_since(&self.live, time_ns)?.is_empty())
    }

    /// Returns the other runs that have written present files here, up to a time.
    fn other_runs(&self, until_ns: i64) -> Vec<OtherRun<'a>> {
        let List { ledger, run, places, .. } = self.list;
        if self.name.as_os_str().is_empty() {
            return Vec::new();
        }
        ledger.other_runs(run.job, &places.folder, self.name, until_ns)
    }

    fn locate(&self) -> Result<RunFiles, Error> {
        let list = self.list;
        let own = list.own_files(Some(self.name))?;
        if let Some(lost) = own.lost.iter().max_by_key(|output| output.size)
            && (own.files.is_empty() || self.reader == Reader::Mount)
        {
            let is_contested = lost.writer == Writer::Contested;
            let refusal = if is_contested { Refusal::Contested } else { Refusal::Overwritten };
            let is_asked = decode(&lost.path) == self.name;
            let path = if is_asked { self.asked.to_owned() } else { decode(&lost.path) };
            return Err(Error::Refused { path, refusal });
        }
        if own.files.is_empty() {
            return self.locate_unwritten();
        }
        if list.record.is_unlisted
            && list.run.other_runs == OtherRuns::Refused
            && self.has_files_since(list.record.ended_ns + 1)?
        {
            return Err(self.refuse(Refusal::LaterWriter));
        }

        let mut files = RunFiles::default();
        let outputs = own.files.values().map(|file| &file.output);
        let largest = outputs.clone().max_by_key(|output| (output.size, output.modified_ns));
        files.header.written_ns = largest.map_or(0, |output| output.modified_ns);
        files.header.lost = own.names_of_lost();

        let mut doubts = Vec::new();
        if outputs.clone().any(|output| !output.writer.is_own()) {
            doubts.push(Doubt::UnknownWriter);
        }
        let is_intact = own.lost.is_empty() && own.files.values().all(|file| file.is_intact);
        let is_directory = !own.files.contains_key(self.name);
        if !is_intact && (is_directory || self.reader == Reader::Mount) && own.lost.is_empty() {
            doubts.push(Doubt::Copied);
        }
        match own.files.get(self.name) {
            Some(_) if is_intact && self.is_reached && self.reader == Reader::Mount => {}
            Some(file) => files.source = Some(file.source.clone()),
            None => self.select_in_directory(own, is_intact, &mut files, &mut doubts)?,
        }
        files.header.warning = self.warning(&doubts);
        Ok(files)
    }

    /// Selects the run's files in a directory, and those of the others that the reader gets too.
    fn select_in_directory(
        &self,
        own: OwnFiles,
        is_intact: bool,
        files: &mut RunFiles,
        doubts: &mut Vec<Doubt>,
    ) -> io::Result<()> {
        let list = self.list;
        let is_plain_name = list.run.other_runs == OtherRuns::Accepted;
        let inside = |name: &Path| name.strip_prefix(self.name).unwrap_or(name).to_owned();
        let mut selected = BTreeMap::new();
        let mut left_out = Vec::new();
        let mut has_later_files = false;
        if self.is_outside && self.is_searchable {
            let changed = list.files_since(&self.live, list.started_ns())?.into_iter();
            let during = changed.filter(|file| file.modified_ns <= list.record.ended_ns);
            let unlisted = during.filter(|file| !own.files.contains_key(&decode(&file.path)));
            doubts.extend(names_of(&Vec::from_iter(unlisted)).map(Doubt::Unobserved));
        } else if !self.is_outside && self.live.is_dir() {
            for entry in muster_disk::walk_inside(&self.live) {
                let entry = entry?;
                let name = self.name.join(&entry.relative);
                // Outputs may be named through this link.
                let next =
                    own.files.range::<Path, _>((Bound::Included(&*name), Bound::Unbounded)).next();
                if entry.metadata.is_dir() || next.is_some_and(|(own, _)| own.starts_with(&name)) {
                    continue;
                }
                let is_of_later_run =
                    list.other_writer(&name).is_some_and(|it| it.modified_ns >= list.started_ns());
                let is_wanted = !own.is_lost(&name)
                    && if is_plain_name {
                        !is_of_later_run
                    } else {
                        list.is_unlisted_output(&name, &entry.metadata)
                    };
                if is_wanted {
                    has_later_files |= list.is_later(&entry.metadata);
                    selected.insert(entry.relative, entry.path);
                } else {
                    left_out.push(name);
                }
            }
        }

        if is_plain_name && !self.is_outside {
            let others = self.other_runs(list.started_ns() - 1);
            if !others.is_empty() {
                let described = others.iter().map(|other| other.describe(true));
                doubts.push(Doubt::OtherRunsFiles(Vec::from_iter(described).join(", ")));
            }
            files.header.other_runs = others.into_iter().map(to_wire).collect();
        }
        doubts.extend(has_later_files.then_some(Doubt::LaterFiles));
        let is_whole = is_intact && left_out.is_empty() && !self.is_outside;
        if !left_out.is_empty() && own.lost.is_empty() {
            doubts.push(Doubt::LeftOut(some_names(&left_out)));
        }

        if !is_whole {
            selected.extend(own.files.into_iter().map(|(name, it)| (inside(&name), it.source)));
            files.in_place = selected;
        }
        if !(is_whole && self.is_reached) {
            let top = if self.live.is_dir() { self.live.clone() } else { list.copy(self.name) };
            files.source = Some(top);
        }
        Ok(())
    }

    /// Decides about a path at which the run is not known to have written anything.
    fn locate_unwritten(&self) -> Result<RunFiles, Error> {
        let list = self.list;
        let others = self.other_runs(i64::MAX);
        let exists = self.live.exists();
        let is_older = exists
            && self.is_searchable
            && list.record.started_ns.is_some()
            && !self.has_files_since(list.started_ns())?;
        let unwritten = Unwritten {
            has_later_files: self.has_files_since(list.record.ended_ns + 1)?,
            other_runs: others.iter().map(|other| other.describe(self.live.is_dir())).collect(),
            has_rival_files: list.has_rivals() && exists && !is_older,
        };
        let is_whole_folder = self.name.as_os_str().is_empty();
        let policy = if is_whole_folder { OtherRuns::Accepted } else { list.run.other_runs };
        let doubt = unwritten.decide(policy).map_err(|refusal| self.refuse(refusal))?;
        if self.is_outside && self.live.is_dir() {
            return Err(self.refuse(Refusal::NoOutputs));
        }

        let mut files = RunFiles::default();
        files.header.warning = self.warning(&[doubt]);
        files.header.has_no_own_files = unwritten.has_later_files || !others.is_empty() || is_older;
        files.header.other_runs = others.into_iter().map(to_wire).collect();
        let is_readable = exists && list.may_read(&self.live);
        files.source = (!self.is_reached && is_readable).then(|| self.live.clone());
        Ok(files)
    }

    fn warning(&self, doubts: &[Doubt]) -> String {
        let sentences = doubts.iter().map(|doubt| format!("{} {doubt}", self.asked.display()));
        Vec::from_iter(sentences).join("; ")
    }
}

fn to_wire(OtherRun { entry, paths }: OtherRun<'_>) -> wire::OtherRun {
    wire::OtherRun { uid: entry.job.to_string(), name: entry.run_name(), paths }
}

/// Whether a path stays below the directory in which it starts, unless that has links.
fn is_plain(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

fn has_parent(path: &Path) -> bool {
    path.components().any(|part| part == Component::ParentDir)
}
