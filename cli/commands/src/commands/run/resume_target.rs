//! Fetches the runs that `muster run --resume` could continue, and explains why none is chosen.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use muster_client::{Client, api};
use muster_launch::manifest::TrainingSpec;
use muster_launch::shell::shell_line;
use muster_model::secrets::{asterisks, without_secrets};
use muster_model::{ObjectMeta, RunNumber};
use muster_runs::configuration::Configuration;
use muster_runs::earlier::{EarlierRun, is_name_of};
use muster_runs::resumption::{Candidates, Decision, Doubt, Place, ResumeTarget};
use muster_runs::saved::{DEFAULT_FOLDER, SavedRun};

use super::configuration::command_line;
use super::earlier_run::{self, program_job};
use super::node_files;
use super::{notes, saved_run};
use crate::args::Global;
use crate::exit::Failure;
use crate::jobs::training;
use crate::runs::history::RunHistory;
use crate::runs::{self, Filter, Run};

/// The search for one command.
pub(super) struct Search<'a> {
    client: &'a Client,
    global: &'a Global,
    training: &'a TrainingSpec,
    wanted: Configuration,
}

impl<'a> Search<'a> {
    pub(super) fn new(client: &'a Client, global: &'a Global, training: &'a TrainingSpec) -> Self {
        Self { client, global, training, wanted: Configuration::of(&training.manifest()) }
    }

    /// `word` is a run or a path, perhaps followed by `:PIN` or `:STEP`.
    pub(super) async fn find(&self, word: Option<&str>) -> Result<ResumeTarget, Failure> {
        let Some(word) = word else {
            return self.with_latest_checkpoint(self.of_program().await?).await;
        };
        let Some((place, checkpoint)) = Place::parse(word) else {
            return Err(Failure::usage(
                "--resume: the name of the run is empty; give a run or a checkpoint folder, or no \
                 value to continue the run with the same arguments",
            ));
        };
        let target = match place {
            Place::Path(path) => self.at_path(path)?,
            Place::Run(name) => self.named(name).await?,
        };
        let Some(checkpoint) = checkpoint else { return self.with_latest_checkpoint(target).await };
        match target {
            ResumeTarget::Job(run) => self.checkpoint_of_job(run.job, checkpoint).await,
            ResumeTarget::Saved(mut run) => {
                run.select(checkpoint)?;
                Ok(ResumeTarget::Saved(run))
            }
        }
    }

    /// An earlier run never runs again, so a new job starts from its checkpoints.
    async fn with_latest_checkpoint(&self, target: ResumeTarget) -> Result<ResumeTarget, Failure> {
        let ResumeTarget::Job(run) = &target else { return Ok(target) };
        if !runs::is_earlier_run(&run.job) {
            return Ok(target);
        }

        let name = &run.job.name;
        let Some(latest) = &run.latest else {
            let message = format!(
                "--resume: {name} has no checkpoint that Muster knows; `muster run --from {name}` \
                 repeats it, and `--volume job://{name}:/in` gives its files to a new run"
            );
            return Err(Failure::not_found(message));
        };
        Ok(ResumeTarget::Saved(self.saved_checkpoints(run, &latest.name).await?))
    }

