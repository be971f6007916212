//! Keeps the results of earlier runs out of a snapshot, so that no program resumes from them.
//!
//! The coordinator knows which files the runs in a folder have written, and their nodes know those
//! that the user may have fetched into it. Such a file is sent if git tracks it, if it is a
//! program, or if the new command names it. Otherwise:
//!
//! | its writer | the file is |
//! |---|---|
//! | the same program, or a run that has reported a loss or a score | left out |
//! | another program | sent as prepared data, or refused if it looks like a checkpoint |

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::{StreamExt as _, stream};
use muster_client::{Client, api};
use muster_folders::Additions;
use muster_folders::outputs::{Area, modification_time, status_time};
use muster_host::paths::without_parent_steps;
use muster_model::annotations::JobOptions;
use muster_model::curves::{is_named_loss, vocabulary};
use muster_model::observation::{PROGRAM_EXTENSIONS, source_extensions};
use muster_model::run_record::RunRecord;
use muster_model::run_summary::RunSummary;
use muster_outputs::weights::{may_hold_weights, programs_of};

use super::{Placement, Submitter, words_of};
use crate::cluster::folder::first_names;
use crate::cluster::objects::optional;
use crate::exit::Failure;
use crate::jobs::outputs::{self, Known};
use crate::json::decode;
use crate::output::printable;

/// How many of the namespace's last runs are considered.
const MAX_RUNS: u32 = 2000;
const MAX_IN_FLIGHT: usize = 16;
/// How far the clock that dates files may differ from the coordinator's, in nanoseconds.
const MAX_CLOCK_OFFSET: i64 = 600_000_000_000;
/// What Hugging Face's client leaves in the folder to which it has downloaded a model.
const DOWNLOAD_MARKER: &str = ".cache/huggingface/download";

/// The files at and below a path that a run may have written.
struct Claim<'r> {
    run: &'r RunSummary,
    /// Their modification times, in nanoseconds since the Unix epoch.
    period: RangeInclusive<i64>,
    certainty: Certainty,
}

#[derive(Clone, Copy)]
enum Certainty {
    /// The run has written them.
    Own,
    /// The user may have edited a source meanwhile.
    Shared,
    /// The run has no list of outputs, because it is active or was not observed.
    Unlisted,
}

/// Leaves the results of earlier runs out of `additions`, and returns remarks for the summary.
/// `texts` are the commands and variables of the new work.
pub(super) async fn withhold(
    client: &Client,
    namespace: &str,
    placement: &Placement<'_>,
    texts: &[String],
    additions: &mut Additions,
) -> Result<Vec<String>, Failure> {
    let Placement { root, directory, request, .. } = placement;
    let absolute = |path: &Path| without_parent_steps(&directory.join(path));
    let shared = Vec::from_iter(request.share.iter().map(|path| absolute(path)));
    let tracked: HashSet<&PathBuf> = additions.tracked.iter().collect();
    let mut files = Vec::new();
    // An unpacked file has an old modification time, and a fetched one has changed after its run.
    let mut times = BTreeSet::new();
    let mut times_of_copies = BTreeSet::new();
    for (path, metadata) in additions.all_files(root) {
        let is_shared = shared.iter().any(|shared| root.join(&path).starts_with(shared));
        if is_shared || tracked.contains(&path) || PROGRAM_EXTENSIONS.contains(&extension(&path)) {
            continue;
        }
        let time = modification_time(&metadata);
        times.extend([time, status_time(&metadata)]);
        if time != status_time(&metadata) {
            times_of_copies.insert(time);
        }
        files.push((path, time));
    }

    let words: BTreeSet<&str> = texts.iter().flat_map(|text| words_of(text)).collect();
    let mut runs = runs_near(client, namespace, root).await?;
    runs.retain(|run| was_active_at_any(run, &times));
    let mut claims = claims_of(client, namespace, &runs).await?;
    // A job that resumes may continue from its fetched files.
    if request.submitter != Submitter::Resume {
        let mut sources = Vec::from_iter(&runs);
        sources
            .retain(|it| has_same_program(it, &words) && was_active_at_any(it, &times_of_copies));
        for (path, claim) in claims_of_fetched(client, namespace, sources).await {
            claims.entry(path).or_default().push(claim);
        }
    }

    let mut named: HashMap<PathBuf, &str> = HashMap::new();
    named.extend(words.iter().map(|word| (absolute(word.as_ref()), *word)));
    named.retain(|path, _| !directory.starts_with(path));

    let mut left_out = BTreeMap::new();
    let mut prepared = BTreeSet::new();
    for (path, time) in files {
        let file = root.join(&path);
        let covering = file.ancestors().filter_map(|it| claims.get(it)).flatten();
        let mut covering =
            covering.filter(|it| it.period.contains(&time) && it.applies_to(root, &path));
        let Some(Claim { run, .. }) = covering.next() else { continue };

        let is_same_program = has_same_program(run, &words);
        // The same program may name the same place again for its own results.
        let names_as_input = |place: &Path| {
            let Some(word) = named.get(place) else { return false };
            let is_repeated = run.command.iter().flat_map(|it| words_of(it)).any(|it| it == *word);
            let is_inside = place == file || place.parent() != Some(directory);
            !is_same_program || is_inside && !is_repeated
        };
        if file.ancestors().any(names_as_input) {
            continue;
        }
        if is_same_program || has_trained(run) {
            left_out.insert(path, *run);
        } else if may_hold_weights(&path) {
            return Err(ambiguous(&placement.seen_from_directory(&path), run));
        } else {
            prepared.extend(run.id());
        }
    }

    add_emptied_directories(root, &mut left_out);
    let remarks = remarks(placement, &left_out, prepared);
    additions.withheld.extend(left_out.into_keys());
    Ok(remarks)
}

