//! Keeps a program with its own checkpoints from continuing with the weights of another run.
//!
//! Runs often share a file that no restart reads, such as an exported model. So a start is refused
//! only if its arguments select the other run's file, or if the job has no other weights. In all
//! other cases the program starts, and its observer ends it if Python opens such a file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use muster_model::observation::{Input, Output, Writer};
use muster_model::{LaunchSpec, RestartArguments, SetAside, Uid, matches_name};
use muster_outputs::weights::{is_weights, programs_of};
use muster_privileges::{Account, Confinement, access_files};
use muster_shim::Failure;

use super::ledger::Ledger;
use super::outputs::{Record, names_of};
use super::places::{folder_of, resolve};
use super::{Run, SCAN_TIMEOUT, Shared, in_background};
use crate::merge::written_claims::is_log;
use crate::names::{decode, encode, shown};
use crate::rights;

/// In the directory of a replica. It has a message in a file `SIZE-MODIFIED` for each version that
/// the program must not read.
const FORBIDDEN_DIR: &str = "forbidden";
const MAX_FORBIDDEN: usize = 1000;
/// A record with this many inputs may lack some.
const MAX_KNOWN_INPUTS: usize = 50;

/// Refuses to continue a run in place if another run has overwritten the weights that it needs.
pub(crate) async fn refuse(
    shared: &Arc<Shared>,
    spec: &LaunchSpec,
    account: Option<&Account>,
) -> Result<(), Failure> {
    let is_in_place = spec.observes_run() && spec.role.pod.options().folder().is_none();
    let Some(directory) = spec.submit_dir.clone() else { return Ok(()) };
    if !is_in_place || !continues_from_own_files(spec) {
        return Ok(());
    }

    let job = spec.job_uid.clone();
    let rights = account.map(|it| rights::file_rights(&shared.data, &job, it.clone()));
    let shared = Arc::clone(shared);
    // Admission has warned about arguments that cannot be used.
    let arguments = spec.role.pod.options().restart_arguments().ok().flatten();
    let search =
        move || find(&shared, &job, directory.as_ref(), arguments.as_ref(), rights.as_ref());
    // If the search fails, so does the observation of the run, which tells the user.
    let Some(Some(Overwritten { path, run, all })) = in_background(SCAN_TIMEOUT, search).await
    else {
        return Ok(());
    };
    let name = &spec.job.name;
    Err(Failure::permanent(format!(
        "{run} has overwritten {all} since this job last ran, so the program would continue from \
         that run's weights; put each file back, as with `muster cp {name}:{path} {path}`, or move \
         it away, and then resume the job"
    )))
}

/// Whether the job has arguments for restarts, or its user has asked to continue from its files.
fn continues_from_own_files(spec: &LaunchSpec) -> bool {
    let order = SetAside::take_from(&mut spec.role.pod.annotations.clone());
    spec.role.main_env.iter().any(|variable| variable.name == RestartArguments::VARIABLE)
        || matches!(order, Ok(Some(SetAside { is_resumed: true, .. })))
}

/// A file of a job, and the run that has written its present version.
struct Overwritten {
    path: String,
    run: String,
    /// Names all overwritten weights of the job, because the program may load several.
    all: String,
}

/// Blocks.
fn find(
    shared: &Shared,
    job: &Uid,
    directory: &Path,
    arguments: Option<&RestartArguments>,
    rights: Option<&Confinement>,
) -> io::Result<Option<Overwritten>> {
    let folder = access_files(rights, || folder_of(directory, None))??;
    let ledger = Ledger::read(&shared.data, &folder)?;
    access_files(rights, || {
        let Some(record) = Record::read(&shared.data.logs_of(job))? else { return Ok(None) };
        let other_run = |path: &str| {
            ledger.current_entry(&folder, &decode(path)).filter(|entry| entry.job != *job)
        };
        let is_overwritten = |it: &&Output| holds_weights(it) && other_run(&it.path).is_some();
        let sources = sources(&record.outputs, &folder, arguments);
        let lost = lost_weights(&sources, |it| other_run(&it.path).is_none());
        Ok(lost.and_then(|Output { path, .. }| {
            let all = names_of(record.outputs.iter().filter(is_overwritten))?;
            Some(Overwritten { path: shown(path), run: other_run(path)?.describe_run(), all })
        }))
    })?
}

