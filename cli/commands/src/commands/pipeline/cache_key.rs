//! What stands for the files of this machine in the cache key of a step.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_folders::{Digest, List};
use muster_model::observation::source_extensions;

use crate::project::mentions::{HOME, Mentions};

/// How many entries below one path are compared.
const MAX_ENTRIES: usize = 100_000;
/// What a program names in these is no input, or differs on the nodes.
const SYSTEM_FOLDERS: [&str; 9] =
    ["/bin", "/dev", "/etc", "/lib", "/proc", "/run", "/sbin", "/sys", "/usr"];
/// These are named as places to write to, and always change.
const SCRATCH_FOLDERS: [&str; 3] = ["/", "/tmp", "/var/tmp"];
/// A larger file of the project is data, and is not searched for paths.
const MAX_SOURCE_BYTES: u64 = 4 << 20;
/// The beginnings of the names of a project's documents.
const DOCUMENTS: [&str; 4] = ["CHANGELOG", "CONTRIBUTING", "LICENSE", "README"];

/// Returns the absolute paths of this machine that a text names. A step may read them in place.
pub(super) fn absolute_paths(text: &Mentions) -> BTreeSet<PathBuf> {
    let is_input = |path: &Path| {
        !SYSTEM_FOLDERS.iter().any(|folder| path.starts_with(folder))
            // The rest of `f"{folder}/.."` is the root.
            && fs::canonicalize(path).is_ok_and(|path| !SCRATCH_FOLDERS.map(Path::new).contains(&&*path))
    };
    let home = std::env::home_dir();
    let expand = |word: &String| match word.strip_prefix(HOME).zip(home.as_ref()) {
        Some((inside, home)) => format!("{}/{inside}", home.display()),
        None => word.clone(),
    };
    let mut paths = BTreeSet::new();
    for word in text.words.iter().map(expand).filter(|word| word.starts_with('/')) {
        let path = Path::new(&word);
        if is_input(path) {
            paths.insert(path.to_owned());
        } else if let Some(folder) = path.parent().filter(|it| !path.exists() && is_input(it)) {
            // The word may be the beginning of a pattern, as in `f"/data/train_{year}.csv"`.
            let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path());
            paths.extend(entries.filter(|entry| entry.to_string_lossy().starts_with(&word)));
        }
    }
    paths
}

/// The sizes and times of the files below paths, which are read once for all steps.
#[derive(Default)]
pub(super) struct Stamps(BTreeMap<PathBuf, Option<Digest>>);

impl Stamps {
    /// Returns a text that changes with the files at or below these paths.
    ///
    /// # Errors
    /// Returns a path that has too many entries to be compared.
    pub(super) fn of<'p>(&mut self, paths: &'p BTreeSet<PathBuf>) -> Result<String, &'p Path> {
        let mut stamps = String::new();
        for path in paths {
            let found = self.0.entry(path.clone()).or_insert_with(|| stamp(path));
            stamps += &found.ok_or(path.as_path())?.to_string();
        }
        Ok(stamps)
    }
}

/// Follows links, as a step does. What cannot be read counts by its name.
fn stamp(top: &Path) -> Option<Digest> {
    let mut lines = Vec::new();
    let mut directories = HashSet::new();
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        let mut file = None;
        match fs::metadata(&path) {
            Ok(found) if !found.is_dir() => {
                // Copies and archives keep the time of modification, but not that of the change.
                file = Some((found.len(), found.ctime(), found.ctime_nsec()));
            }
            Ok(found) if directories.insert((found.dev(), found.ino())) => {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                // Python writes there when a step imports.
                let entries = entries.filter(|entry| entry.file_name() != "__pycache__");
                let entries = entries.take(MAX_ENTRIES).map(|entry| entry.path());
                pending.extend(entries.collect::<BTreeSet<_>>());
            }
            _ => {}
        }
        lines.push(format!("{path:?} {file:?}\n"));
        if lines.len() + pending.len() > MAX_ENTRIES {
            return None;
        }
    }
    Some(Digest::of(lines.concat().as_bytes()))
}

/// Returns what the programs and settings among a project's files mention, except for the
/// pipeline's own file.
///
/// # Errors
/// If one of them cannot be read.
pub(super) fn mentions_in(root: &Path, list: &List, pipeline: &Path) -> io::Result<Mentions> {
    let mut mentions = Mentions::default();
    for path in list.entries().iter().map(|entry| entry.path.as_path()) {
        if path != pipeline && !is_document(path) {
            add_file(&mut mentions, &root.join(path))?;
        }
    }
    Ok(mentions)
}

/// Adds what a file mentions, if it is a program or has settings.
pub(super) fn add_file(mentions: &mut Mentions, file: &Path) -> io::Result<()> {
    let add = match ending(file).to_str() {
        Some("py") => Mentions::add_python,
        Some(other) if other != "md" && source_extensions().any(|it| it == other) => {
            Mentions::add_text
        }
        _ => return Ok(()),
    };
    if fs::metadata(file).is_ok_and(|it| it.is_file() && it.len() <= MAX_SOURCE_BYTES) {
        add(mentions, &String::from_utf8_lossy(&fs::read(file)?));
    }
    Ok(())
}

fn is_document(path: &Path) -> bool {
    let is_text = ["", "md", "rst", "txt"].map(Path::new).contains(&ending(path));
    let name = path.to_string_lossy();
    is_text && !name.contains('/') && DOCUMENTS.iter().any(|start| name.starts_with(start))
}

