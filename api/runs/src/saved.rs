//! A run of which only the checkpoint folders are known.

mod checkpoint;

use std::fs;
use std::path::{Path, PathBuf};

pub use self::checkpoint::{
    DescribedRun, DescribedTraining, Description, File, SavedCheckpoint, Unusable, found_or_warn,
    subfolders,
};
use crate::configuration::Configuration;

/// The default of `folder` in `muster.init`.
pub const DEFAULT_FOLDER: &str = "checkpoints";

/// What a search for checkpoints could not use. The search continues without it.
#[derive(Debug, thiserror::Error)]
pub enum Skipped {
    #[error("{0}; checkpoints there are not considered")]
    Folder(Unusable),
    #[error("{0}; it is unknown what that run has trained")]
    Description(String),
    #[error("{0}; an older checkpoint is used")]
    Checkpoint(Unusable),
}

/// Receives what a search skips.
pub type Warn<'a> = &'a dyn Fn(Skipped);

/// Why there is no checkpoint where the user has named one.
#[derive(Debug, thiserror::Error)]
pub enum NotFound {
    #[error(transparent)]
    Unusable(#[from] Unusable),
    #[error(
        "{0} is a file, and --resume takes a run or a folder that muster.checkpoint() has written; \
         a program with its own checkpoints gets the file through its own option, after `--`, and \
         through --restart-args for restarts"
    )]
    File(PathBuf),
    #[error(
        "{0} has the files of a checkpoint, but not the name of a committed one, which records the \
         step; if it is a copy, give it the name of the original, such as step-00000100-g1, in any \
         folder"
    )]
    Renamed(PathBuf),
    #[error(
        "{0} holds no committed checkpoint; name a folder that muster.checkpoint() has written, \
         such as checkpoints/train-38a635ae, or one of its step-* folders"
    )]
    Empty(PathBuf),
    #[error("{folder} has no pin or step {word}; its checkpoints are {}", .names.join(", "))]
    PinOrStep { folder: PathBuf, word: String, names: Vec<String> },
}

/// The checkpoints that one job has left on this machine.
#[derive(Debug)]
pub struct SavedRun {
    /// The checkpoints of each of its trainings, the newest first. No list is empty.
    trainings: Vec<Vec<SavedCheckpoint>>,
}

impl SavedRun {
    /// Returns the user's runs whose job names are wanted, the newest first. It searches `folders`
    /// and the default folder of `directory`.
    pub fn discover(
        directory: &Path,
        mut folders: Vec<PathBuf>,
        namespace: &str,
        is_wanted: impl Fn(&str) -> bool,
        warn: Warn<'_>,
    ) -> Vec<Self> {
        for folder in found_or_warn(subfolders(&directory.join(DEFAULT_FOLDER)), warn) {
            if !folders.contains(&folder) {
                folders.push(folder);
            }
        }

        let mut runs = Self::in_folders(&folders, warn);
        runs.retain(|run| {
            let latest = run.latest();
            latest.job().is_some_and(|(job, _)| is_wanted(job))
                && latest.check_owner(namespace).is_ok()
                && latest.description.iter().all(|known| known.namespace == namespace)
        });
        runs
    }