/// Describes what is `left_out`, and the runs whose `prepared` data is sent.
fn remarks(
    placement: &Placement<'_>,
    left_out: &BTreeMap<PathBuf, &RunSummary>,
    prepared: BTreeSet<String>,
) -> Vec<String> {
    let mut remarks = Vec::new();
    let is_outermost = |path: &&PathBuf| path.parent().is_none_or(|it| !left_out.contains_key(it));
    let names = left_out.keys().filter(is_outermost).map(|it| placement.seen_from_directory(it));
    let names = Vec::from_iter(names.map(|name| name.display().to_string()));
    if !names.is_empty() {
        remarks.push(printable(&format!(
            "without {} (results of earlier runs; `--share PATH` gives one to the program)",
            first_names(&names)
        )));
    }
    if !prepared.is_empty() {
        remarks
            .push(format!("with the data that {} wrote", first_names(&Vec::from_iter(prepared))));
    }
    remarks
}

/// Returns the runs that have started in, above or below a folder, the newest first.
async fn runs_near(
    client: &Client,
    namespace: &str,
    root: &Path,
) -> Result<Vec<RunSummary>, Failure> {
    let namespace = namespace.to_owned();
    let request =
        api::ListRunsRequest { namespace, max_ended: Some(MAX_RUNS), ..Default::default() };
    let mut runs = Vec::new();
    for part in client.list_runs(request).await? {
        runs.extend(decode::<Vec<RunSummary>>(&part.json)?);
    }
    runs.retain(|run| {
        let directory = Path::new(&run.directory);
        let is_near = directory.starts_with(root) || root.starts_with(directory);
        run.started_ms.is_some() && directory.is_absolute() && is_near
    });
    runs.sort_by_key(|run| std::cmp::Reverse(run.created_ms));
    Ok(runs)
}

/// Returns what the runs have written in the user's folders, by absolute paths.
async fn claims_of<'r>(
    client: &Client,
    namespace: &str,
    runs: &'r [RunSummary],
) -> Result<HashMap<PathBuf, Vec<Claim<'r>>>, Failure> {
    let requests = Vec::from_iter(runs.iter().map(|run| {
        let name = run.id().unwrap_or_else(|| run.name.clone());
        let name = api::RunName { kind: run.kind.clone(), namespace: namespace.into(), name };
        Box::pin(client.run_record(name))
    }));
    let replies: Vec<_> = stream::iter(requests).buffered(MAX_IN_FLIGHT).collect().await;

    let mut claims: HashMap<PathBuf, Vec<Claim<'r>>> = HashMap::new();
    for (run, reply) in runs.iter().zip(replies) {
        // It may have been deleted meanwhile.
        let Some(reply) = optional(reply)? else { continue };
        let record: RunRecord = decode(&reply.json)?;
        let is_private = JobOptions::of(&record.manifest).folder.is_some();
        // A private run writes through links, which it names from the top of its snapshot.
        let base = record.root().filter(|root| is_private && root.is_absolute());
        let base = base.unwrap_or(run.directory.as_ref()).to_owned();
        let mut add = |path: &str, period, certainty| {
            let path = without_parent_steps(&base.join(path));
            claims.entry(path).or_default().push(Claim { run, period, certainty });
        };

        let began = nanoseconds(run.created_ms);
        let outputs = record.observation.and_then(|observation| observation.outputs);
        if !is_private && (outputs.is_none() || run.ended_ms.is_none()) {
            add("", began..=run.ended_ms.map_or(i64::MAX, nanoseconds), Certainty::Unlisted);
        }
        for output in outputs.into_iter().flatten() {
            let is_one_file = output.files.is_none() && output.link.is_none();
            let first = if is_one_file { output.modified_ns } else { began };
            let is_own = output.writer.is_own() && output.files.is_none();
            let certainty = if is_own { Certainty::Own } else { Certainty::Shared };
            add(&output.path, first..=output.modified_ns, certainty);
        }
    }
    Ok(claims)
}