/// Returns the pipeline's own file and the project's documents, unless one of the `texts` names
/// them. What the pipeline's file says about a step is in that step's key anyway.
pub(super) fn unnamed_files<'s>(
    list: &List,
    pipeline: &Path,
    texts: impl Iterator<Item = &'s Mentions>,
) -> BTreeSet<PathBuf> {
    let paths = list.entries().iter().map(|entry| entry.path.as_path());
    let candidates = paths.filter(|path| *path == pipeline || is_document(path));
    let mut unnamed: BTreeSet<PathBuf> = candidates.map(Path::to_owned).collect();
    for text in texts {
        unnamed.retain(|path| !may_name(text, path));
    }
    unnamed
}

fn ending(path: &Path) -> &Path {
    Path::new(path.extension().unwrap_or_default())
}

/// Whether a text names a file, a pattern such as `*.md`, or a module that has the file.
fn may_name(mentions: &Mentions, file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    if mentions.has_name(&name) || mentions.has_name(&format!(".{}", ending(file).display())) {
        return true;
    }
    let is_module = |part: &str| {
        let dotted = format!("{part}.");
        mentions.modules.contains(part) || mentions.words.iter().any(|it| it.starts_with(&dotted))
    };
    ending(file) == Path::new("py")
        && file.with_extension("").iter().any(|part| is_module(&part.to_string_lossy()))
}

/// Returns the digest of a list without some files.
pub(super) fn digest_without(
    list: &List,
    files: &BTreeSet<PathBuf>,
) -> Result<Digest, muster_folders::Error> {
    let kept = list.entries().iter().filter(|entry| !files.contains(&entry.path));
    Ok(Digest::of(&List::new(kept.cloned().collect())?.encode()))
}

#[cfg(test)]
mod tests {
    use muster_folders::Scan;

    use super::*;
    use crate::cluster::folder::FOLDER_LIMITS;

    #[test]
    fn a_file_is_left_out_of_the_key_only_if_nothing_names_it() {
        for (helper, expected) in [
            ("from sklearn.pipeline import Pipeline", &["README.md", "pipeline.py"][..]),
            ("from pipeline import RATE", &["README.md"]),
            ("load('pipeline.RATE')", &["README.md"]),
            ("glob('*.md')", &["pipeline.py"]),
            ("run('cat README.md pipeline.py')", &[]),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let root = folder.path().join("project");
            fs::create_dir(&root).unwrap();
            for name in ["README.md", "notes.md", "pipeline.py", "helper.py"] {
                fs::write(root.join(name), helper).unwrap();
            }

            let scan = Scan::read(&root, &folder.path().join("cache"), FOLDER_LIMITS).unwrap();
            let list = List::decode(&scan.list).unwrap();
            let pipeline = Path::new("pipeline.py");
            let project = mentions_in(&root, &list, pipeline).unwrap();
            let unnamed = unnamed_files(&list, pipeline, [&project].into_iter());
            assert_eq!(unnamed, expected.iter().map(PathBuf::from).collect(), "{helper}");
        }
    }

    #[test]
    fn the_paths_that_modules_and_settings_name_are_inputs() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let data = ["rates.csv", "labels.csv", "train_2024.csv"].map(path);
        for file in data.iter().chain([&path("other.csv")]) {
            fs::write(file, "1").unwrap();
        }
        fs::create_dir(path("project")).unwrap();
        for (name, text) in [
            (
                "load.py",
                format!("open({:?}); open(f'{}{{year}}.csv')", data[0], path("train_").display()),
            ),
            ("settings.json", format!("{{\"labels\": {:?}}}", data[1])),
            ("README.txt", path("other.csv").display().to_string()),
        ] {
            fs::write(path("project").join(name), text).unwrap();
        }

        let scan = Scan::read(&path("project"), &path("cache"), FOLDER_LIMITS).unwrap();
        let list = List::decode(&scan.list).unwrap();
        let project = mentions_in(&path("project"), &list, Path::new("pipeline.py")).unwrap();
        assert_eq!(absolute_paths(&project), data.into());
    }

    #[test]
    fn a_pattern_in_the_home_directory_is_an_input() {
        let mut step = Mentions::default();
        step.add_python("open(expanduser(f'~/{name}'))");
        let home = std::env::home_dir().unwrap();
        let is_compared = home.is_dir() && !SCRATCH_FOLDERS.map(Path::new).contains(&&*home);
        assert_eq!(absolute_paths(&step).contains(&home), is_compared);
    }

    #[test]
    fn the_root_is_no_input_under_any_name() {
        let mut step = Mentions::default();
        step.add_python("listdir(f'{a}/..'); listdir('/tmp/')");
        assert!(absolute_paths(&step).is_empty());
    }

    #[test]
    fn a_stamp_follows_links_and_ignores_bytecode() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir(path("top")).unwrap();
        fs::write(path("rates.py"), "1").unwrap();
        std::os::unix::fs::symlink(path("rates.py"), path("top/link")).unwrap();
        std::os::unix::fs::symlink(".", path("top/cycle")).unwrap();

        let before = stamp(&path("top")).unwrap();
        fs::create_dir(path("top/__pycache__")).unwrap();
        assert_eq!(stamp(&path("top")), Some(before));
        fs::write(path("rates.py"), "22").unwrap();
        assert_ne!(stamp(&path("top")).unwrap(), before);
    }
}
