//! Finds the files that a run has written in the user's folders, for every reader after its end.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use muster_folders::is_project;
use muster_folders::outputs::{RunFiles, modification_time};
use muster_model::observation::{MAX_LISTED, OUTSIDE_FOLDER, OtherRuns, Output, Writer};
use muster_outputs::in_place::{
    Custody, Doubt, Entry, FILE_CLOCK_LAG_NS, Finding, Source, summarize_entries,
};
use muster_privileges::access_files;
use muster_proto::v1 as wire;

use super::Shared;
use super::copies::{KEPT_DIR, has_copy};
use super::ledger::{Ledger, OtherRun};
use super::outputs::{Record, is_version, names_of};
use super::places::{Places, resolve};
use super::searching::{MAX_SEARCHED, search};
use crate::runtime::StoppedRun;

/// See [`crate::runtime::Runtime::files_of_run`].
pub(crate) fn find_files(
    shared: &Shared,
    run: &StoppedRun<'_>,
    path: Option<&Path>,
) -> io::Result<RunFiles> {
    shared.observed_runs.copying.wait_for_job(run.job);
    let is_private = run.folder.sent.is_some();
    let Some(list) = List::read(shared, run)? else {
        // A drain may have moved the logs, which have the list, elsewhere than a private workspace.
        let is_needed = run.is_reported && !is_private && path.is_some();
        return if is_needed { Err(no_list()) } else { Ok(RunFiles::default()) };
    };
    let rights = run.folder.rights.as_ref();
    match path {
        None => access_files(rights, || list.all_files()),
        Some(path) => match access_files(rights, || list.name_of(path))? {
            None => Ok(RunFiles::default()),
            Some(name) => {
                let ledger = Ledger::read(&shared.data, &list.folder)?;
                access_files(rights, || list.locate(path, &name, &ledger))?
            }
        },
    }
}

/// See [`crate::runtime::Runtime::outputs_of_run`].
pub(crate) fn list_outputs(shared: &Shared, run: &StoppedRun<'_>) -> io::Result<Vec<Entry>> {
    let is_copying = shared.observed_runs.copying.has_job(run.job);
    let list = List::read(shared, run)?.ok_or_else(no_list)?;
    let entries = access_files(run.folder.rights.as_ref(), || list.entries(is_copying))?;
    Ok(summarize_entries(entries, MAX_LISTED))
}

fn no_list() -> io::Error {
    io::Error::other("the node no longer has the list of the run's outputs")
}

/// The list of a run's outputs. Its methods block, and run with the job's rights.
struct List<'a> {
    shared: &'a Shared,
    run: &'a StoppedRun<'a>,
    /// Its end is that of the last replica.
    record: Record,
    /// The directory from which the run was submitted, without links.
    folder: PathBuf,
    kept: PathBuf,
}

impl<'a> List<'a> {
    /// Returns `None` unless this node knows when the run has ended.
    fn read(shared: &'a Shared, run: &'a StoppedRun<'a>) -> io::Result<Option<Self>> {
        let logs = shared.data.logs_of(run.job);
        let read = || (Record::read(&logs), resolve(run.submitted));
        let (record, folder) = access_files(run.folder.rights.as_ref(), read)?;
        let is_latest = |it: &Record| run.is_reported || Some(it.generation) == run.generation;
        let Some(mut record) = record?.filter(is_latest) else { return Ok(None) };
        if !record.has_one_replica {
            let Some(ended) = run.ended else { return Ok(None) };
            record.ended_ns = record.ended_ns.max(ended.0.cast_signed().saturating_mul(1_000_000));
        }
        if run.has_unseen_rival {
            for output in &mut record.outputs {
                output.writer = output.writer.max(Writer::Unknown);
            }
        }
        Ok(Some(Self { shared, run, record, folder, kept: logs.join(KEPT_DIR) }))
    }

    fn entries(&self, is_copying: bool) -> Vec<Entry> {
        let entry = |output: &Output| {
            let is_kept = has_copy(&self.kept, output);
            let is_in_folder = output.writer != Writer::Contested
                && match output.files {
                    Some(_) => self.folder.join(&output.path).exists(),
                    None => self.is_intact(output),
                };
            let custody = match (is_kept, is_in_folder) {
                (true, true) => Custody::Kept,
                (true, false) => Custody::OnlyCopy,
                (false, _) if is_copying && output.is_kept => Custody::Copying,
                (false, true) => Custody::OnlyFolder,
                (false, false) => Custody::Lost,
            };
            Entry { output: Output { is_kept, ..output.clone() }, custody }
        };
        self.record.outputs.iter().map(entry).collect()
    }

    /// Whether the folder has the run's version of a file.
    fn is_intact(&self, output: &Output) -> bool {
        let file = self.folder.join(&output.path);
        // Another replica may have written it later.
        let is_rewritten = |time| output.modified_ns < time && time <= self.record.ended_ns;
        is_version(&file, output.size, output.modified_ns)
            || fs::symlink_metadata(&file).is_ok_and(|it| is_rewritten(modification_time(&it)))
    }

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
            let original = self.folder.join(&output.path);
            // A copy cannot change during the transfer, but may lack what another replica added.
            let is_last = self.record.has_one_replica || custody == Custody::OnlyCopy;
            let source =
                if custody.has_copy() && is_last { self.kept.join(&place) } else { original };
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

