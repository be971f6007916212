//! The part of `muster disk prune` for what `muster run` saves of replaced and removed runs.

use std::fs;
use std::path::{Path, PathBuf};

use muster_disk::human_size;
use muster_folders::outputs::RESTART_COPIES;
use serde_json::{Value, json};

use super::args::Prune;
use super::prune::Outcome;
use crate::args::Global;
use crate::exit::Failure;
use crate::output::{counted, line, print_message};
use crate::runs::history::RunHistory;

/// The copy of one run's files, its log or its record.
struct SavedFiles {
    namespace: String,
    name: String,
    path: PathBuf,
}

/// Deletes the selected copies and returns their items for the JSON output, or else names them.
pub(super) fn prune(global: &Global, args: &Prune, is_text: bool) -> Result<Vec<Value>, Failure> {
    if Path::new(RESTART_COPIES).is_dir() {
        print_message(format!(
            "kept {} of files from before restarts in ./{RESTART_COPIES}; you can delete that folder",
            human_size(muster_disk::usage(Path::new(RESTART_COPIES)))
        ));
    }

    let selected = select(global, args)?;
    if !args.saved_files {
        if let Some(first) = selected.first() {
            let bytes = selected.iter().map(|saved| muster_disk::usage(&saved.path)).sum();
            print_message(format!(
                "kept {} on this machine with the files of {}, such as {}; --saved-files deletes \
                 those",
                human_size(bytes),
                counted(selected.len(), "replaced run"),
                first.path.display()
            ));
        }
        return Ok(Vec::new());
    }

    let mut items = Vec::new();
    for SavedFiles { namespace, name, path } in selected {
        let (outcome, verb) = if args.dry_run {
            (Outcome::WouldBeDeleted, "would be deleted")
        } else {
            let remove = if path.is_dir() { fs::remove_dir_all } else { fs::remove_file };
            remove(&path)?;
            (Outcome::Deleted, "deleted")
        };
        if is_text {
            line(format!("{} {verb}", path.display()));
        }
        items.push(json!({
            "kind": "SavedFiles", "namespace": namespace, "name": name,
            "path": path.to_string_lossy(), "outcome": outcome,
        }));
    }
    Ok(items)
}

fn select(global: &Global, args: &Prune) -> Result<Vec<SavedFiles>, Failure> {
    let root = RunHistory::root(global)?;
    let namespaces =
        if args.all_namespaces { folders_in(&root)? } else { vec![global.namespace.clone()] };
    let is_old = |path: &Path| {
        let age =
            path.metadata().and_then(|it| it.modified()).ok().and_then(|it| it.elapsed().ok());
        args.older_than.is_none_or(|limit| age.is_some_and(|age| age >= limit))
    };

    let mut selected = Vec::new();
    for namespace in namespaces {
        for name in folders_in(&root.join(&namespace))? {
            if !args.names.is_empty() && args.names.iter().all(|it| it.as_str() != name) {
                continue;
            }
            // A copy is named after the time at which it was made.
            let history = RunHistory::of(global, &namespace, &name)?;
            let folder = history.files_folder();
            let mut copies = folders_in(&folder)?;
            copies.retain(|copy| !copy.starts_with('.'));
            let mut series: Vec<Vec<PathBuf>> =
                vec![copies.iter().map(|copy| folder.join(copy)).collect()];
            // Without the option, only the copies are large enough to be mentioned.
            if args.saved_files {
                series.extend(history.records_and_logs()?);
            }

            for mut paths in series {
                paths.truncate(paths.len().saturating_sub(args.keep));
                selected.extend(paths.into_iter().filter(|path| is_old(path)).map(|path| {
                    SavedFiles { namespace: namespace.clone(), name: name.clone(), path }
                }));
            }
        }
    }
    Ok(selected)
}

/// Returns the sorted names of the subdirectories.
fn folders_in(parent: &Path) -> std::io::Result<Vec<String>> {
    let mut entries = muster_disk::entries(parent)?;
    entries.retain(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut names: Vec<String> =
        entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    Ok(names)
}
