//! The coordinator's status of a job's training, and how `muster describe` shows it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use muster_client::{Client, api};
pub(crate) use muster_runs::earlier::Checkpoint;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::args::Global;
use crate::cluster::objects::optional;
use crate::exit::Failure;
use crate::json::{decode, invalid};
use crate::output::{TextTable, elapsed, line, print_rows};
use crate::target::Target;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrainingStatus {
    pub(crate) folder: PathBuf,
    pub(crate) upload: Option<String>,
    pub(crate) checkpoints: Vec<Checkpoint>,
    #[serde(default)]
    pub(crate) other_trainings: Vec<OtherTraining>,
    pub(crate) latest: Option<String>,
    pub(crate) requested: u64,
    pub(crate) answered: Option<CheckpointReply>,
    pub(crate) last_aborted: Option<Aborted>,
    values: BTreeMap<String, String>,
    goodput: f64,
    productive_seconds: f64,
    held_seconds: f64,
    generations: Vec<Generation>,
}

impl TrainingStatus {
    /// Whether the job has called `muster.init`, which reports its folder.
    pub(crate) fn uses_module(&self) -> bool {
        self.folder.is_absolute()
    }

    /// Whether the program would save a checkpoint if it were suspended now.
    pub(crate) fn can_save(&self) -> bool {
        self.uses_module() && self.generations.last().is_some_and(|last| last.last_step.is_some())
    }

    /// Whether the last generation is known not to have asked for a checkpoint to resume from.
    pub(crate) fn has_ignored_checkpoints(&self) -> bool {
        // Generations are recorded from the first call of `muster.init`.
        let Some(last) = self.generations.last() else { return true };
        let steps = [last.resumed_step, last.saved_step, last.last_step];

        // The steps describe only the last of several trainings.
        self.latest.is_some()
            && self.other_trainings.is_empty()
            && steps.iter().all(Option::is_none)
    }
}

/// A training that the job has run before its current one.
#[derive(Debug, Deserialize)]
pub(crate) struct OtherTraining {
    pub(crate) command: String,
    pub(crate) folder: PathBuf,
    pub(crate) checkpoints: Vec<Checkpoint>,
}

/// A checkpoint that was aborted, and that no committed one has followed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Aborted {
    pub(crate) step: u64,
    pub(crate) reason: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct CheckpointReply {
    pub(crate) request: u64,
    pub(crate) checkpoint: Option<String>,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Generation {
    generation: u32,
    seconds: f64,
    startup_seconds: f64,
    resumed_step: Option<u64>,
    saved_step: Option<u64>,
    last_step: Option<u64>,
    end: Option<String>,
}

pub(crate) fn request(global: &Global, target: Target) -> api::TrainingRequest {
    api::TrainingRequest {
        kind: target.kind,
        namespace: global.namespace.clone(),
        name: target.name,
    }
}

/// Fetches the training status of an object, if it is a job whose program reports its steps.
pub(crate) async fn of(client: &Client, object: &api::Object) -> Result<Option<Value>, Failure> {
    let Some(job) = object.r#ref.clone() else {
        return Ok(None);
    };
    if object.summary.is_none() {
        return Ok(None);
    }
    let request = api::TrainingRequest { kind: job.kind, namespace: job.namespace, name: job.name };
    let status: Value = decode(&client.training(request).await?.json)?;
    Ok(status["generations"][0].is_object().then_some(status))
}

/// Returns the job's last checkpoint if that was aborted. Returns `None` as well if the job cannot
/// be read.
pub(crate) async fn last_aborted(client: &Client, job: &api::Ref) -> Option<Aborted> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let reply = client.training(api::TrainingRequest { kind, namespace, name }).await.ok()?;
    decode::<TrainingStatus>(&reply.json).ok()?.last_aborted
}

/// Returns `None` if the job is gone.
pub(crate) async fn status(
    client: &Client,
    job: &api::Ref,
) -> Result<Option<TrainingStatus>, Failure> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let reply = client.training(api::TrainingRequest { kind, namespace, name }).await;
    optional(reply)?.map(|reply| decode(&reply.json)).transpose()
}

/// Returns the checkpoint from which a job would resume. Damaged ones count, because they are
/// verified again.
pub(crate) async fn latest_checkpoint(
    client: &Client,
    job: &api::Ref,
) -> Result<Option<Checkpoint>, Failure> {
    let Some(mut training) = status(client, job).await? else { return Ok(None) };
    Ok(training.checkpoints.pop().or_else(|| training.other_trainings.pop()?.checkpoints.pop()))
}

pub(crate) fn show(training: Value) -> Result<(), Failure> {
    let training: TrainingStatus = serde_json::from_value(training).map_err(invalid)?;
    let span = |seconds| elapsed(Duration::try_from_secs_f64(seconds).unwrap_or_default());
    let step = |step: Option<u64>| step.map_or("-".into(), |step| step.to_string());
    let values: String =
        training.values.iter().map(|(name, value)| format!(", {name} {value}")).collect();
    let latest = training.latest.map_or("none".into(), |name| training.folder.join(name));
    let productive = span(training.productive_seconds);
    let held = span(training.held_seconds);
    line("\nTraining:");
    line(format!(
        "  Step:        {}{values}",
        step(training.generations.iter().rev().find_map(|generation| generation.last_step))
    ));

    line(format!("  Checkpoint:  {}", latest.display()));
    line(format!("  Goodput:     {:.1} % ({productive} of {held})\n", training.goodput * 100.0));
    let row = |generation: Generation| {
        vec![
            format!("  {}", generation.generation),
            span(generation.seconds),
            format!("{:.1}s", generation.startup_seconds),
            step(generation.resumed_step),
            step(generation.saved_step),
            step(generation.last_step),
            generation.end.unwrap_or_default(),
        ]
    };

    let header = vec!["  GENERATION", "TIME", "STARTUP", "RESUMED", "SAVED", "REACHED", "END"];
    print_rows(&TextTable { header, rows: training.generations.into_iter().map(row).collect() });
    Ok(())
}
