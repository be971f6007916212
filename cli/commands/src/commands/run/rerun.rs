//! Names repeated runs of a program. A run that has ended is replaced by the next one of the same
//! name. While a run is still active or may be continued, the next one gets a numbered name.

use std::fs::File;

use muster_client::{Client, api};
use muster_launch::manifest::TrainingSpec;
use muster_model::ErrorCode;
use muster_model::annotations::JobOptions;
use muster_runs::configuration::Configuration;
use muster_runs::earlier::EarlierRun;
use muster_runs::replacement::{Fate, Need, Relation, Start, Successor, resumable};
use serde_json::Value;

use super::existing::{announce_replacement, fetch_existing, free_name, job_with_name};
use super::notes::{self, Notes};
use super::refusals::with_flags;
use super::{earlier_run, node_files};
use crate::args::Global;
use crate::cluster::submit::{ApplyOptions, refused, show_warnings, submit_replacing};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::json::decode;
use crate::output::print_message;
use crate::runs::history::RunHistory;
use crate::target::get_request;

/// The job that already has the name that a new run wants.
enum NameHolder {
    /// A run of the same program from the same directory, which has ended or is suspended.
    Ended(Box<EarlierRun>, Box<api::Object>),
    /// A run of the same program from the same directory, which is still active.
    Active,
    /// An unrelated job.
    Other,
    Gone,
}

/// Creates the job. `explicit_name` is the value of `--name`.
pub(super) async fn create(
    client: &Client,
    global: &Global,
    training: TrainingSpec,
    explicit_name: Option<&str>,
) -> Result<api::Ref, Failure> {
    let _lock = lock_names(global).await?;
    create_as(client, global, training, explicit_name, Start::Beginning).await
}

