//! Compares jobs or pipeline runs, for the page, `muster diff` and `muster pipeline compare`.

mod across;
mod code;
mod job;
mod parsed;
mod pipeline;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use muster_apimachinery::ApiStatus;
use muster_apiserver::Caller;
use muster_apiserver::subject::{Result, Subject};
use muster_folders::{Digest, Store};
use muster_kinds::pipelines::RUNS;
use muster_model::JobId;
use muster_model::observation::Input;
use muster_model::run_record::{Code, LeftOut};
use muster_runs::comparison::{Comparison, Row, RunName, Section};
use muster_runs::settings::Given;
use muster_state::State;

pub use self::across::compare_across;
use crate::settings::{self, Source};
use crate::text::truncate_text;

/// Returns the name of a job or a pipeline run in a comparison.
pub fn run_name(subject: &Subject) -> RunName {
    let kind = subject.kind().to_owned();
    RunName { kind, namespace: subject.namespace.to_string(), name: subject.name.clone() }
}

/// What is compared of one run.
struct Facts {
    run: RunName,
    values: Vec<((Section, String), String)>,
    /// The address and the digest of the version that is mounted at each path.
    versions: BTreeMap<String, (Option<String>, String)>,
    /// The files that a job has read besides its code, if the caller may know them.
    inputs: BTreeMap<String, Input>,
    /// The sections that were not recorded. Their rows would look like removals.
    unknown: Vec<Section>,
    /// `None` for a pipeline without code of a project.
    code: Option<Code>,
    /// Whether the run may have executed other code than the recorded one.
    is_code_uncertain: bool,
    /// Whether the run is known to have run outside the image that its manifest names.
    is_image_unused: bool,
    left_out: LeftOut,
    /// The outputs of runs in its directory, if no node has left them out of its code.
    written_by_runs: BTreeSet<PathBuf>,
    /// The directory that a job was submitted from.
    directory: Option<String>,
    /// `None` for a pipeline.
    settings: Option<Source>,
    notes: Vec<String>,
}

impl Facts {
    fn new(subject: &Subject) -> Self {
        Self {
            run: run_name(subject),
            values: Vec::new(),
            versions: BTreeMap::new(),
            inputs: BTreeMap::new(),
            unknown: Vec::new(),
            code: None,
            is_code_uncertain: false,
            is_image_unused: false,
            left_out: LeftOut::default(),
            written_by_runs: BTreeSet::new(),
            directory: None,
            settings: None,
            notes: Vec::new(),
        }
    }

    fn add(&mut self, section: Section, name: impl Into<String>, value: impl ToString) {
        self.values.push(((section, name.into()), value.to_string()));
    }

    /// Adds the last value of each of a job's curves.
    fn add_curves(&mut self, state: &State, job: JobId, prefix: &str) {
        for (name, curve) in state.curves(job).iter().flat_map(|curves| curves.iter()) {
            if let Some(last) = curve.last() {
                self.add(Section::Curves, format!("{prefix}{name}"), last.value());
            }
        }
    }
}

/// Compares runs. Their code is compared only with a `store`, and then this blocks.
///
/// # Errors
/// If a run does not exist or the caller may not see it, or jobs are mixed with pipeline runs.
pub fn compare(
    state: &State,
    caller: &Caller,
    runs: &[RunName],
    store: Option<&Store>,
) -> Result<Comparison> {
    let mut all = Vec::new();
    for RunName { kind, namespace, name } in runs {
        let subject = Subject::new(kind, namespace, name)?;
        subject.require(caller, "get")?;
        let is_pipeline = subject.key().resource == RUNS;
        if is_pipeline && runs.iter().any(|other| other.kind != *kind) {
            let message = format!("{name} is a pipeline run; compare it with another one");
            return Err(ApiStatus::bad_request(message));
        }
        let read = if is_pipeline { pipeline::facts } else { job::facts };
        all.push(read(state, caller, &subject)?);
    }
    compare_facts(all, store)
}

/// Compares the code and the settings of a job with a folder that the caller has uploaded. Blocks.
///
/// # Errors
/// If the job does not exist, or the caller may not see it.
pub fn compare_with_folder(
    state: &State,
    caller: &Caller,
    run: &RunName,
    folder: Digest,
    store: &Store,
) -> Result<Comparison> {
    let subject = Subject::new(&run.kind, &run.namespace, &run.name)?;
    subject.require(caller, "get")?;
    if subject.key().resource == RUNS {
        return Err(ApiStatus::bad_request("compare a pipeline run with another one"));
    }
    let mut run =
        Facts { values: Vec::new(), notes: Vec::new(), ..job::facts(state, caller, &subject)? };

    // The folder has only files, so those are compared.
    if let Some(source) = &mut run.settings {
        source.given = Given::default();
    }

    let mut own = Facts::new(&subject);
    "folder".clone_into(&mut own.run.name);
    own.code = Some(Code::Stored(folder.to_string()));
    own.left_out.directory.clone_from(&run.left_out.directory);
    own.written_by_runs = job::written_by_runs(state, subject.job(state)?);
    let project = (subject.namespace, None);
    own.settings = Some(Source {
        project,
        code: Some(folder),
        place: run.left_out.clone(),
        uncertain: BTreeSet::new(),
        read: BTreeSet::new(),
        given: Given::default(),
    });
    compare_facts(vec![run, own], Some(store))
}