    /// Groups the folders of trainings by their jobs.
    fn in_folders(folders: &[PathBuf], warn: Warn<'_>) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for folder in folders {
            let checkpoints = checkpoints_in(folder, warn);
            let Some(latest) = checkpoints.first() else { continue };
            let is_same_job =
                |run: &&mut Self| latest.job().is_some() && run.latest().job() == latest.job();
            match runs.iter_mut().find(is_same_job) {
                Some(run) => run.add(checkpoints),
                None => runs.push(Self { trainings: vec![checkpoints] }),
            }
        }
        runs.sort_by(|one, other| other.latest().written.total_cmp(&one.latest().written));
        runs
    }

    /// Adds a training, or further copies of its checkpoints, such as those of another node.
    fn add(&mut self, checkpoints: Vec<SavedCheckpoint>) {
        let number = checkpoints[0].training_number();
        if let Some(known) =
            self.trainings.iter_mut().find(|all| all[0].training_number() == number)
        {
            known.extend(checkpoints);
            known.sort_by_key(|checkpoint| std::cmp::Reverse(checkpoint.id));
        } else {
            self.trainings.push(checkpoints);
            self.trainings.sort_by_key(|all| all[0].training_number());
        }
    }

    /// Reads a checkpoint, the folder of a training, or a folder with those of several.
    pub fn at(path: &Path, wanted: &Configuration, warn: Warn<'_>) -> Result<Vec<Self>, NotFound> {
        let path = fs::canonicalize(path)
            .map_err(|source| Unusable::Unreadable { path: path.to_owned(), source })?;
        if !path.is_dir() {
            return Err(NotFound::File(path));
        }
        if let Some(checkpoint) = SavedCheckpoint::open(&path)? {
            return Ok(vec![Self { trainings: vec![vec![checkpoint]] }]);
        }

        let checkpoints = SavedCheckpoint::all_in(&path)?;
        if checkpoints.is_empty() {
            let runs = Self::in_folders(&subfolders(&path)?, warn);
            return match runs[..] {
                [] if SavedCheckpoint::has_manifest(&path) => Err(NotFound::Renamed(path)),
                [] => Err(NotFound::Empty(path)),
                _ => Ok(runs),
            };
        }

        // The same script needs the checkpoints of its other trainings, too.
        let mut run = Self { trainings: vec![checkpoints] };
        if run.configuration(wanted).has_same_arguments(wanted) {
            let siblings = path.parent().map(|parent| found_or_warn(subfolders(parent), warn));
            for sibling in siblings.unwrap_or_default() {
                let others = checkpoints_in(&sibling, warn);
                let is_other_training = |other: &SavedCheckpoint| {
                    other.job() == run.latest().job()
                        && run
                            .trainings
                            .iter()
                            .all(|all| all[0].training_number() != other.training_number())
                };
                if others.first().is_some_and(is_other_training) {
                    run.add(others);
                }
            }
        }
        Ok(vec![run])
    }

    /// The newest checkpoint of its last training.
    pub fn latest(&self) -> &SavedCheckpoint {
        &self.trainings[self.trainings.len() - 1][0]
    }

    pub fn is_of_job(&self, uid: &str) -> bool {
        self.latest().job().is_some_and(|(_, start)| uid.starts_with(start))
    }

    /// What it ran. A folder without a description does not say.
    pub fn configuration(&self, wanted: &Configuration) -> Configuration {
        let run = self.latest().description.as_ref().and_then(|known| known.run.as_ref());
        run.map(|run| Configuration::of_description(run, wanted)).unwrap_or_default()
    }

    /// Whether one of its trainings has this folder.
    pub fn is_in(&self, folder: &Path) -> bool {
        self.trainings.iter().any(|all| all[0].folder() == folder)
    }

    /// Keeps only that checkpoint of the last training which has this pin or step.
    pub fn select(&mut self, word: &str) -> Result<(), NotFound> {
        self.narrow(word, |saved| saved.has_pin(word) || word.parse() == Ok(saved.id.step.0))
    }

    /// Keeps only the first checkpoint of the last training that matches, and its copies. The user
    /// has asked for it with `word`.
    pub fn narrow(
        &mut self,
        word: &str,
        matches: impl Fn(&SavedCheckpoint) -> bool,
    ) -> Result<(), NotFound> {
        let last = self.trainings.len() - 1;
        let checkpoints = &mut self.trainings[last];
        let Some(id) = checkpoints.iter().find(|one| matches(one)).map(|one| one.id) else {
            return Err(NotFound::PinOrStep {
                folder: checkpoints[0].folder().to_owned(),
                word: word.to_owned(),
                names: checkpoints.iter().map(|one| one.id.to_string()).collect(),
            });
        };
        checkpoints.retain(|checkpoint| checkpoint.id == id);
        Ok(())
    }

    /// Returns the newest complete checkpoint of each training.
    pub fn newest_complete(&self, warn: Warn<'_>) -> Result<Vec<&SavedCheckpoint>, Unusable> {
        self.trainings.iter().map(|checkpoints| newest_complete(checkpoints, warn)).collect()
    }
}

fn newest_complete<'c>(
    checkpoints: &'c [SavedCheckpoint],
    warn: Warn<'_>,
) -> Result<&'c SavedCheckpoint, Unusable> {
    let Err(problem) = checkpoints[0].files() else { return Ok(&checkpoints[0]) };
    let Some(older) = checkpoints.iter().find(|other| other.files().is_ok()) else {
        return Err(problem);
    };
    if older.id != checkpoints[0].id {
        warn(Skipped::Checkpoint(problem));
    }
    Ok(older)
}

/// Returns the checkpoints in a folder that a search has come across, the newest first.
fn checkpoints_in(folder: &Path, warn: Warn<'_>) -> Vec<SavedCheckpoint> {
    let checkpoints = found_or_warn(SavedCheckpoint::all_in(folder), warn);
    if let Some(SavedCheckpoint { damage: Some(damage), description: None, .. }) =
        checkpoints.first()
    {
        warn(Skipped::Description(damage.clone()));
    }
    checkpoints
}
