//! Keeps a repetition away from what its run has written outside the project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_folders::outputs::{self, Area, OUTSIDE_SUFFIX};
use muster_folders::{Entry, EntryKind, List};
use muster_host::originals::{ANNOTATION, Originals, Shown};
use muster_host::paths::without_parent_steps;
use muster_model::observation::Output;
use muster_model::run_record::RunRecord;
use serde_json::Value;

use crate::commands::run::node_files::namespace_option;
use crate::exit::Failure;
use crate::jobs::outputs::{Known, known};
use crate::json::decode;
use crate::output::{print_message, printable};

/// What a run has written outside its project.
pub(in crate::commands::run) struct Written<'r> {
    pub(in crate::commands::run) record: &'r RunRecord,
    /// The targets of the links that it has written through, by their paths in its code.
    links: BTreeMap<PathBuf, PathBuf>,
    pub(super) originals: Originals,
}

impl<'r> Written<'r> {
    /// Reads the record of a run, whose code is `list`.
    pub(super) fn of(
        record: &'r RunRecord,
        list: &List,
        submitted_ms: u64,
    ) -> Result<Self, Failure> {
        // A repetition's record lacks what it has written to its own directories.
        let originals = match find_annotation(&record.manifest) {
            Some(text) => Originals { shared: BTreeSet::new(), ..decode(text.as_bytes())? },
            None => Originals { submitted_ms, ..Originals::default() },
        };
        let mut written = Self { record, links: written_links(list, record), originals };
        for output in outputs_of(record) {
            let Some(path) = written.outside_path(&output.path) else { continue };
            let Originals { files, trees, written_ms, .. } = &mut written.originals;
            if output.files.is_some() { trees } else { files }.insert(path);
            *written_ms = output.modified_ns.unsigned_abs().div_ceil(1_000_000).max(*written_ms);
        }
        let inputs = record.observation.iter().flat_map(|seen| seen.inputs.keys());
        let inputs = Vec::from_iter(inputs.filter_map(|name| written.outside_path(name)));
        written.originals.inputs.extend(inputs);
        Ok(written)
    }

    /// Returns the absolute path of an output or an input, unless it is in the project.
    fn outside_path(&self, name: &str) -> Option<PathBuf> {
        let name = Path::new(name);
        if name.is_absolute() {
            let is_inside = self.record.root().is_some_and(|root| name.starts_with(root));
            return (!is_inside).then(|| name.to_owned());
        }
        let path = Path::new(&self.record.left_out.directory).join(name);
        self.links.iter().find_map(|(link, target)| {
            Some(target.iter().chain(path.strip_prefix(link).ok()?).collect())
        })
    }

    /// Returns the annotation that has the nodes protect the originals, if there are any.
    pub(super) fn annotation(&self) -> Result<Option<(&'static str, String)>, Failure> {
        if self.originals.files.is_empty() && self.originals.trees.is_empty() {
            return Ok(None);
        }
        let text = serde_json::to_string(&self.originals).map_err(std::io::Error::other)?;
        Ok(Some((ANNOTATION, text)))
    }

    /// Returns the links that the run has written through, as seen from its directory.
    pub(super) fn link_names(&self) -> Vec<PathBuf> {
        self.links.keys().map(|link| self.record.left_out.seen_from_directory(link)).collect()
    }

    /// Whether `--rm` must leave the repetition `job`, and says so. The program has written some
    /// files to paths that outlast a job, but only the job has them.
    pub(in crate::commands::run) async fn prevents_deletion(
        &self,
        client: &Client,
        job: &api::Ref,
    ) -> bool {
        if self.originals.protected().next().is_none() {
            return false;
        }
        let links = self.link_names();
        let has = match known(client, job).await {
            Known::Nothing => return false,
            Known::Listed(listing) if listing.files().any(|it| is_redirected(it, &links)) => "has",
            Known::Listed(listing) if listing.require_all_nodes().is_ok() => return false,
            Known::Listed(_) | Known::Unknown => "may have",
        };
        let name = &job.name;
        let option = namespace_option(job);
        print_message(format!(
            "warning: --rm keeps {name}, because it {has} the only copies of what it wrote outside \
             its project. Copy them, then run `muster delete {option}{name}`; next time, add \
             `--fetch DIR` or `--share PATH`"
        ));
        true
    }