/// Returns the outputs from which the job's program may continue, the newest last. Blocks.
fn sources<'a>(
    outputs: &'a [Output],
    folder: &Path,
    arguments: Option<&RestartArguments>,
) -> Vec<&'a Output> {
    let with_time = |output: &'a Output| {
        let modified = folder.join(decode(&output.path)).metadata().ok()?.modified().ok()?;
        Some((modified, output))
    };
    let mut dated = Vec::from_iter(outputs.iter().filter_map(with_time));
    dated.sort_by_key(|(modified, _)| *modified);
    let all = dated.into_iter().map(|(_, output)| output).filter(|it| !is_log(it.path.as_ref()));

    let Some(arguments) = arguments else { return all.collect() };
    let is_selected =
        |it: &&Output| holds_weights(it) && selects(arguments, folder, &folder.join(&it.path));
    if let Some(newest) = all.clone().rfind(is_selected) {
        return vec![newest];
    }
    if arguments.patterns().next().is_some() {
        return Vec::new();
    }
    let is_named = |it: &&Output| {
        values(arguments).any(|value| folder.join(&it.path).starts_with(folder.join(value)))
    };
    let named = Vec::from_iter(all.clone().filter(is_named));
    if named.is_empty() { all.collect() } else { named }
}

/// Returns the newest file of weights, if no intact source can take its place.
///
/// A program may keep its state in any format, but that state is about as large as its weights.
fn lost_weights<'a>(
    sources: &[&'a Output],
    is_intact: impl Fn(&Output) -> bool,
) -> Option<&'a Output> {
    let (intact, overwritten): (Vec<_>, Vec<_>) =
        sources.iter().copied().partition(|it| is_intact(it));
    let newest = overwritten.into_iter().rfind(|it| holds_weights(it))?;
    // Weights in one directory may be the shards of one model.
    let directory = Path::new(&newest.path).parent();
    let has_replacement = intact.iter().any(|it| {
        if holds_weights(it) {
            Path::new(&it.path).parent() != directory
        } else {
            it.size > newest.size / 2
        }
    });
    (!has_replacement).then_some(newest)
}

fn holds_weights(output: &Output) -> bool {
    output.files.is_none() && output.writer != Writer::Unknown && is_weights(output.path.as_ref())
}

/// Returns the script or the module that a replica runs.
pub(super) fn program_of(spec: &LaunchSpec) -> Option<String> {
    let container = spec.role.pod.main_container();
    let words = Vec::from_iter(container.command.iter().chain(&container.args).map(String::as_str));
    programs_of(&words).into_iter().next().map(str::to_owned)
}

/// Returns the directories from which a run has read weights, if all its inputs are known. Blocks.
pub(super) fn loaded_from(
    folder: &Path,
    inputs: &BTreeMap<String, Input>,
) -> Option<BTreeSet<String>> {
    let weights = inputs.keys().map(Path::new).filter(|name| is_weights(name));
    let directories =
        weights.filter_map(|name| Some(encode(resolve(&folder.join(name)).parent()?)));
    (inputs.len() < MAX_KNOWN_INPUTS).then(|| directories.collect())
}

