//! `muster checkpoint` and `muster checkpoints`

mod files;

use std::process::ExitCode;
use std::time::Duration;

use muster_model::ErrorCode;
use muster_model::copies::Durability;
use serde_json::json;

use super::training::{Checkpoint, Training, decode, request};
use crate::args::{CheckpointsCommand, Format, Global, Named, SomeCheckpoints};
use crate::connect::connect;
use crate::exit::{Failure, JOB_FAILED};
use crate::output::{Rows, Spinner, line, print_rows, print_value, say};
use crate::target::Target;

/// How often the outcome of a request is asked for.
const LOOK: Duration = Duration::from_millis(100);

/// Asks for a checkpoint and waits for it. The coordinator ends every request in time.
pub(super) async fn save(global: &Global, args: &Named) -> Result<ExitCode, Failure> {
    let (job, client) = (request(global, args.target()?), connect(global)?);
    let mut training: Training = decode(&client.request_checkpoint(job.clone()).await?.json)?;
    let asked = training.requested;
    let answer = Spinner::around("waiting for all ranks to save", async {
        loop {
            if let Some(answer) = training.answered.take_if(|answer| answer.request >= asked) {
                return Ok(answer);
            }
            if training.requested < asked {
                return Err(Failure::refused(
                    ErrorCode::NOT_FOUND,
                    format!("job {} was deleted", job.name),
                ));
            }
            tokio::time::sleep(LOOK).await;
            training = decode(&client.training(job.clone()).await?.json)?;
        }
    });
    let answer = answer.await?;
    let Some(name) = answer.checkpoint else {
        let why = answer.error.unwrap_or_default();
        return Err(Failure::refused(
            ErrorCode::CHECKPOINT_REFUSED,
            format!("no checkpoint was committed: {why}"),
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
        CheckpointsCommand::Ls(args) => list(global, &args).await,
        CheckpointsCommand::Verify(which) => verify(global, &which).await,
        CheckpointsCommand::Rm { which, .. } => remove(global, &which).await,
    }
}

async fn list(global: &Global, args: &Named) -> Result<ExitCode, Failure> {
    let job = request(global, args.target()?);
    let json = connect(global)?.training(job).await?.json;
    let training: Training = decode(&json)?;
    let row = |one: &Checkpoint| {
        let note = match (&one.damage, &one.upload_error) {
            (Some(why), _) => format!("damaged: {why}"),
            (_, Some(why)) => format!("the upload fails: {why}"),
            _ if training.latest.as_ref() == Some(&one.name) => "latest".into(),
            _ => String::new(),
        };
        let stored = match one.durability {
            Durability::Written => "written",
            Durability::Copied => "copied",
            Durability::Uploaded => "uploaded",
        };
        let size = indicatif::HumanBytes(one.bytes).to_string();
        vec![
            one.name.clone(),
            one.step.to_string(),
            one.shards.to_string(),
            size,
            one.committed.clone(),
            stored.into(),
            note,
        ]
    };
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => print_value(&decode(&json)?, format)?,
        Format::Name => training.checkpoints.iter().for_each(|one| line(&one.name)),
        _ if training.checkpoints.is_empty() => {
            say("no checkpoints; a program saves them with muster.checkpoint()")
        }
        _ => {
            let upload = training.upload.as_ref().map(|to| format!(", with uploads to {to}"));
            say(format!("in {}{}", training.folder.display(), upload.unwrap_or_default()));
            let header = vec!["NAME", "STEP", "SHARDS", "SIZE", "COMMITTED", "STATE", "NOTE"];
            print_rows(&Rows { header, rows: training.checkpoints.iter().map(row).collect() });
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The job with the checkpoints that are named, or all, and its folder on this machine.
async fn chosen(global: &Global, which: &SomeCheckpoints) -> Result<Training, Failure> {
    let job = request(global, Target::parse(&which.job));
    let mut training: Training = decode(&connect(global)?.training(job).await?.json)?;
    let means = |word: &String, one: &Checkpoint| *word == one.name || word.parse() == Ok(one.step);
    let is_unknown = |word: &&String| !training.checkpoints.iter().any(|one| means(word, one));
    if let Some(word) = which.names.iter().find(is_unknown) {
        let message = format!(
            "{0} has no checkpoint {word}; `muster checkpoints ls {0}` lists them",
            which.job
        );
        return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
    }
    training
        .checkpoints
        .retain(|one| which.names.is_empty() || which.names.iter().any(|word| means(word, one)));
    training.folder = which.folder.clone().unwrap_or(training.folder);
    Ok(training)
}

async fn verify(global: &Global, which: &SomeCheckpoints) -> Result<ExitCode, Failure> {
    let Training { folder, mut checkpoints, upload, .. } = chosen(global, which).await?;
    // No node need have all shards.
    let upload = upload.filter(|_| which.folder.is_none());
    for one in
        checkpoints.extract_if(.., |one| upload.is_some() && one.durability < Durability::Uploaded)
    {
        say(format!("{} is not uploaded", one.name));
    }
    if checkpoints.is_empty() {
        return Err(Failure::refused(
            ErrorCode::NOT_FOUND,
            format!("{} has no checkpoints to verify", which.job),
        ));
    }
    if upload.is_none() && !folder.is_dir() {
        let message = format!(
            "this machine does not see {}; run the command on a node, or say with --folder where it is",
            folder.display()
        );
        return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
    }
    let is_data = matches!(which.output.output, Format::Json | Format::Yaml);
    let (mut found, mut exit) = (Vec::new(), ExitCode::SUCCESS);
    for one in &checkpoints {
        let damage = match &upload {
            Some(upload) => files::damage_of_upload(upload, one).await?,
            None => files::verify(&folder, one).err(),
        };
        if damage.is_some() {
            exit = ExitCode::from(JOB_FAILED);
        }
        match &damage {
            _ if is_data => found.push(json!({"name": one.name, "damage": damage})),
            Some(why) => line(format!("{} is damaged: {why}", one.name)),
            None => line(format!("{} is whole", one.name)),
        }
    }
    if is_data {
        print_value(&json!({"checkpoints": found}), which.output.output)?;
    }
    Ok(exit)
}

async fn remove(global: &Global, which: &SomeCheckpoints) -> Result<ExitCode, Failure> {
    let Training { folder, checkpoints, .. } = chosen(global, which).await?;
    let names: Vec<String> = checkpoints.iter().map(|one| one.name.clone()).collect();
    let job = request(global, Target::parse(&which.job));
    let left: Training =
        decode(&connect(global)?.remove_checkpoints(job, names.clone()).await?.json)?;
    for one in &checkpoints {
        if let Err(why) = files::delete(&folder, one, left.latest.as_deref()) {
            say(format!(
                "the files of {} stay until the job saves or starts again: {why}",
                one.name
            ));
        }
    }
    match which.output.output {
        format @ (Format::Json | Format::Yaml) => print_value(&json!({"removed": names}), format)?,
        _ => names.iter().for_each(|name| line(format!("{name} removed"))),
    }
    Ok(ExitCode::SUCCESS)
}
