//! Names repeated runs of a program. A run that has ended is replaced by the next one of the same
//! name. While a run is still active, or is one that `--resume` would continue, the next one
//! gets a numbered name.

use std::fs::File;

use muster_client::{Client, JobPhases, api};
use muster_launch::manifest::TrainingSpec;
use muster_model::ErrorCode;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::configuration::Configuration;
use super::earlier_run::EarlierRun;
use super::existing::{fetch_existing, job_with_name, replace};
use super::node_files;
use super::refusals::with_flags;
use crate::args::Global;
use crate::cluster::submit::{ApplyOptions, refused, show_warnings, submit};
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{Spinner, print_message};
use crate::runs::history::RunHistory;

/// The job that already has the name that a new run wants.
enum NameHolder {
    /// A run of the same program from the same directory, which has ended or was interrupted. Holds
    /// its phase and its object.
    Ended(String, Box<api::Object>),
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
    mut training: TrainingSpec,
    explicit_name: Option<&str>,
) -> Result<api::Ref, Failure> {
    let namespace = &global.namespace;
    let _lock = lock_names(global).await?;
    let resumable = match explicit_name {
        Some(_) => Vec::new(),
        None => resumable_runs(client, global, &training).await?,
    };
    mention_checkpoint(&resumable, &training);

    let mut number = 1;
    let mut running = None;
    let mut other = None;
    loop {
        let manifest = manifest(&training);
        let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
        let reply = submit(client, &manifest, namespace, options).await?;
        let Some(refusal) = reply.refused.first() else {
            if let Some(running) = running {
                let name = &training.name;
                print_message(format!("{running} is still running, so this run is {name}"));
            } else if let Some(other) = other {
                let name = &training.name;
                print_message(format!("{other} is another program's job, so this run is {name}"));
            } else if number > 1 {
                print_message(format!("this run is {}", training.name));
            }
            reply.applied.iter().for_each(show_warnings);
            let job = reply.applied.into_iter().find_map(|applied| applied.r#ref);
            return Ok(job.unwrap_or_default());
        };

        let Some(job) = job_with_name(refusal) else {
            return Err(refused(&manifest, &with_flags(reply.refused)));
        };
        match holder(client, &job, &training).await? {
            NameHolder::Gone => continue,
            NameHolder::Ended(..)
                if resumable.iter().any(|run| run.job.name == job.name)
                    || training.scheduling.depends_on(&job.name) => {}
            NameHolder::Ended(phase, object) => {
                match node_files::save(client, global, &job).await {
                    Ok(()) => {
                        save_output(client, global, &job, &object).await?;
                        replace(client, &job, &phase).await?;
                        continue;
                    }
                    Err(failure) if explicit_name.is_some() => return Err(failure),
                    // The job stays, and this run gets the next name.
                    Err(failure) => print_message(format!("warning: {failure}")),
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

/// Returns the runs that must stay for `--resume`: of each configuration, the one with the newest
/// checkpoint, if it is unfinished.
async fn resumable_runs(
    client: &Client,
    global: &Global,
    training: &TrainingSpec,
) -> Result<Vec<EarlierRun>, Failure> {
    let mut newest: Vec<EarlierRun> = Vec::new();
    for run in EarlierRun::all_of_program(client, global, training).await? {
        if newest.iter().all(|other| other.configuration != run.configuration) {
            newest.push(run);
        }
    }
    newest.retain(EarlierRun::is_unfinished);
    Ok(newest)
}

/// Tells the user if a run with the same arguments could be continued instead.
fn mention_checkpoint(resumable: &[EarlierRun], training: &TrainingSpec) {
    let wanted = Configuration::of(&training.manifest());
    let identical = resumable.iter().find(|run| run.configuration == wanted);
    let similar = resumable.iter().find(|run| run.configuration.has_same_arguments(&wanted));
    let Some(run) = identical.or(similar) else { return };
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

/// Takes the lock that lets concurrent commands choose their names one at a time. Otherwise one
/// command could delete the job that another has just created.
pub(super) async fn lock_names(global: &Global) -> Result<File, Failure> {
    let folder = data_dir(global)?.join("runs");
    std::fs::create_dir_all(&folder)?;
    let file = File::create(folder.join("lock"))?;
    let locked = tokio::task::spawn_blocking(move || file.lock().map(|()| file)).await;
    Ok(locked.map_err(std::io::Error::other)??)
}

/// Saves the output of a job that is about to be replaced.
async fn save_output(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    object: &api::Object,
) -> Result<(), Failure> {
    let history = RunHistory::of(global, &job.namespace, &job.name)?;
    let message = format!("saving the output of {}", job.name);
    if let Err(failure) = Spinner::show_during(&message, history.save(client, object)).await {
        print_message(format!(
            "warning: the output of {} was not saved completely: {failure}",
            job.name
        ));
    }
    Ok(())
}

pub(super) fn manifest(training: &TrainingSpec) -> Manifest {
    Manifest {
        name: format!("the job {}", training.name),
        bytes: training.manifest().to_string().into_bytes(),
        directory: training.directory.clone().into(),
        folder: None,
    }
}

/// Classifies the job that holds a name.
async fn holder(
    client: &Client,
    job: &api::Ref,
    training: &TrainingSpec,
) -> Result<NameHolder, Failure> {
    let Some(object) = fetch_existing(client, job).await? else { return Ok(NameHolder::Gone) };
    let manifest: Value = serde_json::from_slice(&object.json).unwrap_or_default();
    let options = JobOptions::of(&manifest);
    if options.run != Some(&*training.run) || options.submit_dir != Some(&*training.directory) {
        return Ok(NameHolder::Other);
    }
    Ok(match &object.summary {
        Some(summary) if summary.is_finished() || summary.is_suspended() => {
            NameHolder::Ended(summary.phase.to_lowercase(), Box::new(object))
        }
        _ => NameHolder::Active,
    })
}
