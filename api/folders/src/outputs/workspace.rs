//! The files that one node has of a job. Everything here blocks, and runs with the job's rights.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use muster_outputs::versions::{Kind, is_plain};
use muster_outputs::{Area, Class, Location, PARENT_FOLDER, TMP_FOLDER};
use rustix::fs::{Mode, OFlags};

use super::scan::{CopyRecords, Found, Scan, Vanished};
use super::{join, with_path};
use crate::{EntryKind, tree};

/// A link in the folder of a repetition, to the directory in which it starts. Readers see its files
/// from there, as they see those of the run that it repeats.
pub const START_LINK: &str = ".muster-start";

/// The places in which a node has the files of a job.
#[derive(Debug)]
pub struct Workspace {
    /// The directory in which the job runs.
    pub folder: PathBuf,
    /// `None` if the job runs in a folder that the node shares with the user.
    pub copy: Option<CopyRecords>,
    /// What the job's replicas have left in their private `/tmp`.
    pub tmp: Option<PathBuf>,
}

/// The part of a workspace that a reader has asked for.
#[derive(Debug)]
pub struct Selection<'w> {
    workspace: &'w Workspace,
    /// `None` for everything that the job has written.
    path: Option<SelectedPath>,
    /// See [`super::RunFiles::in_place`].
    in_place: BTreeMap<PathBuf, PathBuf>,
    /// The rule for the entries below `path`.
    vanished: Vanished,
}

#[derive(Debug)]
struct SelectedPath {
    /// The absolute path, without links if it exists.
    source: PathBuf,
    is_found: bool,
    /// Where it is, if it is among the files that the node keeps for the job.
    location: Option<Location>,
}

impl Workspace {
    /// Selects a path, or else everything that the job has written. If the path is a link, this
    /// selects its target.
    ///
    /// # Errors
    /// If the path leads out of what the node keeps, or cannot be examined.
    pub fn select(&self, path: Option<&Path>) -> io::Result<Selection<'_>> {
        let Some(path) = path else { return Ok(self.selection(None)) };
        let path = &self.without_parent_steps(path);
        let is_allowed = |part| matches!(part, Component::Normal(_) | Component::CurDir);
        if !path.components().all(is_allowed) {
            return Err(io::Error::other(format!(
                "{} must be a path in the folder that the job runs in; copy a volume's files \
                 from pvc://CLAIM/PATH, and others with `muster exec JOB -- tar -cf - PATH` while \
                 the job runs",
                path.display()
            )));
        }

        let path: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
        let named = self.stored(self.named(&path));
        let Some(directory) = self.directory_of(named.area) else {
            let missing =
                SelectedPath { source: PathBuf::new(), is_found: false, location: Some(named) };
            return Ok(self.selection(Some(missing)));
        };