    /// Returns the code of the repetition, and its links. A link that the run has written through
    /// becomes a directory with links to what was there before, unless it is `shared`.
    pub(super) fn code(
        &self,
        list: &List,
        mut shared: Vec<(PathBuf, PathBuf)>,
    ) -> Result<(List, Vec<(PathBuf, PathBuf)>), muster_folders::Error> {
        let mut directories = BTreeSet::new();
        let mut links = Vec::new();
        for (link, target) in &self.links {
            if shared.iter().any(|(shared, _)| link.starts_with(shared)) {
                continue;
            }
            let name = self.record.left_out.seen_from_directory(link);
            let view = self.originals.view(target);
            let state = match &view {
                Ok(_) => format!("has only what was there before {}", self.record.name),
                Err(error) => format!("starts empty ({}: {error})", target.display()),
            };
            print_message(printable(&format!(
                "{0} {state}, and the repetition's writes stay in its workspace; `--share {0}` \
                 gives the original",
                name.display()
            )));

            directories.insert(link.clone());
            for (inside, shown) in view.into_iter().flatten() {
                if shown == Shown::Own {
                    directories.insert(link.join(inside));
                } else {
                    links.push((link.join(&inside), target.join(inside)));
                }
            }
        }

        shared.retain(|(path, _)| links.iter().all(|(link, _)| !path.starts_with(link)));
        links.extend(shared);
        Ok((without_shared_paths(list, self.record, &directories)?, links))
    }
}

/// Whether a repetition has written an output in place of a file outside its project. `links` are
/// the [`Written::link_names`].
fn is_redirected(output: &outputs::Output, links: &[PathBuf]) -> bool {
    let path = &output.location.path;
    let is_linked = |path: &Path| links.iter().any(|link| path.starts_with(link));
    match output.location.area {
        Area::Folder => is_linked(path),
        Area::Parent => is_linked(&Path::new("..").join(path)),
        Area::Tmp => {
            path.iter().next().is_some_and(|top| top.to_string_lossy().ends_with(OUTSIDE_SUFFIX))
        }
    }
}

fn find_annotation(value: &Value) -> Option<&str> {
    match value {
        Value::Object(fields) => match fields.get(ANNOTATION) {
            Some(found) => found.as_str(),
            None => fields.values().find_map(find_annotation),
        },
        Value::Array(items) => items.iter().find_map(find_annotation),
        _ => None,
    }
}

/// Removes the links through which a repetition would overwrite the results of later runs: those
/// into the run's own directory, and those that become `directories`. Virtual environments stay,
/// because a script may activate one.
fn without_shared_paths(
    list: &List,
    record: &RunRecord,
    directories: &BTreeSet<PathBuf>,
) -> Result<List, muster_folders::Error> {
    let directory = record.root();
    let mut entries = list.entries().to_vec();
    entries.retain(|entry| match (&entry.kind, directory) {
        (EntryKind::Link(target), Some(directory)) => {
            let target = Path::new(target);
            !target.starts_with(directory) || target.join("pyvenv.cfg").exists()
        }
        _ => true,
    });

    // A directory also covers the link at the project's absolute path.
    for link in directories {
        entries.retain(|entry| entry.path != *link);
        for path in link.ancestors().filter(|path| path.file_name().is_some()) {
            if entries.iter().all(|entry| entry.path != path) {
                entries.push(Entry { path: path.to_owned(), kind: EntryKind::Directory });
            }
        }
    }
    List::new(entries)
}

/// Returns the targets of the links in a run's code that lead out of it, and through which it has
/// written. The code of a run in place has no such links, so its directory is examined.
fn written_links(list: &List, record: &RunRecord) -> BTreeMap<PathBuf, PathBuf> {
    let mut links = BTreeMap::new();
    let Some(root) = record.root() else { return links };
    let leading_out = |path: &Path| {
        let target = match list.get(path) {
            Some(EntryKind::Link(target)) => PathBuf::from(target),
            Some(_) => return None,
            None => root.join(path).read_link().ok()?,
        };
        let target = root.join(path).with_file_name(target);
        let plain = without_parent_steps(&target);
        if list.get(path).is_some() && plain.starts_with(root) {
            return None;
        }
        // This machine may lack the target.
        Some((path.to_owned(), target.canonicalize().unwrap_or(plain)))
    };
    for output in outputs_of(record).filter(|output| Path::new(&output.path).is_relative()) {
        let path = Path::new(&record.left_out.directory).join(&output.path);
        let directories = path.ancestors().skip(usize::from(output.files.is_none()));
        let directories = directories.filter(|it| it.file_name().is_some());
        links.extend(directories.filter_map(leading_out).last());
    }
    links
}

fn outputs_of(record: &RunRecord) -> impl Iterator<Item = &Output> {
    record.observation.iter().flat_map(|seen| seen.outputs.iter().flatten())
}
