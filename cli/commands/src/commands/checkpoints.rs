//! `muster checkpoint` and `muster checkpoints`

pub(crate) mod args;
mod files;

use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use muster_model::copies::Durability;
use muster_model::secrets::{Syntax, asterisks, text_without_secrets};
use serde_json::{Value, json};

use self::args::{CheckpointSelection, CheckpointsCommand, NamedPin};
use crate::args::{Format, Global, NamedObject};
use crate::connect::connect;
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::jobs::training::{Checkpoint, TrainingStatus, request};
use crate::json::decode;
use crate::output::{Spinner, TextTable, line, print_message, print_rows, print_value};
use crate::resolve;
use crate::target::Target;

/// How often to poll for the outcome of a checkpoint request.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Connects, and returns the request for the training of a job.
async fn open(global: &Global, target: Target) -> Result<(Client, api::TrainingRequest), Failure> {
    let client = connect(global)?;
    let job = request(global, resolve::job(&client, global, target).await?);
    Ok((client, job))
}

/// Requests a checkpoint and waits for it. The coordinator times out every request, so no timeout
/// is needed here.
pub(super) async fn save(global: &Global, args: &NamedObject) -> Result<ExitCode, Failure> {
    let (client, job) = open(global, args.target()?).await?;
    let mut training: TrainingStatus = decode(&client.request_checkpoint(job.clone()).await?.json)?;
    let request_id = training.requested;
    let answer = Spinner::show_during("waiting for all ranks to save", async {
        loop {
            if let Some(answer) = training.answered.take_if(|answer| answer.request >= request_id) {
                return Ok(answer);
            }
            if training.requested < request_id {
                return Err(Failure::not_found(format!("job {} was deleted", job.name)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            training = decode(&client.training(job.clone()).await?.json)?;
        }
    });

    let answer = answer.await?;
    let Some(name) = answer.checkpoint else {
        let reason = answer.error.unwrap_or_default();
        return Err(Failure::refused(
            ErrorCode::CHECKPOINT_REFUSED,
            format!("no checkpoint was committed: {reason}"),
        ));
    };

    let path = training.folder.join(&name);
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({"name": name, "path": path}), format)?
        }
        Format::Name => line(name),
        Format::Table | Format::Wide => line(path.to_string_lossy()),
    }

    Ok(ExitCode::SUCCESS)
}

pub(super) async fn run(global: &Global, command: CheckpointsCommand) -> Result<ExitCode, Failure> {
    match command {
        CheckpointsCommand::Save(args) => save(global, &args).await,
        CheckpointsCommand::List(args) => list(global, &args).await,
        CheckpointsCommand::Verify(selection) => verify(global, &selection).await,
        CheckpointsCommand::Rm { selection, .. } => remove(global, &selection).await,
        CheckpointsCommand::Pin { pin: args, checkpoint } => pin(global, &args, &checkpoint).await,
        CheckpointsCommand::Unpin(args) => unpin(global, &args).await,
    }
}

