//! Puts together the code that a run in place has executed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_folders::outputs::status_time;
use muster_folders::{SettingsFormat, SourcesAtStart, source_root};
use muster_model::observation::{MAX_LISTED, RunReport, Writer, source_extensions};
use muster_outputs::in_place::{FILE_CLOCK_LAG_NS, Journal, Role, Version};
use muster_privileges::untrusted;
use tracing::{debug, warn};

use super::ledger::{self, Ledger};
use super::{Run, Shared, inputs};
use crate::names::some_names;

const MAX_SOURCE_BYTES: u64 = 1_000_000;

/// The sources of a run's project when it started.
pub(super) struct Sources {
    root: PathBuf,
    at_start: SourcesAtStart,
    /// Those that earlier runs have written, by their absolute paths.
    earlier_outputs: BTreeMap<PathBuf, Writer>,
}

impl Sources {
    /// Returns `None` if the folder is no project, or has too many sources. Blocks.
    pub(super) fn read(shared: &Shared, run: &Run, ledger: &Ledger) -> Option<Self> {
        // An account must not get the digests of files that it cannot read.
        let cache = match &run.rights {
            Some(_) => shared.data.logs_of(&run.job).join("sources.json"),
            None => ledger::file_of(&shared.data, &run.places.folder, "sources"),
        };
        let read = || {
            let root = source_root(&run.places.folder)?;
            let at_start = SourcesAtStart::read(&root, &cache);
            let at_start = at_start.inspect_err(|error| debug!(%error, "no sources")).ok()?;
            let mut earlier_outputs = BTreeMap::new();
            for path in at_start.files().map(|path| root.join(path)) {
                if let Some(entry) = ledger.current_entry(&run.places.folder, &path) {
                    earlier_outputs.insert(path, entry.writer);
                }
            }
            Some(Self { root, at_start, earlier_outputs })
        };
        run.access(read).ok()?
    }

    /// Whether the user may have edited this file, as opposed to a run writing it.
    pub(super) fn is_editable(&self, path: &Path) -> bool {
        // The record also has the data that git tracks, such as a small model.
        let is_data =
            path.extension().is_some_and(|it| source_extensions().all(|known| it != known));
        path.strip_prefix(&self.root).is_ok_and(|inside| self.at_start.has(inside))
            && !is_data
            && !self.earlier_outputs.contains_key(path)
    }

    /// Warns of the project's modules that the run has imported, and that are not recorded.
    pub(super) fn lacking_warning(&self, journal: &Journal) -> Option<String> {
        let modules = journal.modules_read().filter_map(|it| it.strip_prefix(&self.root).ok());
        // Hidden folders belong to tools, such as caches of generated modules.
        let is_hidden = |path: &Path| path.iter().any(|it| it.as_encoded_bytes().starts_with(b"."));
        let lacking = modules.filter(|path| !self.at_start.has(path) && !is_hidden(path));
        let lacking: Vec<PathBuf> = lacking.map(Path::to_owned).collect();
        (!lacking.is_empty()).then(|| {
            format!(
                "the run has imported {}, which its record lacks, so `muster diff` and `--from` \
                 miss that code; if git ignores it, use `git add -f`",
                some_names(&lacking)
            )
        })
    }

    /// Blocks.
    pub(super) fn report(
        &self,
        run: &Run,
        journal: &Journal,
        is_final: bool,
    ) -> io::Result<RunReport> {
        run.access(|| self.compose(run, journal, is_final))?
    }

    fn compose(&self, run: &Run, journal: &Journal, is_final: bool) -> io::Result<RunReport> {
        let mut changes = BTreeMap::new();
        let mut uncertain = BTreeSet::new();
        let mut generated = BTreeSet::new();
        for inside in self.at_start.files() {
            let path = self.root.join(inside);
            let is_earlier_output = self.earlier_outputs.get(&path) == Some(&Writer::Observed);
            let has_changed = is_final && has_changed(&path, run.started_ns);
            match journal.role_of(&path, is_earlier_output, has_changed) {
                Role::OwnOutput => drop(changes.insert(inside.to_owned(), None)),
                Role::EarlierOutput => {
                    changes.insert(inside.to_owned(), None);
                    generated.extend(inside.iter().next().map(PathBuf::from));
                }
                Role::Code { version, mut is_certain } => {
                    if let Version::Copy(name) = version {
                        let copy = untrusted::read(&run.opened.join(name), MAX_SOURCE_BYTES);
                        match copy.map(String::from_utf8) {
                            Ok(Ok(text)) => drop(changes.insert(inside.to_owned(), Some(text))),
                            _ => is_certain = false,
                        }
                    }
                    if !is_certain {
                        uncertain.insert(inside.to_owned());
                    }
                }
            }
        }

        let mut report = run.empty_report();
        (report.list, report.texts) = self.at_start.with(&mut changes).map_err(io::Error::other)?;
        uncertain.extend(changes.into_keys());
        // The record lacks a source that was created during the run.
        let read = journal.read_after_change().filter_map(|it| it.strip_prefix(&self.root).ok());
        let is_new = |path: &&Path| path.extension().is_some() && !self.at_start.has(path);
        uncertain.extend(read.filter(is_new).map(Path::to_owned));

        let is_read =
            |it: &&Path| SettingsFormat::of(it).is_some() && journal.has_read(&self.root.join(it));
        let settings: BTreeSet<PathBuf> =
            self.at_start.files().filter(is_read).map(Path::to_owned).collect();
        if journal.is_complete && settings.len() <= MAX_LISTED {
            report.observation.settings_read = some_of(settings);
        }

        if is_final {
            let is_input = |path: &Path, changed_ns: i64| {
                let is_code = path.strip_prefix(&self.root).is_ok_and(|it| self.at_start.has(it));
                // A newer file is the run's own, also if another program has written it.
                !is_code && changed_ns < run.started_ns
            };
            // The job can damage its notes, which must not cost it the rest of its record.
            match inputs::read(&run.opened, &run.places.folder, is_input) {
                Ok(inputs) => report.observation.inputs = inputs,
                Err(error) => warn!(%error, "cannot read which inputs a run has opened"),
            }
        }

        report.observation.is_code_final = is_final && uncertain.len() <= MAX_LISTED;
        report.observation.uncertain = some_of(uncertain);
        report.observation.generated = some_of(generated);
        Ok(report)
    }
}

fn some_of(paths: BTreeSet<PathBuf>) -> BTreeSet<String> {
    paths.iter().take(MAX_LISTED).map(|path| path.display().to_string()).collect()
}

fn has_changed(path: &Path, since_ns: i64) -> bool {
    let changed = fs::metadata(path).map(|it| status_time(&it));
    changed.ok().is_none_or(|changed| changed >= since_ns - FILE_CLOCK_LAG_NS)
}