    fn has(&self, name: &Path) -> bool {
        let is_at = |it: &Output| it.overlaps(name) && Path::new(&it.path).starts_with(name);
        self.record.outputs.iter().any(is_at)
    }

    /// Returns the name in the list for a path that was asked for. Returns `None` if the list does
    /// not decide about it: it is in a private workspace, or is outside and not the run's.
    fn name_of(&self, path: &Path) -> Option<PathBuf> {
        let asked: PathBuf = path.components().filter(|it| *it != Component::CurDir).collect();
        let asked = Some(Output::name_at(&asked)).filter(|it| self.has(it)).unwrap_or(asked);
        let workspace = &self.run.folder.path;
        let copy = self.run.folder.sent.is_some().then_some(workspace.as_path());
        // A link such as `latest.pt` stands for its target.
        let live = resolve(&workspace.join(&asked));
        if copy.is_some_and(|copy| resolve(copy).parent().is_some_and(|it| live.starts_with(it))) {
            // The user may have deleted a folder that was shared.
            return (!live.exists() && self.has(&asked)).then_some(asked);
        }
        if self.has(&asked) {
            return Some(asked);
        }

        let name = match live.strip_prefix(&self.folder) {
            Ok(inside) => inside.to_owned(),
            Err(_) if self.has(&live) => live,
            Err(_) => Places::find(&self.folder, copy).name_of(&live),
        };
        (is_plain(path) || self.has(&name)).then_some(name)
    }

    fn locate(&self, asked: &Path, name: &Path, ledger: &Ledger) -> io::Result<RunFiles> {
        let live = self.folder.join(name);
        let copy = self.kept.join(Output::place_of(name));
        // A directory outside the folder may be a home, of which only the outputs are wanted.
        let is_place = asked.strip_prefix(".").unwrap_or(asked).starts_with(OUTSIDE_FOLDER);
        let is_outside = name.is_absolute() && (is_place || !is_plain(asked));
        let is_only_listed = is_outside && live.is_dir() && (is_place || !is_project(&live));
        let has_later_files =
            !is_only_listed && !self.files_since(&live, self.record.ended_ns + 1)?.is_empty();
        let written = self.written_at(name, &live)?;
        let is_intact = |output: &Output| match output.files {
            Some(_) => !has_later_files,
            None => self.is_intact(output),
        };
        let changed = Vec::from_iter(written.iter().filter(|it| !is_intact(it)));
        let exists = |output: &&Output| self.folder.join(&output.path).exists();

        let is_whole_folder = name.as_os_str().is_empty();
        let mut others = Vec::new();
        if !is_whole_folder {
            others = ledger.other_runs(self.run.job, &self.folder, name);
        }
        let is_directory = live.is_dir() || copy.is_dir();
        let describe = |OtherRun { entry, paths }: &OtherRun<'_>| {
            let run = entry.describe_run();
            if is_directory { format!("{run} ({})", paths.join(", ")) } else { run }
        };
        let finding = Finding {
            written: written.iter().collect(),
            replaced: changed.iter().copied().filter(exists).collect(),
            changed,
            is_directory,
            has_later_files,
            other_runs: others.iter().map(describe).collect(),
            policy: if is_whole_folder { OtherRuns::Accepted } else { self.run.other_runs },
            is_summarized: self.record.outputs.len() > MAX_LISTED,
        };

        let shown = asked.display();
        let decided = finding.decide().map_err(|it| io::Error::other(format!("{shown} {it}")));
        let (source, doubt) = decided?;
        let mut files = RunFiles::default();
        files.header.warning = doubt.map(|doubt| format!("{shown} {doubt}")).unwrap_or_default();
        let largest = written.iter().max_by_key(|it| (it.size, it.modified_ns));
        files.header.written_ns = largest.map_or(0, |it| it.modified_ns);
        if source == Source::Copies || is_outside && written.iter().all(|it| it.is_kept) {
            if is_outside
                && !is_only_listed
                && let Some(names) = names_of(&self.unlisted_files(&live)?)
            {
                let separator = if files.header.warning.is_empty() { "" } else { "; " };
                files.header.warning = format!(
                    "{}{separator}{shown} is copied without {names}, which changed during the run; \
                     outside its folder, only what Python opens counts as a run's output",
                    files.header.warning
                );
            }
            files.source = Some(copy);
            return Ok(files);
        }
        if is_only_listed {
            return Err(io::Error::other(format!(
                "not all outputs in {shown} have a copy; name one of its files, or copy all \
                 outputs with `muster cp job://RUN DIRECTORY`"
            )));
        }

        files.header.has_no_own_files = written.is_empty()
            && (has_later_files || !others.is_empty() || self.is_older_than_run(&live)?);
        for OtherRun { entry, paths } in others {
            let uid = entry.job.to_string();
            files.header.other_runs.push(wire::OtherRun { uid, name: entry.run_name(), paths });
        }
        let is_reached = is_plain(asked) && self.run.folder.path.join(asked).exists();
        files.source = (!is_reached && live.exists()).then_some(live);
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
        Ok(outputs.map(|it| Output { is_kept: has_copy(&self.kept, it), ..it.clone() }).collect())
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