async fn list(global: &Global, args: &NamedObject) -> Result<ExitCode, Failure> {
    let (client, job) = open(global, args.target()?).await?;
    let json = client.training(job).await?.json;
    let training: TrainingStatus = decode(&json)?;
    let row = |checkpoint: &Checkpoint| {
        let note = match (&checkpoint.damage, &checkpoint.upload_error) {
            (Some(reason), _) => format!("damaged: {reason}"),
            (_, Some(reason)) => format!("the upload fails: {reason}"),
            _ if training.latest.as_ref() == Some(&checkpoint.name) => "latest".into(),
            _ => String::new(),
        };

        let stored = match checkpoint.durability {
            Durability::Written => "written",
            Durability::Copied => "copied",
            Durability::Uploaded => "uploaded",
        };

        let size = indicatif::HumanBytes(checkpoint.bytes).to_string();
        vec![
            checkpoint.name.clone(),
            checkpoint.step.to_string(),
            checkpoint.shards.to_string(),
            size,
            checkpoint.committed.clone(),
            stored.into(),
            checkpoint.pins.join(","),
            note,
        ]
    };

    let uncommitted = files::uncommitted(&training.folder, &training.checkpoints);
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let mut status: Value = decode(&json)?;
            status["uncommitted"] = json!(uncommitted);
            print_value(&status, format)?;
        }
        Format::Name => training.checkpoints.iter().for_each(|checkpoint| line(&checkpoint.name)),
        _ if training.checkpoints.is_empty() && !training.other_trainings.is_empty() => {
            print_message("the job's current training has no checkpoints")
        }
        _ if training.checkpoints.is_empty() => {
            print_message("no checkpoints; a program saves them with muster.checkpoint()")
        }
        _ => {
            let upload = training.upload.as_ref().map(|to| format!(", with uploads to {to}"));
            print_message(format!(
                "in {}{}",
                training.folder.display(),
                upload.unwrap_or_default()
            ));
            let header =
                vec!["NAME", "STEP", "SHARDS", "SIZE", "COMMITTED", "STATE", "PINS", "NOTE"];
            print_rows(&TextTable { header, rows: training.checkpoints.iter().map(row).collect() });
        }
    }

    if matches!(args.output.output, Format::Table | Format::Wide) {
        if let Some(aborted) = &training.last_aborted {
            print_message(format!(
                "the checkpoint of step {} was aborted: {}",
                aborted.step, aborted.reason
            ));
        }
        for other in &training.other_trainings {
            let steps: Vec<String> =
                other.checkpoints.iter().map(|checkpoint| checkpoint.step.to_string()).collect();
            print_message(format!(
                "the job's training `{}` has the steps {} in {}",
                text_without_secrets(&other.command, Syntax::Command, asterisks),
                steps.join(", "),
                other.folder.display()
            ));
        }
        for folder in uncommitted {
            print_message(format!("not committed, and kept until a later checkpoint is: {folder}"));
        }
    }

    Ok(ExitCode::SUCCESS)
}

fn is_named(word: &str, checkpoint: &Checkpoint) -> bool {
    word == checkpoint.name || word.parse() == Ok(checkpoint.step)
}

/// Returns the newest checkpoint that has this name or step.
fn find<'a>(
    training: &'a TrainingStatus,
    job: &str,
    word: &str,
) -> Result<&'a Checkpoint, Failure> {
    training.checkpoints.iter().rfind(|checkpoint| is_named(word, checkpoint)).ok_or_else(|| {
        let message =
            format!("{job} has no checkpoint {word}; `muster checkpoints ls {job}` lists them");
        Failure::not_found(message)
    })
}

async fn pin(global: &Global, args: &NamedPin, word: &str) -> Result<ExitCode, Failure> {
    let (client, job) = open(global, Target::parse(&args.job)).await?;
    let training: TrainingStatus = decode(&client.training(job.clone()).await?.json)?;
    let checkpoint = &find(&training, &args.job, word)?.name;
    client.pin_checkpoint(job, args.name.clone(), Some(checkpoint.clone())).await?;
    print_pin_change(args, checkpoint, "pinned")
}

async fn unpin(global: &Global, args: &NamedPin) -> Result<ExitCode, Failure> {
    let (client, job) = open(global, Target::parse(&args.job)).await?;
    let training: TrainingStatus = decode(&client.training(job.clone()).await?.json)?;
    let Some(pinned) =
        training.checkpoints.iter().find(|checkpoint| checkpoint.pins.contains(&args.name))
    else {
        let NamedPin { job, name, .. } = args;
        let message =
            format!("{job} has no pin {name:?}; `muster checkpoints ls {job}` lists them");
        return Err(Failure::not_found(message));
    };
    client.pin_checkpoint(job, args.name.clone(), None).await?;
    print_pin_change(args, &pinned.name, "unpinned")
}

