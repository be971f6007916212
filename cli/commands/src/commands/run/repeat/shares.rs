//! The paths of `--share`, at which a repetition has the originals.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_folders::{Entry, EntryKind, Error, List};
use muster_host::paths::without_parent_steps;
use muster_model::annotations::JobOptions;
use muster_model::run_record::RunRecord;

use crate::args::Global;
use crate::cluster::folder;
use crate::exit::Failure;

#[derive(Default)]
pub(super) struct Shares {
    /// The links that the code gets: each a path in it, and an absolute target.
    pub(super) links: Vec<(PathBuf, PathBuf)>,
    /// All shared paths, absolute and without links.
    pub(super) targets: Vec<PathBuf>,
}

impl Shares {
    /// Resolves paths of the current directory, and those at which the run had volumes.
    pub(super) async fn resolve(
        client: &Client,
        global: &Global,
        record: &RunRecord,
        paths: &[PathBuf],
    ) -> Result<Self, Failure> {
        let mut shares = Self::default();
        let current = std::env::current_dir()?;
        let manifest = record.manifest.to_string();
        for path in paths {
            let target = without_parent_steps(&current.join(path));
            if manifest.contains(&format!("\"mountPath\":{}", serde_json::json!(target.to_str()))) {
                shares.targets.push(target);
                continue;
            }
            let Ok(real) = target.canonicalize() else {
                let [path, current] = [path, &current].map(|it| it.display());
                return Err(Failure::usage(format!("--share {path}: {current} has no such path")));
            };
            shares.targets.push(real);
            shares.links.extend(place_in_code(record, &current, &target).map(|it| (it, target)));
        }
        if !shares.links.is_empty()
            && !folder::is_shared(client, &global.namespace, &current).await?
        {
            return Err(Failure::usage(format!(
                "--share: not all nodes see {}; put the data on a volume (--volume)",
                current.display()
            )));
        }
        Ok(shares)
    }
}

/// Returns the code without the links into the run's own folder, where later runs have their
/// results. Virtual environments stay, because a script may activate one. A link that the run has
/// written through becomes an empty directory.
pub(super) fn without_links_to_results(list: &List, record: &RunRecord) -> Result<List, Error> {
    let Some(root) = record.root() else { return Ok(list.clone()) };
    let mut entries = list.entries().to_vec();
    entries.retain(|entry| match &entry.kind {
        EntryKind::Link(target) => {
            let target = Path::new(target);
            !target.starts_with(root) || target.join("pyvenv.cfg").exists()
        }
        _ => true,
    });

    // The code of a run in place lacks the links that lead out of it.
    let leads_out = |path: &&Path| match list.get(path) {
        Some(EntryKind::Link(target)) => {
            let target = without_parent_steps(&root.join(path).with_file_name(target));
            !target.starts_with(root) || target == root.join(path)
        }
        Some(_) => false,
        None => root.join(path).is_symlink(),
    };
    let is_private = JobOptions::of(&record.manifest).folder.is_some();
    let start = Path::new(if is_private { "" } else { &record.left_out.directory });
    let outputs = record.observation.iter().flat_map(|seen| seen.outputs.iter().flatten());
    for output in outputs.filter(|output| Path::new(&output.path).is_relative()) {
        let path = start.join(&output.path);
        let directories = path.ancestors().skip(usize::from(output.files.is_none()));
        let directories = directories.filter(|it| it.file_name().is_some());
        let Some(link) = directories.filter(leads_out).last() else { continue };
        for path in link.ancestors().filter(|it| it.file_name().is_some()) {
            entries.retain(|entry| entry.path != path);
            entries.push(Entry { path: path.to_owned(), kind: EntryKind::Directory });
        }
    }
    List::new(entries)
}

/// Returns where an absolute path is in the code, as seen from the `current` directory.
fn place_in_code(record: &RunRecord, current: &Path, target: &Path) -> Option<PathBuf> {
    // Outside the run's repository, the current directory stands for that of the run.
    let mut place = Path::new(&record.left_out.directory);
    if let Some(inside) = record.root().and_then(|root| current.strip_prefix(root).ok())
        && place.file_name().is_some()
    {
        place = inside;
    }

    let root = current.ancestors().nth(place.iter().count());
    let steps_up = root.and_then(|root| current.strip_prefix(root).ok());
    match target.strip_prefix(current) {
        Ok(inside) => inside.file_name().map(|_| place.join(inside)),
        Err(_) if steps_up == Some(place) && !current.starts_with(target) => {
            root.and_then(|root| target.strip_prefix(root).ok()).map(Path::to_owned)
        }
        Err(_) => None,
    }
}