    /// Returns the runs of this program from this directory, the newest first.
    async fn runs_of_program(&self) -> Result<Vec<Run>, Failure> {
        let TrainingSpec { run: program, directory, .. } = self.training;
        let request = api::ListRequest { refs_only: true, ..runs::request(self.global) };
        let jobs = self.client.list(request).await?.items.into_iter().filter_map(|it| it.r#ref);
        let mut names: BTreeSet<_> =
            jobs.map(|it| RunNumber::split(&it.name).0.to_owned()).collect();
        names.retain(|name| is_name_of(program, name));

        // The same command may have run under any name.
        let command = without_secrets(&self.training.command, asterisks);
        for stored in RunHistory::all(self.global, &self.global.namespace)? {
            if stored.run.command == command {
                names.insert(stored.run.name);
            }
        }

        let mut found = Vec::new();
        for name in &names {
            let filter = Filter { name: Some(name), max_ended: None };
            found.extend(runs::list(self.client, self.global, filter).await?);
        }
        found.retain(|run| run.record.directory == *directory);
        found.sort_by_key(|run| Reverse(run.record.created_ms));
        Ok(found)
    }

    /// Fetches the job of a run, if this program has submitted it under its usual name.
    async fn job_of(&self, run: &Run) -> Result<Option<EarlierRun>, Failure> {
        match &run.job {
            Some(job) if run.record.program.as_ref() == Some(&self.training.run) => {
                let job = program_job(self.global, job.name.clone());
                earlier_run::fetch(self.client, job).await
            }
            _ => Ok(None),
        }
    }

    fn at_path(&self, path: &Path) -> Result<ResumeTarget, Failure> {
        if path.to_string_lossy().contains("://") {
            let message = "--resume takes a run or a path on this machine; download the folder of \
                           the checkpoint first";
            return Err(Failure::usage(message));
        }
        let runs = SavedRun::at(path, &self.wanted, &saved_run::warn)?;
        self.accept(Candidates::new(&self.wanted, Vec::new(), runs).choose())
    }

    async fn named(&self, name: &str) -> Result<ResumeTarget, Failure> {
        let job = program_job(self.global, name.to_owned());
        if let Some(run) = earlier_run::fetch(self.client, job).await? {
            return Ok(ResumeTarget::Job(Box::new(run)));
        }

        let saved = saved_run::discover(self.global, &self.training.directory, |job| job == name)?;
        if !saved.is_empty() {
            return self.accept(Candidates::new(&self.wanted, Vec::new(), saved).choose());
        }
        let in_default_folder = Path::new(&self.training.directory).join(DEFAULT_FOLDER).join(name);
        for path in [Path::new(name), &in_default_folder] {
            if path.exists() {
                return self.at_path(path);
            }
        }

        let message = format!(
            "there is no run {name} to resume, and no checkpoint folder of one on this machine; \
             `muster get` lists the jobs, --resume PATH names a folder, and a run without --resume \
             starts from the beginning"
        );
        Err(Failure::not_found(message))
    }

    async fn of_program(&self) -> Result<ResumeTarget, Failure> {
        let TrainingSpec { run: program, directory, .. } = self.training;
        let mut jobs = Vec::new();
        let mut replaced = Vec::new();
        for run in self.runs_of_program().await? {
            if run.current_job().is_some() {
                jobs.extend(self.job_of(&run).await?);
            } else if run.record.command == self.training.command {
                replaced.push(run);
            }
        }

        let saved = saved_run::discover(self.global, directory, |job| is_name_of(program, job))?;
        let mut candidates = Candidates::new(&self.wanted, jobs, saved);
        if let Some(run) = replaced.first()
            && !candidates.has_wanted_arguments()
        {
            candidates.add_replaced(self.job_of(run).await?);
        }
        self.accept(candidates.choose_unnamed())
    }

    /// Finds the files of a job's pinned checkpoint, or of its checkpoint of a step.
    async fn checkpoint_of_job(&self, job: api::Ref, word: &str) -> Result<ResumeTarget, Failure> {
        let run = earlier_run::prepare(self.client, job).await?;
        let name = &run.job.name;
        let status = training::status(self.client, &run.job).await?;
        let mut checkpoints = status.iter().flat_map(|status| &status.checkpoints);
        let Some(wanted) = checkpoints.rfind(|checkpoint| {
            checkpoint.pins.iter().any(|pin| pin == word) || word.parse() == Ok(checkpoint.step)
        }) else {
            let message = format!(
                "--resume: {name} has no pin or step {word}; `muster checkpoints ls {name}` lists \
                 them"
            );
            return Err(Failure::not_found(message));
        };

        let mut saved = self.saved_checkpoints(&run, &wanted.name).await?;
        saved.narrow(word, |checkpoint| checkpoint.id.to_string() == wanted.name)?;
        Ok(ResumeTarget::Saved(saved))
    }

    /// Finds the checkpoints of a job on this machine, after copying those that are on its nodes.
    async fn saved_checkpoints(&self, run: &EarlierRun, wanted: &str) -> Result<SavedRun, Failure> {
        let name = &run.job.name;
        let find = || {
            let directory = run.directory().unwrap_or_default();
            let is_wanted = |job: &str| job == RunNumber::split(name).0;
            let saved = saved_run::discover(self.global, directory, is_wanted)?;
            let uid = run.manifest.uid();
            Ok::<_, Failure>(saved.into_iter().find(|saved| saved.is_of_job(uid)))
        };
        if runs::is_earlier_run(&run.job)
            && let Some(saved) = find()?.filter(|saved| saved.latest().id.to_string() == wanted)
        {
            return Ok(saved);
        }

        node_files::copy(self.client, self.global, &run.job).await?;
        notes::update(self.client, self.global, &run.job, false).await?;
        find()?.ok_or_else(|| {
            let message = format!(
                "--resume: this machine does not see the checkpoints of {name}, or they are another \
                 user's; run the command on a machine that does, or copy {wanted} and name the copy"
            );
            Failure::not_found(message)
        })
    }

    /// Returns the chosen run, or the refusal that says why there is none.
    fn accept(&self, decision: Decision) -> Result<ResumeTarget, Failure> {
        match decision {
            Decision::Resume(target) => Ok(target),
            Decision::Ask(doubt, candidates) => Err(self.ask_for_name(doubt, &candidates)),
            Decision::NoRun => {
                let TrainingSpec { run: program, directory, .. } = self.training;
                let message = format!(
                    "there is no run of {program} from {directory} to resume; `muster get` lists \
                     the jobs, --resume RUN names one, and --resume PATH a checkpoint folder"
                );
                Err(Failure::not_found(message))
            }
        }
    }

    /// Returns the refusal that lists the runs among which the user has to choose.
    fn ask_for_name(&self, doubt: Doubt, candidates: &[ResumeTarget]) -> Failure {
        let reason = match doubt {
            Doubt::Several => "several runs could be meant",
            Doubt::UnknownCommand => "a checkpoint folder does not say which command wrote it",
            Doubt::Gone => {
                "the run with these arguments was replaced or deleted and has left no checkpoint \
                 here, and the remaining ones have others"
            }
        };
        let mut message = format!("--resume: {reason}:\n");
        let mut options = "--resume PATH";
        for candidate in candidates {
            if matches!(candidate, ResumeTarget::Job(_)) {
                options = "--resume RUN or --resume PATH";
            }
            let configuration = candidate.configuration(&self.wanted);
            message += &format!("  {}: {}", describe(candidate), command_line(&configuration));
            if configuration.is_known()
                && let Some(variables) = configuration.differing_variables(&self.wanted)
            {
                message += &format!(", with other values of {variables}");
            }
            message.push('\n');
        }

        message += &format!(
            "name the one to continue with {options}, or leave out --resume to start from the \
             beginning"
        );
        Failure::usage(message)
    }
}

/// Returns the word that selects a candidate, and its state.
fn describe(candidate: &ResumeTarget) -> String {
    match candidate {
        ResumeTarget::Job(run) => {
            let checkpoint = match &run.latest {
                Some(latest) => format!("checkpoint of step {}", latest.step),
                None => "no checkpoint".to_owned(),
            };
            format!("{} ({}, {checkpoint})", run.job.name, run.summary.phase)
        }
        ResumeTarget::Saved(run) => {
            let folder = shell_line(&[run.latest().folder().display().to_string()]);
            format!("{folder} (checkpoint of step {})", run.latest().id.step)
        }
    }
}
