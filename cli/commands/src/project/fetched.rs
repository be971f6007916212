//! Keeps the directory of `--fetch` out of the next snapshot, unless the program may read it.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_folders::Additions;
use serde::{Deserialize, Serialize};

use super::mentions::Mentions;
use crate::args::Global;
use crate::cluster::folder;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::output::print_message;

/// The file in the data directory that lists the directories that `--fetch` has created.
const LIST_FILE: &str = "fetched.json";
const MAX_LISTED: usize = 100;
/// The extensions of source and configuration files. Files without one count too.
const SOURCE_EXTENSIONS: &str = "py ipynb sh bash sbatch slurm r jl lua js c cc cpp cu h rs go \
    yaml yml json jsonl jsonnet toml ini cfg conf gin env txt csv tsv xml mk";
/// Larger files are data.
const MAX_SOURCE_BYTES: u64 = 4 << 20;
/// The sources of a larger project are not searched, so its results are sent.
const MAX_SEARCHED_BYTES: usize = 200 << 20;

/// A directory, which differs from one that the user later creates in its place.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    path: PathBuf,
    inode: u64,
    /// Not all file systems record it.
    created: Option<SystemTime>,
}

impl Identity {
    fn of(directory: &Path) -> io::Result<Self> {
        let path = fs::canonicalize(directory)?;
        let metadata = fs::metadata(&path)?;
        Ok(Self { path, inode: metadata.ino(), created: metadata.created().ok() })
    }
}

/// Awaits a fetch into a directory, and remembers the directory if the fetch has created it.
pub(crate) async fn remember<T>(global: &Global, to: &Path, fetch: impl Future<Output = T>) -> T {
    let existed = to.exists();
    let result = Box::pin(fetch).await;
    if !existed
        && to.is_dir()
        && let Err(failure) = add_to_list(global, to)
    {
        print_message(format!("warning: the next run will send {}: {failure}", to.display()));
    }
    result
}

fn read_list(global: &Global) -> Result<Vec<Identity>, Failure> {
    let file = data_dir(global)?.join(LIST_FILE);
    let list = muster_disk::parse_optional(&file, |bytes| serde_json::from_slice(bytes))?;
    Ok(list.unwrap_or_default())
}

fn add_to_list(global: &Global, directory: &Path) -> Result<(), Failure> {
    let mut list = read_list(global)?;
    list.push(Identity::of(directory)?);
    list.drain(..list.len().saturating_sub(MAX_LISTED));

    let data = data_dir(global)?;
    fs::create_dir_all(&data)?;
    let file = tempfile::NamedTempFile::new_in(&data)?;
    serde_json::to_writer(&file, &list).map_err(io::Error::other)?;
    file.persist(data.join(LIST_FILE)).map_err(io::Error::from)?;
    Ok(())
}

/// Returns the path of `fetch` below `root`, if an earlier fetch has created it there.
pub(crate) fn earlier(global: &Global, root: &Path, fetch: Option<&Path>) -> Option<PathBuf> {
    let identity = Identity::of(fetch?).ok()?;
    let path = identity.path.strip_prefix(root).ok().filter(|path| path.file_name().is_some())?;
    match read_list(global) {
        Ok(list) => list.contains(&identity).then(|| path.to_owned()),
        Err(failure) => {
            print_message(format!("warning: {} is sent: {failure}", path.display()));
            None
        }
    }
}

/// Returns whether the work may read the directory `path` of `root`, because one of its `texts` or
/// of the files in its snapshot names it.
pub(crate) fn may_be_used(
    root: &Path,
    path: &Path,
    snapshot: &Additions,
    texts: &[String],
) -> Result<bool, Failure> {
    // A program that names a parent may read everything below it.
    let Some(names) = path.iter().map(|name| name.to_str()).collect::<Option<Vec<_>>>() else {
        return Ok(true);
    };
    let is_searchable = names.iter().all(|name| names_any(name, &[name], Mentions::add_text));
    if !is_searchable
        || snapshot.tracked.iter().any(|tracked| tracked.starts_with(path))
        || texts.iter().any(|text| names_any(text, &names, Mentions::add_text))
    {
        return Ok(true);
    }

    let mut searched_bytes = 0;
    for file in folder::paths(root, snapshot)? {
        let file = root.join(file);
        let Some(text) = source_text(&file)? else { continue };
        searched_bytes += text.len();
        let is_python = file.extension().is_some_and(|it| it == "py") && !file.is_symlink();
        let add = if is_python { Mentions::add_python } else { Mentions::add_text };
        if searched_bytes > MAX_SEARCHED_BYTES || names_any(&text, &names, add) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn names_any(text: &str, names: &[&str], add: fn(&mut Mentions, &str)) -> bool {
    if !names.iter().any(|name| text.contains(name)) {
        return false;
    }
    let mut mentions = Mentions::default();
    add(&mut mentions, text);
    names.iter().any(|name| mentions.has_name(name))
}

/// Returns the text of a source or configuration file, or the target of a link.
fn source_text(file: &Path) -> io::Result<Option<String>> {
    let Some(metadata) = muster_disk::optional(file, fs::symlink_metadata(file))? else {
        return Ok(None);
    };
    if metadata.is_symlink() {
        return Ok(Some(fs::read_link(file)?.to_string_lossy().into_owned()));
    }

    let is_source = match file.extension() {
        Some(extension) => {
            SOURCE_EXTENSIONS.split(' ').any(|it| extension.eq_ignore_ascii_case(it))
        }
        None => !file.to_string_lossy().ends_with("ignore"),
    };
    if !is_source || !metadata.is_file() || metadata.len() > MAX_SOURCE_BYTES {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&fs::read(file)?).into_owned()))
}
