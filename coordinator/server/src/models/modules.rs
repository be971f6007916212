//! Adds to a step's pickle the modules of the project that it needs, as they were when it ran.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use muster_folders::{Content, Digest, EntryKind, List, Store};
use muster_model::{EnvSource, Uid};
use muster_pickles::{Modules, ends};
use muster_state::State;

use super::ImportError;

/// Files by their paths in a version, with their modes.
pub(super) type Contents = BTreeMap<PathBuf, (Content, u32)>;

/// See `python/scripts/import_project.py`.
const SOURCE_FOLDER_VARIABLE: &str = "MUSTER_PIPELINE_FOLDER";
const PICKLE_ENDINGS: [&str; 5] = ["", "joblib", "pickle", "pkl", "sav"];
/// The first byte of a pickle of protocol 2 or later.
const PROTOCOL_OPCODE: u8 = 0x80;
/// An artifact with more of them is data, not a model.
const MAX_PICKLES: usize = 8;
/// How many parts at each end of a file are searched.
const SEARCHED_PARTS: usize = 4;
/// The limit for the Python files of a project.
const MAX_SOURCE_BYTES: u64 = 200 << 20;

/// The copy of a project in which a step has run.
pub(super) struct StepProject {
    /// `None` if the step's job has been deleted.
    folder: Option<Digest>,
    /// The folder of the pipeline's file in it.
    source_folder: PathBuf,
}

impl StepProject {
    pub(super) fn of(state: &State, step: &Uid) -> Option<Self> {
        let Some(job) = state.job_by_uid(step).and_then(|id| state.job(id)) else {
            return Some(Self { folder: None, source_folder: PathBuf::new() });
        };
        let pod = &job.gang.main_gang().roles[0].pod;
        let variable =
            pod.main_container().env.iter().rfind(|it| it.name == SOURCE_FOLDER_VARIABLE);
        let source_folder = match variable.map(|variable| &variable.source) {
            Some(EnvSource::Value(path)) => path.into(),
            _ => PathBuf::new(),
        };
        Some(Self { folder: Some(pod.options().folder()?.parse().ok()?), source_folder })
    }

    /// Puts the modules beside each pickle. Returns a warning if some are lacking. Blocks.
    pub(super) fn add_modules(
        &self,
        store: &Store,
        files: &mut Contents,
    ) -> Result<Option<String>, ImportError> {
        let scratch = tempfile::tempdir()?;
        let pickles = find_pickles(store, files, &scratch.path().join("excerpt"))?;
        if pickles.is_empty() {
            return Ok(None);
        }

        let list = match self.folder {
            Some(folder) if store.missing(folder)?.is_empty() => store.list(folder)?,
            _ => None,
        };
        let sources = list.as_ref().map(python_files);
        let size =
            |files: &Contents| files.values().map(|(content, _)| content.size()).sum::<u64>();
        let Some(sources) = sources.filter(|sources| size(sources) <= MAX_SOURCE_BYTES) else {
            let warning = "the step's copy of the project is gone or too large, so the version \
                           lacks any modules of the project that the model needs";
            return Ok(Some(warning.to_owned()));
        };

        let root = scratch.path().join("project");
        for (path, (content, _)) in &sources {
            let file = root.join(path);
            fs::create_dir_all(file.parent().unwrap_or(&root))?;
            fs::write(file, store.read(content)?)?;
        }

        // The job's variable may have been set by hand, and must not lead out of the copy.
        let is_in_copy = sources.keys().any(|path| path.starts_with(&self.source_folder));
        let beside = if is_in_copy { root.join(&self.source_folder) } else { root.clone() };
        let folders = [beside.as_path(), &root, &root.join("src")];
        let mut warning = None;
        for (pickle, excerpt) in pickles {
            for (name, path) in Modules::of(&excerpt, &folders).own_files() {
                if let Some(source) = path.strip_prefix(&root).ok().and_then(|it| sources.get(it)) {
                    let place = pickle.parent().unwrap_or(Path::new("")).join(name);
                    if let Some(file) = place.ancestors().skip(1).find(|it| files.contains_key(*it))
                    {
                        warning = Some(format!(
                            "the version lacks the project's package {}, because a file of the \
                             artifact has that name; rename the step's output",
                            file.display()
                        ));
                    } else {
                        files.entry(place).or_insert_with(|| source.clone());
                    }
                }
            }
        }
        Ok(warning)
    }
}

fn python_files(list: &List) -> Contents {
    let mut files = Contents::new();
    for entry in list.entries() {
        if let EntryKind::File { content, mode } = &entry.kind
            && entry.path.extension().is_some_and(|ending| ending == "py")
        {
            files.insert(entry.path.clone(), (content.clone(), *mode));
        }
    }
    files
}

/// Returns the paths of the pickles with their beginnings and ends. It overwrites `scratch`.
fn find_pickles(
    store: &Store,
    files: &Contents,
    scratch: &Path,
) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let may_be_pickle = |path: &Path| {
        PICKLE_ENDINGS.iter().any(|ending| path.extension().unwrap_or_default() == *ending)
    };
    let mut pickles = Vec::new();
    for (path, (content, _)) in files.iter().filter(|(it, _)| may_be_pickle(it)).take(MAX_PICKLES) {
        let parts = content.digests();
        let (head, rest) = parts.split_at(parts.len().min(SEARCHED_PARTS));
        let mut file = File::create(scratch)?;
        for part in head.iter().chain(&rest[rest.len().saturating_sub(SEARCHED_PARTS)..]) {
            file.write_all(&fs::read(store.part_path(*part))?)?;
        }

        let excerpt = ends(scratch)?;
        if excerpt.first() == Some(&PROTOCOL_OPCODE) {
            pickles.push((path.clone(), excerpt));
        }
    }
    Ok(pickles)
}