/// Returns the files that the runs' folders would have if the user had fetched their outputs there.
/// A copy keeps the time of its original.
async fn claims_of_fetched<'r>(
    client: &Client,
    namespace: &str,
    runs: Vec<&'r RunSummary>,
) -> Vec<(PathBuf, Claim<'r>)> {
    let jobs = Vec::from_iter(runs.iter().map(|run| api::Ref {
        kind: run.kind.clone(),
        namespace: namespace.into(),
        name: run.id().unwrap_or_else(|| run.name.clone()),
        ..api::Ref::default()
    }));
    let requests = Vec::from_iter(jobs.iter().map(|job| Box::pin(outputs::known(client, job))));
    let replies: Vec<_> = stream::iter(requests).buffered(MAX_IN_FLIGHT).collect().await;

    let mut claims = Vec::new();
    for (run, reply) in runs.into_iter().zip(replies) {
        let Known::Listed(listing) = reply else { continue };
        for output in listing.files() {
            if output.location.area == Area::Folder && !output.is_sent && output.modified != 0 {
                let period = output.modified..=output.modified;
                let path = Path::new(&run.directory).join(&output.location.path);
                claims.push((path, Claim { run, period, certainty: Certainty::Own }));
            }
        }
    }
    claims
}

fn was_active_at_any(run: &RunSummary, times: &BTreeSet<i64>) -> bool {
    let first = times.range(nanoseconds(run.created_ms) - MAX_CLOCK_OFFSET..).next();
    let ended = run.ended_ms.map_or(i64::MAX, nanoseconds);
    first.is_some_and(|time| *time <= ended.saturating_add(MAX_CLOCK_OFFSET))
}

fn extension(path: &Path) -> &str {
    path.extension().and_then(|it| it.to_str()).unwrap_or_default()
}

fn nanoseconds(milliseconds: u64) -> i64 {
    i64::try_from(milliseconds).unwrap_or(i64::MAX).saturating_mul(1_000_000)
}

impl Claim<'_> {
    fn applies_to(&self, root: &Path, path: &Path) -> bool {
        let extension = extension(path);
        let is_source = source_extensions().any(|it| it == extension);
        let is_download = |folder: &Path| {
            folder.file_name().is_some() && root.join(folder).join(DOWNLOAD_MARKER).exists()
        };
        match self.certainty {
            Certainty::Own => true,
            // A checkpoint has its settings beside its weights, below the top of a project.
            Certainty::Shared => !is_source || extension == "json" && may_hold_weights(path),
            Certainty::Unlisted => {
                !is_source && may_hold_weights(path) && !path.ancestors().any(is_download)
            }
        }
    }
}

/// Whether a command with these words runs the script, the module or else the program of a run.
fn has_same_program(run: &RunSummary, words: &BTreeSet<&str>) -> bool {
    let own = Vec::from_iter(run.command.iter().flat_map(|word| words_of(word)));
    let programs = programs_of(&own);
    words.iter().filter_map(|word| word.rsplit('/').next()).any(|name| programs.contains(&name))
}

fn has_trained(run: &RunSummary) -> bool {
    run.metrics.keys().any(|name| is_named_loss(name) || vocabulary::is_metric(name))
}

/// Adds the directories that a run has created, and that hold nothing but results. A program takes
/// an empty `checkpoint-500` for a checkpoint.
fn add_emptied_directories(root: &Path, left_out: &mut BTreeMap<PathBuf, &RunSummary>) {
    let mut directories = BTreeMap::new();
    for (path, run) in &*left_out {
        for directory in path.ancestors().skip(1).filter(|it| it.file_name().is_some()) {
            directories.insert(directory.to_owned(), *run);
        }
    }
    // Each directory comes after those in it.
    for (directory, run) in directories.into_iter().rev() {
        let absolute = root.join(&directory);
        let began = UNIX_EPOCH + Duration::from_millis(run.created_ms);
        let created = absolute.metadata().and_then(|it| it.created());
        // The program may rely on a directory at the top that the user has made.
        let is_by_run = directory.iter().count() > 1 && may_hold_weights(&directory)
            || created.is_ok_and(|created| created >= began);
        let is_left_out =
            |entry: std::fs::DirEntry| left_out.contains_key(&directory.join(entry.file_name()));
        if is_by_run && absolute.read_dir().is_ok_and(|all| all.flatten().all(is_left_out)) {
            left_out.insert(directory, run);
        }
    }
}

fn ambiguous(path: &Path, run: &RunSummary) -> Failure {
    let path = path.display();
    Failure::usage(printable(&format!(
        "{} wrote {path}, which may be an input of this program, or a checkpoint from which it \
         would resume; if it is an input, add `--share {path}` or name it in the command, and \
         otherwise name it in .musterignore",
        run.id().unwrap_or_else(|| run.name.clone())
    )))
}
