//! Finds what `muster run --resume` continues. It refuses wherever that would be a guess.

use std::path::Path;

use muster_client::{Client, api};
use muster_launch::manifest::TrainingSpec;
use muster_launch::shell::shell_line;
use muster_model::{ErrorCode, JobName};

use super::configuration::{Choice, Configuration, choose};
use super::earlier_run::{EarlierRun, is_name_of, program_job};
use super::saved_run::{DEFAULT_FOLDER, SavedRun};
use super::{node_files, notes};
use crate::args::Global;
use crate::commands::checkpoints::saved::SavedCheckpoint;
use crate::exit::Failure;
use crate::jobs::training;
use crate::runs::history::RunHistory;

pub(super) enum ResumeTarget {
    /// The job runs again.
    Job(Box<EarlierRun>),
    /// A new job starts from these checkpoints.
    Saved(SavedRun),
}

impl ResumeTarget {
    fn configuration(&self, wanted: &Configuration) -> Configuration {
        match self {
            Self::Job(run) => run.configuration.clone(),
            Self::Saved(run) => run.configuration(wanted),
        }
    }

    /// Returns the word that selects it, and its state.
    fn describe(&self) -> String {
        match self {
            Self::Job(run) => {
                let checkpoint = match &run.latest {
                    Some(latest) => format!("checkpoint of step {}", latest.step),
                    None => "no checkpoint".to_owned(),
                };
                format!("{} ({}, {checkpoint})", run.job.name, run.summary.phase)
            }
            Self::Saved(run) => {
                let folder = shell_line(&[run.latest().folder().display().to_string()]);
                format!("{folder} (checkpoint of step {})", run.latest().id.step)
            }
        }
    }
}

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
        let Some(word) = word else { return self.of_program().await };
        let (place, checkpoint) = match word.rsplit_once(':') {
            Some((place, checkpoint)) if !checkpoint.contains('/') && !Path::new(word).exists() => {
                (place, Some(checkpoint))
            }
            _ => (word, None),
        };

        if place.is_empty() {
            return Err(Failure::usage(
                "--resume: the name of the run is empty; give a run or a checkpoint folder, or no \
                 value to continue the run with the same arguments",
            ));
        }

        let is_path = place.contains('/')
            || place.starts_with('.')
            || (JobName::new(place).is_err() && Path::new(place).exists());
        let target =
            if is_path { self.at_path(Path::new(place))? } else { self.named(place).await? };
        let Some(checkpoint) = checkpoint else { return Ok(target) };
        match target {
            ResumeTarget::Job(run) => self.checkpoint_of_job(run.job, checkpoint).await,
            ResumeTarget::Saved(mut run) => {
                let matches = |saved: &SavedCheckpoint| {
                    saved.has_pin(checkpoint) || checkpoint.parse() == Ok(saved.id.step.0)
                };
                run.narrow(checkpoint, matches)?;
                Ok(ResumeTarget::Saved(run))
            }
        }
    }

    fn at_path(&self, path: &Path) -> Result<ResumeTarget, Failure> {
        if path.to_string_lossy().contains("://") {
            let message = "--resume takes a run or a path on this machine; download the folder of \
                           the checkpoint first";
            return Err(Failure::usage(message));
        }
        let runs = SavedRun::at(path, &self.wanted)?;
        self.choose(runs.into_iter().map(ResumeTarget::Saved).collect())
    }

    async fn named(&self, name: &str) -> Result<ResumeTarget, Failure> {
        let job = program_job(self.global, name.to_owned());
        if let Some(run) = EarlierRun::fetch(self.client, job).await? {
            return Ok(ResumeTarget::Job(Box::new(run)));
        }

        let saved = SavedRun::discover(self.global, &self.training.directory, |job| job == name)?;
        if !saved.is_empty() {
            return self.choose(saved.into_iter().map(ResumeTarget::Saved).collect());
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
        Err(Failure::refused(ErrorCode::NOT_FOUND, message))
    }

    async fn of_program(&self) -> Result<ResumeTarget, Failure> {
        let TrainingSpec { run: program, directory, .. } = self.training;
        let jobs = EarlierRun::all_of_program(self.client, self.global, self.training).await?;
        let mut saved = SavedRun::discover(self.global, directory, |job| is_name_of(program, job))?;
        saved.retain(|run| !jobs.iter().any(|job| run.is_of_job(notes::uid_of(&job.manifest))));

        let (usable, empty): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.has_checkpoint() || job.is_active());

        let of_job = |run| ResumeTarget::Job(Box::new(run));
        let mut candidates: Vec<ResumeTarget> = usable.into_iter().map(of_job).collect();
        candidates.extend(saved.into_iter().map(ResumeTarget::Saved));
        candidates.extend(empty.into_iter().map(of_job));
        if candidates.is_empty() {
            let message = format!(
                "there is no run of {program} from {directory} to resume; `muster get` lists the \
                 jobs, --resume RUN names one, and --resume PATH a checkpoint folder"
            );
            return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
        }

        let configurations = self.configurations(&candidates);
        if !configurations.iter().any(|other| other.has_same_arguments(&self.wanted)) {
            if !configurations.iter().all(Configuration::is_known) {
                let reason = "a checkpoint folder does not say which command wrote it";
                return Err(self.ask_for_name(reason, &candidates));
            }
            if self.is_in_history()? {
                let reason = "the run with these arguments was replaced or deleted and has left no \
                              checkpoint here, and the remaining ones have others";
                return Err(self.ask_for_name(reason, &candidates));
            }
        }
        self.choose(candidates)
    }

    /// Whether the history has a run of the same command from the same directory.
    fn is_in_history(&self) -> Result<bool, Failure> {
        let history = RunHistory::all(self.global, &self.global.namespace)?;
        Ok(history.iter().any(|stored| {
            stored.run.command == self.training.command
                && stored.run.directory == self.training.directory
        }))
    }

    /// Finds the files of a job's pinned checkpoint, or of its checkpoint of a step.
    async fn checkpoint_of_job(&self, job: api::Ref, word: &str) -> Result<ResumeTarget, Failure> {
        let run = EarlierRun::prepare(self.client, job).await?;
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
            return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
        };

        node_files::save(self.client, self.global, &run.job).await?;
        notes::update(self.client, self.global, &run.job, false).await?;
        let directory = run.directory().unwrap_or_default();
        let saved = SavedRun::discover(self.global, directory, |job| job == name)?;
        let uid = notes::uid_of(&run.manifest);
        let Some(mut saved) = saved.into_iter().find(|saved| saved.is_of_job(uid)) else {
            let message = format!(
                "--resume: this machine does not see the checkpoints of {name}, or they are another \
                 user's; run the command on a machine that does, or copy {} and name the copy",
                wanted.name
            );
            return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
        };
        saved.narrow(word, |checkpoint| checkpoint.id.to_string() == wanted.name)?;
        Ok(ResumeTarget::Saved(saved))
    }

    fn configurations(&self, candidates: &[ResumeTarget]) -> Vec<Configuration> {
        candidates.iter().map(|candidate| candidate.configuration(&self.wanted)).collect()
    }

    /// Chooses among at least one candidate. Of several that are alike, the first is preferred.
    fn choose(&self, mut candidates: Vec<ResumeTarget>) -> Result<ResumeTarget, Failure> {
        let configurations = self.configurations(&candidates);
        let reason = "several runs could be meant";
        match choose(&self.wanted, &configurations.iter().collect::<Vec<_>>()) {
            Choice::Run(position)
                if configurations[position].is_known() || candidates.len() == 1 =>
            {
                Ok(candidates.swap_remove(position))
            }
            Choice::Ambiguous(positions) => {
                let closest = positions.into_iter().map(|position| &candidates[position]);
                Err(self.ask_for_name(reason, closest))
            }
            Choice::Run(_) | Choice::NoRun => Err(self.ask_for_name(reason, &candidates)),
        }
    }

    /// Returns the refusal that lists the runs among which the user has to choose.
    fn ask_for_name<'c>(
        &self,
        reason: &str,
        candidates: impl IntoIterator<Item = &'c ResumeTarget>,
    ) -> Failure {
        let mut message = format!("--resume: {reason}:\n");
        let mut options = "--resume PATH";
        for candidate in candidates {
            if matches!(candidate, ResumeTarget::Job(_)) {
                options = "--resume RUN or --resume PATH";
            }
            let configuration = candidate.configuration(&self.wanted);
            message += &format!("  {}: {}", candidate.describe(), configuration.command_line());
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