fn print_pin_change(args: &NamedPin, checkpoint: &str, verb: &str) -> Result<ExitCode, Failure> {
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({"pin": args.name, "checkpoint": checkpoint}), format)?
        }
        Format::Name => line(checkpoint),
        Format::Table | Format::Wide => line(format!("{checkpoint} {verb}")),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the job's training status with the named checkpoints (or all), and their folder on this
/// machine.
async fn fetch_selected(
    global: &Global,
    selection: &CheckpointSelection,
) -> Result<TrainingStatus, Failure> {
    let (client, job) = open(global, Target::parse(&selection.job)).await?;
    let mut training: TrainingStatus = decode(&client.training(job).await?.json)?;
    for word in &selection.names {
        find(&training, &selection.job, word)?;
    }
    training.checkpoints.retain(|checkpoint| {
        selection.names.is_empty() || selection.names.iter().any(|word| is_named(word, checkpoint))
    });
    training.folder = selection.folder.clone().unwrap_or(training.folder);
    Ok(training)
}

async fn verify(global: &Global, selection: &CheckpointSelection) -> Result<ExitCode, Failure> {
    let TrainingStatus { folder, mut checkpoints, upload, .. } =
        fetch_selected(global, selection).await?;
    // Verify the upload if there is one, because no single node may have all shards.
    let upload = if selection.folder.is_none() { upload } else { None };
    for checkpoint in checkpoints.extract_if(.., |checkpoint| {
        upload.is_some() && checkpoint.durability < Durability::Uploaded
    }) {
        print_message(format!("{} is not uploaded", checkpoint.name));
    }

    if checkpoints.is_empty() {
        return Err(Failure::not_found(format!("{} has no checkpoints to verify", selection.job)));
    }

    if upload.is_none() && !folder.is_dir() {
        let message = format!(
            "this machine does not see {}; run the command on a node, or pass its path with \
             --folder",
            folder.display()
        );
        return Err(Failure::not_found(message));
    }

    let is_structured = matches!(selection.output.output, Format::Json | Format::Yaml);
    let mut results = Vec::new();
    let mut exit = ExitCode::SUCCESS;
    for checkpoint in &checkpoints {
        let damage = match &upload {
            Some(upload) => files::verify_upload(upload, checkpoint).await?,
            None => files::verify(&folder, checkpoint).err(),
        };
        if damage.is_some() {
            exit = ExitCode::from(EXIT_JOB_FAILED);
        }
        match &damage {
            _ if is_structured => results.push(json!({"name": checkpoint.name, "damage": damage})),
            Some(reason) => line(format!("{} is damaged: {reason}", checkpoint.name)),
            None => line(format!("{} is whole", checkpoint.name)),
        }
    }

    if is_structured {
        print_value(&json!({"checkpoints": results}), selection.output.output)?;
    }
    Ok(exit)
}

async fn remove(global: &Global, selection: &CheckpointSelection) -> Result<ExitCode, Failure> {
    let TrainingStatus { folder, checkpoints, .. } = fetch_selected(global, selection).await?;
    let names: Vec<String> = checkpoints.iter().map(|checkpoint| checkpoint.name.clone()).collect();
    let job = request(global, Target::parse(&selection.job));
    let remaining: TrainingStatus =
        decode(&connect(global)?.remove_checkpoints(job, names.clone()).await?.json)?;
    for checkpoint in &checkpoints {
        if let Err(reason) = files::delete(&folder, checkpoint, remaining.latest.as_deref()) {
            print_message(format!(
                "the files of {} stay until the job saves or starts again: {reason}",
                checkpoint.name
            ));
        }
    }
    match selection.output.output {
        format @ (Format::Json | Format::Yaml) => print_value(&json!({"removed": names}), format)?,
        _ => names.iter().for_each(|name| line(format!("{name} removed"))),
    }
    Ok(ExitCode::SUCCESS)
}