/// Tells the observer of a restart or a continuation which weights of other runs it must not read.
///
/// Those are the files that have replaced the run's own, and the checkpoints of other runs of the
/// same program, unless its command names them or its first generation has read their directory.
/// A run that has saved weights, and repeats its first command, may also read older ones.
/// Blocks, and runs with the job's rights.
pub(super) fn forbid(
    shared: &Shared,
    run: &Run,
    spec: &LaunchSpec,
    ledger: &Ledger,
) -> io::Result<()> {
    let continued_since = spec.role.pod.options().continued_since();
    let record = Record::read(&shared.data.logs_of(&run.job))?;
    let Some(record) = record.or(continued_since.map(|_| Record::default())) else { return Ok(()) };
    let folder = &run.places.folder;
    let own = BTreeSet::from_iter(record.outputs.iter().map(|output| decode(&output.path)));

    let mut words = &spec.role.pod.main_container().args[..];
    let mut has_other_command = false;
    if let Ok(Some(added)) = spec.role.pod.options().restart_arguments() {
        words = words.strip_suffix(added.words.as_slice()).unwrap_or(words);
        has_other_command = !added.words.is_empty();
    }
    // Without the restart, it would have read them too, as when it ends by evaluating a baseline.
    let may_read_older = !has_other_command && record.outputs.iter().any(holds_weights);
    let allowed_until_ns = if may_read_older { record.started_ns } else { None };
    let words = spec.role.pod.main_container().command.iter().chain(words);
    let named = BTreeSet::from_iter(words.map(|word| resolve(&folder.join(value_of(word)))));

    let mut forbidden = Vec::new();
    for (name, entry) in ledger.files_of_others(&run.job).filter(|(name, _)| is_weights(name)) {
        let file = resolve(&folder.join(&name));
        let directory = encode(file.parent().unwrap_or(&file));
        let is_unexpected = match continued_since {
            // All parts of a continued run have its name.
            Some(since) => {
                entry.name != run.name && entry.modified_ns / 1_000_000 > since.0.cast_signed()
            }
            None => {
                record.loaded_from.as_ref().is_some_and(|loaded| !loaded.contains(&directory))
                    && allowed_until_ns.is_none_or(|until| entry.modified_ns > until)
            }
        };
        let is_same_program = entry.program.is_some() && entry.program == run.program;
        let is_checkpoint = is_same_program && is_unexpected && !named.contains(&file);
        if (own.contains(&name) || is_checkpoint) && ledger.current_entry(folder, &name).is_some() {
            forbidden.push((name, entry));
        }
    }
    if forbidden.is_empty() {
        return Ok(());
    }

    forbidden.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.modified_ns));
    let directory = shared.data.replica(&crate::directory::name(spec)).join(FORBIDDEN_DIR);
    fs::create_dir_all(&directory)?;
    for (name, entry) in forbidden.into_iter().take(MAX_FORBIDDEN) {
        let message = format!(
            "muster: the program would continue from {}, which {} has written, so it is stopped. \
             Give each run its own output folder, or move that file away and run `muster resume {}`",
            name.display(),
            entry.describe_run(),
            run.name
        );
        fs::write(directory.join(format!("{}-{}", entry.size, entry.modified_ns)), message)?;
    }
    Ok(())
}

/// Whether an argument names a file, or has a pattern that matches it or one of its directories.
fn selects(arguments: &RestartArguments, folder: &Path, file: &Path) -> bool {
    let matches = |pattern: &str| {
        let mut names = file.iter().map(OsStr::to_string_lossy);
        folder.join(pattern).iter().all(|part| {
            names.next().is_some_and(|name| matches_name(&part.to_string_lossy(), &name))
        })
    };
    values(arguments).any(|value| folder.join(value) == file) || arguments.patterns().any(matches)
}

/// Returns the words that may be paths.
fn values(arguments: &RestartArguments) -> impl Iterator<Item = &str> {
    arguments.words.iter().map(|word| value_of(word)).filter(|value| !value.is_empty())
}

fn value_of(word: &str) -> &str {
    word.split_once('=').map_or(word, |(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the weights that a run with these files has lost if `last/model.pt` is overwritten.
    fn lost(files: &[(&str, u64)], argument: Option<&str>) -> Option<String> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("last")).unwrap();
        let write = |&(path, size): &(&str, u64)| {
            std::fs::write(folder.path().join(path), "data").unwrap();
            let writer = Writer::Observed;
            let path = path.to_owned();
            Output { path, files: None, link: None, size, modified_ns: 0, writer, is_kept: true }
        };
        let outputs = Vec::from_iter([("last/model.pt", 1000)].iter().chain(files).map(write));
        let arguments = argument.map(|line| line.parse::<RestartArguments>().unwrap());
        let sources = sources(&outputs, folder.path(), arguments.as_ref());
        lost_weights(&sources, |it| it.path != "last/model.pt").map(|it| it.path.clone())
    }

    #[test]
    fn weights_are_lost_unless_the_program_may_continue_from_another_file() {
        let model = Some("last/model.pt");
        for (files, argument, expected) in [
            ([("log.txt", 20)], None, model),
            ([("events.out.tfevents.1", 3000)], None, model),
            ([("train.log", 20)], Some("--resume --log=train.log"), model),
            ([("state.pkl", 3000)], None, None),
            ([("adapter.pt", 20)], None, None),
            ([("last/shard-2.pt", 1000)], None, model),
            ([("best.pt", 1000)], Some("--resume=last"), model),
            ([("last/state.pkl", 3000)], Some("--resume=last"), None),
            ([("last/state.pkl", 3000)], Some("--resume=last/model.pt"), model),
            ([("state.pkl", 20)], Some("--resume=state.pkl"), None),
        ] {
            assert_eq!(lost(&files, argument).as_deref(), expected, "{files:?} {argument:?}");
        }
        assert_eq!(lost(&[("1.png", 400), ("2.png", 400)], None).as_deref(), model);
    }
}