        let absolute = join(directory, &named.path);
        let selected = match fs::canonicalize(&absolute) {
            Ok(source) => SelectedPath { location: self.locate(&source), source, is_found: true },
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                let is_kept = self.copy.is_some() || named.area == Area::Tmp;
                let location = is_kept.then_some(named);
                SelectedPath { source: absolute, is_found: false, location }
            }
            Err(error) => return Err(with_path(&absolute)(error)),
        };
        Ok(self.selection(Some(selected)))
    }

    /// Spells a path that begins with `..` as a listing shows it, if the node keeps that place.
    fn without_parent_steps(&self, path: &Path) -> PathBuf {
        let mut parts = path.components().filter(|part| *part != Component::CurDir).peekable();
        let steps = std::iter::from_fn(|| parts.next_if_eq(&Component::ParentDir)).count();
        let start = self.start().unwrap_or(Path::new(""));
        let depth = start.iter().count();
        if steps == 0 || steps > depth + 1 || self.copy.is_none() {
            return path.to_owned();
        }
        let above = start.components().take(depth.saturating_sub(steps));
        Path::new(PARENT_FOLDER).components().chain(above).chain(parts).collect()
    }

    /// Selects an absolute path that is not in the workspace, such as the copy of an output.
    pub(super) fn select_source(&self, source: &Path) -> io::Result<Selection<'_>> {
        let source = fs::canonicalize(source).map_err(with_path(source))?;
        Ok(self.selection(Some(SelectedPath { source, is_found: true, location: None })))
    }

    fn selection(&self, path: Option<SelectedPath>) -> Selection<'_> {
        Selection { workspace: self, path, in_place: BTreeMap::new(), vanished: Vanished::Skip }
    }

    /// Removes a file, a link or a directory that the node keeps for the job, if it has it.
    ///
    /// # Errors
    /// If the path is in a directory that the job shares with the user, or cannot be removed.
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        let refused =
            || io::Error::other(format!("{} is not an output of the job", path.display()));
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(refused)?;
        let Some(parent) = self.select(Some(parent))?.path.filter(|it| it.is_found) else {
            return Ok(());
        };
        let target = parent.source.join(name);
        if parent.location.is_none() || fs::canonicalize(&self.folder).is_ok_and(|it| it == target)
        {
            return Err(refused());
        }
        muster_disk::remove_tree(&target)
    }

    /// Reads a path as a listing shows it. An entry of a copy wins over the name of an area. In the
    /// user's folder, such an entry has been fetched from some run.
    fn named(&self, path: &Path) -> Location {
        if let Ok(inside) = path.strip_prefix(TMP_FOLDER)
            && self.copy.is_none()
            && self.tmp.is_some()
        {
            return Location { area: Area::Tmp, path: inside.to_owned() };
        }
        for (name, area) in [(PARENT_FOLDER, Area::Parent), (TMP_FOLDER, Area::Tmp)] {
            if let Ok(inside) = path.strip_prefix(name)
                && self.folder.join(name).symlink_metadata().is_err()
            {
                return Location { area, path: inside.to_owned() };
            }
        }
        Location { area: Area::Folder, path: path.to_owned() }
    }

    fn start(&self) -> Option<&Path> {
        match self.copy.as_ref()?.sent.as_ref()?.get(Path::new(START_LINK))? {
            EntryKind::Link(target) => Some(Path::new(target)).filter(|start| is_plain(start)),
            _ => None,
        }
    }

    /// Returns where readers see an entry. With a [`START_LINK`], the rest of the folder is in the
    /// parent area.
    fn seen(&self, location: Location) -> Location {
        match self.start().map(|start| location.path.strip_prefix(start)) {
            Some(Ok(inside)) if location.area == Area::Folder => {
                Location { area: Area::Folder, path: inside.to_owned() }
            }
            Some(_) if location.area == Area::Folder => Location { area: Area::Parent, ..location },
            _ => location,
        }
    }

    /// Reverses [`Self::seen`]. The coordinator names models and checkpoints from the top of the
    /// folder, so such a path is accepted too.
    fn stored(&self, location: Location) -> Location {
        let Some(start) = self.start() else { return location };
        let has = |path: &Path| self.folder.join(path).symlink_metadata().is_ok();
        let path = &location.path;
        match location.area {
            Area::Folder if has(&start.join(path)) || !(path.starts_with(start) || has(path)) => {
                Location { area: Area::Folder, path: join(start, path) }
            }
            Area::Parent if has(path) => Location { area: Area::Folder, ..location },
            _ => location,
        }
    }

    fn directory_of(&self, area: Area) -> Option<&Path> {
        match area {
            Area::Folder => Some(&self.folder),
            Area::Parent => self.copy.as_ref().and(self.folder.parent()),
            Area::Tmp => self.tmp.as_deref(),
        }
    }

    /// Returns the location of a path without links.
    fn locate(&self, source: &Path) -> Option<Location> {
        for area in [Area::Folder, Area::Parent, Area::Tmp] {
            if (area == Area::Tmp || self.copy.is_some())
                && let Some(directory) = self.directory_of(area)
                && let Ok(directory) = fs::canonicalize(directory)
                && let Ok(inside) = source.strip_prefix(directory)
            {
                return Some(Location { area, path: inside.to_owned() });
            }
        }
        None
    }

    /// Returns the copy's parent directory and its records.
    fn copy_root(&self) -> Option<(&Path, &CopyRecords)> {
        self.folder.parent().zip(self.copy.as_ref())
    }
}