/// Like [`create`], for a caller that holds the lock of [`lock_names`].
pub(super) async fn create_as(
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    explicit_name: Option<&str>,
    start: Start<'_>,
) -> Result<api::Ref, Failure> {
    let namespace = &global.namespace;
    let mut kept = Vec::new();
    let mut number = 1;
    let mut running = None;
    let mut other = None;
    let mut replaced = String::new();
    loop {
        let manifest = manifest(&training);
        let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
        let reply = submit_replacing(client, &manifest, namespace, options, &replaced).await?;
        let Some(refusal) = reply.refused.first() else {
            if matches!(start, Start::Beginning) {
                mention_checkpoint(kept, &training);
            }
            if number > 1 {
                explain_name(&training.name, running, other);
            }
            mention_awaited_files(client, global, &training).await;
            reply.applied.iter().for_each(show_warnings);
            let job = reply.applied.into_iter().find_map(|applied| applied.r#ref);
            return Ok(job.unwrap_or_default());
        };

        let Some(job) = job_with_name(refusal) else {
            return Err(refused(&manifest, &with_flags(reply.refused)));
        };
        match holder(client, &job, &training).await? {
            NameHolder::Gone => continue,
            // The coordinator cannot replace it in one command.
            NameHolder::Ended(_, object) if !replaced.is_empty() && uid(&object) == replaced => {
                free_name(client, &object).await?;
                continue;
            }
            NameHolder::Ended(run, object) => {
                let successor = Successor {
                    is_name_explicit: explicit_name.is_some(),
                    awaits_job: training.scheduling.depends_on(&job.name),
                    mounts_job: training.attachments.mounts_job(&job.name),
                    start,
                };
                match announce_fate(client, global, &run, successor).await? {
                    Fate::Awaited | Fate::Mounted => {}
                    Fate::Kept(_) => kept.push(*run),
                    Fate::Replaced => {
                        node_files::wait_for_ranks(client, &job).await?;
                        // `--resume` finds the names under which a command has run by this record.
                        let history = RunHistory::of(global, &job.namespace, &job.name)?;
                        if let Err(failure) = history.save_record(client, &job).await {
                            print_message(format!("warning: cannot note {}: {failure}", job.name));
                        }
                        notes::update(client, global, &job, false).await?;
                        let phase = run.summary.phase.to_lowercase();
                        announce_replacement(client, &object, &phase, start).await;
                        replaced = uid(&object).to_owned();
                        continue;
                    }
                }
            }
            name_holder if explicit_name.is_some() => {
                let name = &job.name;
                let reason = match name_holder {
                    NameHolder::Active => "is still running",
                    _ => "is not an earlier run of this program from this directory",
                };
                let advice =
                    format!("delete it with `muster delete {name}`, or choose another --name");
                return Err(Failure::refused(
                    ErrorCode::ALREADY_EXISTS,
                    format!("the job {name} {reason}; {advice}"),
                ));
            }
            NameHolder::Active => drop(running.get_or_insert(job.name)),
            NameHolder::Other => drop(other.get_or_insert(job.name)),
        }

        number += 1;
        training.name = format!("{}-{number}", training.run);
    }
}

fn uid(job: &api::Object) -> &str {
    job.r#ref.as_ref().map_or("", |job| &job.uid)
}

/// Tells the user why a run has got a numbered name.
fn explain_name(name: &str, running: Option<String>, other: Option<String>) {
    let reason = match (running, other) {
        (Some(running), _) => format!("job \"{running}\" is still running; "),
        (None, Some(other)) => format!("job \"{other}\" belongs to another program; "),
        (None, None) => String::new(),
    };
    print_message(format!("{reason}using the name \"{name}\""));
}

/// Returns what becomes of a stopped run, and tells the user what that means for the new one.
async fn announce_fate(
    client: &Client,
    global: &Global,
    run: &EarlierRun,
    successor: Successor<'_>,
) -> Result<Fate, Failure> {
    let files = earlier_run::unfinished_files(client, run).await;
    let was_interrupted =
        || Notes::of(global, &run.job).map(|it| it.was_interrupted(&run.manifest, &run.summary));
    let fate = successor.fate_of(run, files.is_some(), was_interrupted)?;

    let name = &run.job.name;
    match (fate, files) {
        (Fate::Mounted, _) if successor.is_name_explicit => {
            return Err(Failure::usage(format!(
                "--volume: {name} would name this run itself; choose another --name, or mount a \
                 run that `muster get runs {name}` lists"
            )));
        }
        (Fate::Replaced, Some(files)) => print_message(format!(
            "this run starts without the output files of {name:?} ({files}); only `muster run \
             --resume` keeps them in a job's folder"
        )),
        (Fate::Kept(Need::Files), Some(files)) => print_message(format!(
            "this run starts without the output files of \"{name}\" ({files}); `--resume \
             {name}` continues with them"
        )),
        (Fate::Kept(Need::OnHold), _) => {
            let option = node_files::namespace_option(&run.job);
            print_message(format!(
                "{name} is suspended and stays; `muster resume {option}{name}` continues it, and \
                 `muster delete {option}{name}` frees its name"
            ));
        }
        _ => {}
    }
    Ok(fate)
}

/// Tells the user if a run with the same arguments could be continued instead.
fn mention_checkpoint(kept: Vec<EarlierRun>, training: &TrainingSpec) {
    let wanted = Configuration::of(&training.manifest());
    let Some(run) = resumable(kept, &wanted) else { return };
    let Some(checkpoint) = &run.latest else { return };

    let name = &run.job.name;
    let difference = match run.configuration.differing_variables(&wanted) {
        Some(variables) => format!(", which ran with other values of {variables},"),
        None => String::new(),
    };
    print_message(format!(
        "this run starts from the beginning; {name}{difference} has a checkpoint of step {}, and \
         `--resume {name}` continues from it",
        checkpoint.step
    ));
}

/// Tells the user how to read the files of the jobs that a new run waits for, if it would not see
/// them.
async fn mention_awaited_files(client: &Client, global: &Global, training: &TrainingSpec) {
    let awaited = training.scheduling.awaited_jobs();
    for name in awaited.filter(|name| !training.attachments.mounts_job(name)) {
        let Ok(object) = client.get(get_request("", &global.namespace, name)).await else {
            continue;
        };
        let manifest: Value = decode(&object.json).unwrap_or_default();
        if training.folder.is_some() || JobOptions::of(&manifest).sent_folder().is_some() {
            print_message(format!(
                "{} does not see the files that {name} writes; `--volume job://{name}:/in` mounts \
                 them",
                training.name
            ));
        }
    }
}

/// Takes the lock that lets concurrent commands choose their names one at a time.
pub(super) async fn lock_names(global: &Global) -> Result<File, Failure> {
    let folder = RunHistory::root(global)?;
    std::fs::create_dir_all(&folder)?;
    let file = File::create(folder.join("lock"))?;
    let locked = tokio::task::spawn_blocking(move || file.lock().map(|()| file)).await;
    Ok(locked.map_err(std::io::Error::other)??)
}

pub(super) fn manifest(training: &TrainingSpec) -> Manifest {
    let name = format!("the job {}", training.name);
    Manifest::of(name, &training.manifest(), training.directory.clone().into())
}

/// Classifies the job that holds a name.
async fn holder(
    client: &Client,
    job: &api::Ref,
    training: &TrainingSpec,
) -> Result<NameHolder, Failure> {
    let Some(object) = fetch_existing(client, job).await? else { return Ok(NameHolder::Gone) };
    let manifest: Value = decode(&object.json)?;
    match Relation::of(&manifest, object.summary.as_ref(), &training.run, &training.directory) {
        Relation::Unrelated => Ok(NameHolder::Other),
        Relation::Active => Ok(NameHolder::Active),
        Relation::Stopped => {
            let summary = object.summary.clone();
            let run = earlier_run::complete(client, job.clone(), manifest, summary).await?;
            Ok(NameHolder::Ended(Box::new(run), Box::new(object)))
        }
    }
}
