//! The daily loop: a program is run, interrupted, changed and run again. A run that has ended makes room for the next one of
//! its name; beside one that goes on, the next one gets another name.

use std::fs::File;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::earlier::Earlier;
use super::manifest::Training;
use super::refusals::with_flags;
use super::{existing, is_name_taken, node_files, replace};
use crate::args::Global;
use crate::commands::submit::{How, refused, show_warnings, submit};
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{Spinner, say};

/// What has a name already.
enum Holder {
    /// A run of the same program from the same directory, which has ended or was interrupted.
    Ended(String, Box<api::Object>),
    /// Such a run that goes on.
    Active,
    /// Something else.
    Other,
    Gone,
}

/// Creates the job. `chosen`: the name that the user has given it.
pub(super) async fn create(
    client: &Client,
    global: &Global,
    mut training: Training,
    chosen: Option<&str>,
) -> Result<api::Ref, Failure> {
    let namespace = &global.namespace;
    let _turn = turn(global).await?;
    let mut number = 1;
    let (mut running, mut other) = (None, None);
    loop {
        let manifest = manifest(&training);
        let only = How { create_only: true, ..How::default() };
        let reply = submit(client, &manifest, namespace, only).await?;
        let Some(refusal) = reply.refused.first() else {
            if let Some(running) = running {
                let name = &training.name;
                say(format!("{running} is still running, so this run is {name}"));
            } else if let Some(other) = other {
                let name = &training.name;
                say(format!("{other} is another program's job, so this run is {name}"));
            } else if number > 1 {
                say(format!("this run is {}", training.name));
            }
            reply.applied.iter().for_each(show_warnings);
            let job = reply.applied.into_iter().find_map(|applied| applied.r#ref);
            return Ok(job.unwrap_or_default());
        };
        let Some(job) = refusal.r#ref.clone().filter(|_| is_name_taken(&refusal.code)) else {
            return Err(refused(&manifest, &with_flags(reply.refused)));
        };
        match holder(client, &job, &training).await? {
            Holder::Gone => continue,
            Holder::Ended(phase, object) => {
                match node_files::save(client, global, &job).await {
                    Ok(()) => {
                        save(client, global, &job, &object).await?;
                        replace(client, &job, &phase).await?;
                        continue;
                    }
                    Err(failure) if chosen.is_some() => return Err(failure),
                    // The job stays, and this run gets the next name.
                    Err(failure) => say(format!("warning: {failure}")),
                }
            }
            held if chosen.is_some() => {
                let name = &job.name;
                let why = match held {
                    Holder::Active => "is still running",
                    _ => "is no earlier run of this program from this directory",
                };
                let advice =
                    format!("delete it with `muster delete {name}`, or choose another --name");
                return Err(Failure::refused(
                    ErrorCode::ALREADY_EXISTS,
                    format!("the job {name} {why}; {advice}"),
                ));
            }
            Holder::Active => drop(running.get_or_insert(job.name)),
            Holder::Other => drop(other.get_or_insert(job.name)),
        }
        number += 1;
        training.name = format!("{}-{number}", training.run);
    }
}

/// Of several commands that are started together, one after the other looks for a name. Otherwise one could delete what another
/// has just created.
async fn turn(global: &Global) -> Result<File, Failure> {
    let folder = data_dir(global)?.join("runs");
    std::fs::create_dir_all(&folder)?;
    let file = File::create(folder.join("lock"))?;
    let locked = tokio::task::spawn_blocking(move || file.lock().map(|()| file)).await;
    Ok(locked.map_err(std::io::Error::other)??)
}

/// Saves the output of a job that is about to be replaced.
async fn save(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    object: &api::Object,
) -> Result<(), Failure> {
    let earlier = Earlier::of(global, &job.namespace, &job.name)?;
    let what = format!("saving the output of {}", job.name);
    if let Err(failure) = Spinner::around(&what, earlier.save(client, object)).await {
        say(format!("warning: the output of {} is lost in part: {failure}", job.name));
    }
    Ok(())
}

fn manifest(training: &Training) -> Manifest {
    Manifest {
        name: format!("the job {}", training.name),
        bytes: training.manifest().to_string().into_bytes(),
        directory: training.directory.clone().into(),
        folder: None,
    }
}

/// What a job of that name is.
async fn holder(client: &Client, job: &api::Ref, training: &Training) -> Result<Holder, Failure> {
    let Some(object) = existing(client, job).await? else { return Ok(Holder::Gone) };
    let phase = object.summary.as_ref().map(|summary| summary.phase.clone()).unwrap_or_default();
    let manifest: Value = serde_json::from_slice(&object.json).unwrap_or_default();
    let options = JobOptions::of(&manifest);
    if options.run != Some(&*training.run) || options.submit_dir != Some(&*training.directory) {
        return Ok(Holder::Other);
    }
    Ok(match &*phase {
        "Succeeded" | "Failed" | "Suspended" => {
            Holder::Ended(phase.to_lowercase(), Box::new(object))
        }
        _ => Holder::Active,
    })
}