impl Selection<'_> {
    pub(super) fn with_files_in_place(self, in_place: BTreeMap<PathBuf, PathBuf>) -> Self {
        Self { in_place, ..self }
    }

    /// Makes [`Self::scan`] fail if an entry below the selected path vanishes meanwhile.
    pub(super) fn require_all(self) -> Self {
        Self { vanished: Vanished::Fail, ..self }
    }

    /// Whether the node has the path that was selected.
    pub fn is_found(&self) -> bool {
        self.path.as_ref().is_none_or(|path| path.is_found)
    }

    /// Returns the path under which other nodes may have more of the selected files.
    pub(super) fn resolved(&self) -> Option<PathBuf> {
        Some(self.workspace.seen(self.path.as_ref()?.location.clone()?).shown())
    }

    /// Visits the selected entries, each directory before its own.
    ///
    /// # Errors
    /// If a directory cannot be read, or `visit` fails.
    pub fn scan(&self, visit: &mut dyn FnMut(Location, Found) -> io::Result<()>) -> io::Result<()> {
        let Some(selected) = &self.path else { return self.scan_written(visit) };

        let no_records = CopyRecords::default();
        if !self.in_place.is_empty() {
            let path = PathBuf::new();
            let top = Found {
                version: no_records.history.version(&path, Kind::Directory, 0),
                path: path.clone(),
                is_sent: true,
                is_from_job: false,
                mode: fs::metadata(&selected.source)?.mode() & 0o777,
                is_closed: false,
                class: Class::Ordinary,
            };
            visit(Location { area: Area::Folder, path }, top)?;
            return self.scan_in_place(visit);
        }
        let (root, top, records) = match (&selected.location, self.workspace.copy_root()) {
            (Some(Location { area: Area::Folder, path }), Some((root, records))) => {
                (root, join(&records.name, path), records)
            }
            (Some(Location { area: Area::Parent, path }), Some((root, records))) => {
                (root, path.clone(), records)
            }
            _ if selected.is_found => (&*selected.source, PathBuf::new(), &no_records),
            _ => return Ok(()),
        };

        // The copy is not one of the things that were written next to it.
        let hides_copy = top.as_os_str().is_empty() && !records.name.as_os_str().is_empty();
        let scan = Scan { root, top: &top, records, is_wanted: Class::is_output };
        scan.run_with(self.vanished, &mut |found| {
            let is_hidden = hides_copy && found.path.starts_with(&records.name);
            if is_hidden || (!selected.is_found && found.version.kind != Kind::Deleted) {
                return Ok(());
            }
            let path = found.path.strip_prefix(&top).unwrap_or(&found.path).to_owned();
            visit(Location { area: Area::Folder, path }, found)
        })
    }

    fn scan_written(
        &self,
        visit: &mut dyn FnMut(Location, Found) -> io::Result<()>,
    ) -> io::Result<()> {
        let top = Path::new("");
        if let Some((root, records)) = self.workspace.copy_root() {
            Scan { root, top, records, is_wanted: Class::is_output }.run(&mut |found| {
                let location = match found.path.strip_prefix(&records.name) {
                    Ok(inside) => Location { area: Area::Folder, path: inside.to_owned() },
                    Err(_) => Location { area: Area::Parent, path: found.path.clone() },
                };
                let location = self.workspace.seen(location);
                if !found.is_sent || found.is_closed {
                    return visit(location, found);
                }
                match records.superseded.0.get(&found.path).cloned() {
                    Some(version) => visit(location, Found { version, is_sent: false, ..found }),
                    None => Ok(()),
                }
            })?;
        }

        self.scan_in_place(visit)?;

        let records = &CopyRecords::default();
        if let Some(root) = &self.workspace.tmp {
            Scan { root, top, records, is_wanted: Class::is_output }.run(&mut |found| {
                let location = Location { area: Area::Tmp, path: found.path.clone() };
                if found.is_sent { Ok(()) } else { visit(location, found) }
            })?;
        }
        Ok(())
    }

    fn scan_in_place(
        &self,
        visit: &mut dyn FnMut(Location, Found) -> io::Result<()>,
    ) -> io::Result<()> {
        let records = &CopyRecords::default();
        for (place, root) in &self.in_place {
            Scan { root, top: Path::new(""), records, is_wanted: |_| false }.run(&mut |found| {
                let location = Location { area: Area::Folder, path: place.clone() };
                visit(location, Found { is_sent: false, is_from_job: true, ..found })
            })?;
        }
        Ok(())
    }

    /// Returns the absolute path of an entry.
    ///
    /// # Errors
    /// If the node does not have its area.
    pub fn absolute(&self, location: &Location) -> io::Result<PathBuf> {
        let location = self.stored(location);
        Ok(join(self.base(location.area)?, &location.path))
    }

    fn stored(&self, location: &Location) -> Location {
        if self.path.is_some() { location.clone() } else { self.workspace.stored(location.clone()) }
    }

    fn base(&self, area: Area) -> io::Result<&Path> {
        match &self.path {
            Some(selected) => Ok(&selected.source),
            None => self.workspace.directory_of(area).ok_or_else(|| ErrorKind::NotFound.into()),
        }
    }

    /// Opens a regular file, without following a link below the selected path.
    ///
    /// # Errors
    /// If there is none.
    pub fn open(&self, location: &Location) -> io::Result<File> {
        let stored = self.stored(location);
        let (base, inside) = match self.in_place.get(&location.path) {
            Some(source) if location.area == Area::Folder => (source.as_path(), Path::new("")),
            _ if self.path.is_some() && !self.in_place.is_empty() => {
                return Err(ErrorKind::NotFound.into());
            }
            _ => (self.base(stored.area)?, stored.path.as_path()),
        };
        let (directory, path) = match (base.parent(), base.file_name()) {
            (Some(parent), Some(name)) if inside.as_os_str().is_empty() => {
                (parent, Path::new(name))
            }
            _ => (base, inside),
        };
        // The job may enter a directory that it may not list.
        let directory = rustix::fs::open(directory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        tree::open_file(directory.as_fd(), path)
    }
}
