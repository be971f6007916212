//! Chooses the run that `muster run --resume` continues. It never guesses.

use std::path::Path;

use muster_model::{JobName, ObjectMeta};

use crate::configuration::{Choice, Configuration, choose};
use crate::earlier::EarlierRun;
use crate::saved::SavedRun;

/// What a command can continue.
#[derive(Debug)]
pub enum ResumeTarget {
    /// The job runs again.
    Job(Box<EarlierRun>),
    /// A new job starts from these checkpoints.
    Saved(SavedRun),
}

impl ResumeTarget {
    /// Returns what it ran. A checkpoint has only digests, which are resolved with `wanted`.
    pub fn configuration(&self, wanted: &Configuration) -> Configuration {
        match self {
            Self::Job(run) => run.configuration.clone(),
            Self::Saved(run) => run.configuration(wanted),
        }
    }
}

/// Where the value of `--resume` points.
#[derive(Debug, PartialEq, Eq)]
pub enum Place<'a> {
    Run(&'a str),
    Path(&'a Path),
}

impl<'a> Place<'a> {
    /// Splits a word into its place and the pin or step after a colon. Returns `None` if the place
    /// is empty.
    pub fn parse(word: &'a str) -> Option<(Self, Option<&'a str>)> {
        let (place, checkpoint) = match word.rsplit_once(':') {
            Some((place, checkpoint)) if !checkpoint.contains('/') && !Path::new(word).exists() => {
                (place, Some(checkpoint))
            }
            _ => (word, None),
        };
        if place.is_empty() {
            return None;
        }

        let is_path = place.contains('/')
            || place.starts_with('.')
            || (JobName::for_lookup(place).is_err() && Path::new(place).exists());
        Some((if is_path { Self::Path(Path::new(place)) } else { Self::Run(place) }, checkpoint))
    }
}

/// The outcome of a search.
#[derive(Debug)]
pub enum Decision {
    Resume(ResumeTarget),
    NoRun,
    /// The user has to name one of these.
    Ask(Doubt, Vec<ResumeTarget>),
}

/// Why no candidate is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// Several runs fit equally well.
    Several,
    /// A checkpoint folder does not say which command wrote it.
    UnknownCommand,
    /// The run with the wanted arguments is gone, and has left no checkpoint.
    Gone,
}

/// The runs that a command could continue. Of several that are alike, the first is preferred.
#[derive(Debug)]
pub struct Candidates<'a> {
    wanted: &'a Configuration,
    all: Vec<ResumeTarget>,
    /// Whether a run with the wanted command was replaced or deleted.
    has_lost_run: bool,
}

impl<'a> Candidates<'a> {
    /// Orders the current jobs of a program and its checkpoint folders. Jobs that have neither
    /// a checkpoint nor a process come last.
    pub fn new(
        wanted: &'a Configuration,
        mut jobs: Vec<EarlierRun>,
        mut saved: Vec<SavedRun>,
    ) -> Self {
        EarlierRun::sort_by_checkpoint(&mut jobs);
        saved.retain(|run| !jobs.iter().any(|job| run.is_of_job(job.manifest.uid())));
        let (usable, empty): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.has_checkpoint() || job.is_active());

        let of_job = |run| ResumeTarget::Job(Box::new(run));
        let mut all: Vec<ResumeTarget> = usable.into_iter().map(of_job).collect();
        all.extend(saved.into_iter().map(ResumeTarget::Saved));
        all.extend(empty.into_iter().map(of_job));
        Self { wanted, all, has_lost_run: false }
    }

    /// Whether a candidate has the wanted arguments.
    pub fn has_wanted_arguments(&self) -> bool {
        self.configurations().iter().any(|other| other.has_same_arguments(self.wanted))
    }

    /// Adds a run with the wanted command that was replaced or deleted. Its job, if the cluster
    /// keeps it, is a candidate if its checkpoints may be only on its nodes.
    pub fn add_replaced(&mut self, job: Option<EarlierRun>) {
        self.has_lost_run = true;
        let job = job.filter(|job| job.latest.is_some() && job.has_sent_folder());
        self.all.extend(job.map(|job| ResumeTarget::Job(Box::new(job))));
    }

    /// Chooses among all runs of a program, for a command that has named none.
    pub fn choose_unnamed(self) -> Decision {
        if !self.all.is_empty() && !self.has_wanted_arguments() {
            if !self.configurations().iter().all(Configuration::is_known) {
                return Decision::Ask(Doubt::UnknownCommand, self.all);
            }
            if self.has_lost_run {
                return Decision::Ask(Doubt::Gone, self.all);
            }
        }
        self.choose()
    }

    /// Chooses among the runs that have the name or the folder that a command has given.
    pub fn choose(mut self) -> Decision {
        let configurations = self.configurations();
        match choose(self.wanted, &configurations.iter().collect::<Vec<_>>()) {
            Choice::NoRun => Decision::NoRun,
            Choice::Run(position) if configurations[position].is_known() || self.all.len() == 1 => {
                Decision::Resume(self.all.swap_remove(position))
            }
            Choice::Run(_) => Decision::Ask(Doubt::Several, self.all),
            Choice::Ambiguous(positions) => {
                let all = self.all.into_iter().enumerate();
                let closest = all.filter(|(position, _)| positions.contains(position));
                Decision::Ask(Doubt::Several, closest.map(|(_, run)| run).collect())
            }
        }
    }

    fn configurations(&self) -> Vec<Configuration> {
        self.all.iter().map(|candidate| candidate.configuration(self.wanted)).collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_client::api;
    use serde_json::json;

    use super::*;

    fn job(argument: &str) -> EarlierRun {
        let manifest = json!({"spec": {"containers": [{"command": ["train", argument]}]}});
        EarlierRun::new(api::Ref::default(), manifest, api::JobSummary::default(), None)
    }

    #[test]
    fn a_run_with_other_arguments_is_not_chosen_in_place_of_a_lost_one() {
        let wanted = job("big").configuration;
        let candidates = || Candidates::new(&wanted, vec![job("small")], Vec::new());
        assert!(matches!(candidates().choose_unnamed(), Decision::Resume(_)));

        let mut with_lost_run = candidates();
        with_lost_run.add_replaced(None);
        assert!(matches!(with_lost_run.choose_unnamed(), Decision::Ask(Doubt::Gone, _)));
    }

    #[test]
    fn a_word_names_a_run_or_a_path_and_perhaps_a_checkpoint() {
        assert_eq!(Place::parse("train@2:best"), Some((Place::Run("train@2"), Some("best"))));
        assert_eq!(Place::parse("a:b/c"), Some((Place::Path("a:b/c".as_ref()), None)));
        assert_eq!(Place::parse(":10"), None);
    }
}