/// Adds the digests at each path where one address stands for different files. The number of a
/// version is given again after `--forget`.
fn add_digests(all: &mut [Facts]) {
    let mut first_digests = BTreeMap::new();
    let mut targets = BTreeSet::new();
    for (target, (address, digest)) in all.iter().flat_map(|run| &run.versions) {
        if *first_digests.entry((target, address)).or_insert(digest) != digest {
            targets.insert(target.clone());
        }
    }
    for run in all {
        for (target, (_, digest)) in std::mem::take(&mut run.versions) {
            if targets.contains(&target) {
                run.add(Section::Data, format!("{target} digest"), format!("{digest:.19}"));
            }
        }
    }
}

fn compare_facts(mut all: Vec<Facts>, store: Option<&Store>) -> Result<Comparison> {
    add_digests(&mut all);
    job::add_common_inputs(&mut all);
    job::clear_unused_images(&mut all);
    parsed::join_negations(&mut all);
    parsed::add_settings(&mut all);
    let sources: Option<Vec<&Source>> = all.iter().map(|run| run.settings.as_ref()).collect();
    let settings = store.zip(sources).map(|(store, sources)| settings::differing(store, &sources));
    for (run, settings) in all.iter_mut().zip(settings.unwrap_or_default()) {
        for (name, value) in settings.texts() {
            run.add(Section::Parameters, name, value);
        }
    }

    let mut notes: Vec<String> = all.iter().flat_map(|run| run.notes.clone()).collect();
    let code = match store {
        Some(store) => code::changes(store, &all, &mut notes)?,
        None => Vec::new(),
    };
    let mut seen = BTreeSet::new();
    notes.retain(|note| seen.insert(note.clone()));

    let (mut equal, mut different): (Vec<Row>, Vec<Row>) =
        rows(&all).partition(|row| row.values.iter().all(|value| *value == row.values[0]));
    // Most inputs of steps only repeat a parameter or an output.
    equal.retain(|row| row.section != Section::Inputs);
    for row in equal.iter_mut().chain(&mut different) {
        shorten(&mut row.values);
    }
    let runs = all.into_iter().map(|facts| facts.run).collect();
    Ok(Comparison { runs, different, equal, code, notes })
}

fn rows(all: &[Facts]) -> impl Iterator<Item = Row> {
    let mut seen = BTreeSet::new();
    let mut keys: Vec<_> = all.iter().flat_map(|run| &run.values).map(|(key, _)| key).collect();
    keys.retain(|key| seen.insert(*key) && all.iter().all(|run| !run.unknown.contains(&key.0)));
    keys.sort_by_key(|(section, _)| *section);

    let values: Vec<BTreeMap<_, _>> =
        all.iter().map(|run| run.values.iter().cloned().collect()).collect();
    keys.into_iter().map(move |key| Row {
        section: key.0,
        name: truncate_text(&key.1),
        values: values.iter().map(|run| run.get(key).cloned()).collect(),
    })
}

/// Cuts long values, so that the first difference between them stays visible.
fn shorten(values: &mut [Option<String>]) {
    const MAX_COMMON_CHARS: usize = 500;
    const CONTEXT_CHARS: usize = 80;

    let first = values[0].clone().unwrap_or_default();
    let others = values.iter().flatten().filter(|value| **value != first);
    let common = others.map(|it| it.chars().zip(first.chars()).take_while(|(a, b)| a == b).count());
    let common = common.min().filter(|common| *common > MAX_COMMON_CHARS);
    for value in values.iter_mut().flatten() {
        if let Some(common) = common {
            *value = "…".chars().chain(value.chars().skip(common - CONTEXT_CHARS)).collect();
        }
        *value = truncate_text(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_difference_in_long_values_stays_visible() {
        let mut values = ["a", "b"].map(|end| Some("é".repeat(3000) + end));
        shorten(&mut values);
        assert_eq!(values, ["a", "b"].map(|end| Some(format!("…{}{end}", "é".repeat(80)))));
    }
}
