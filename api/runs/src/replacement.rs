//! Decides what becomes of the job that has the name that a new run wants.

use muster_client::{JobPhases, api};
use muster_model::annotations::JobOptions;
use serde_json::Value;

use crate::configuration::{Choice, Configuration, choose};
use crate::earlier::{EarlierRun, has_stopped};

/// What a job is to a new run that wants its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// A run of the same program from the same directory, which has ended or is suspended.
    Stopped,
    /// A run of the same program from the same directory, which is still active.
    Active,
    Unrelated,
}

impl Relation {
    /// Classifies a job for a new run of `program` from `directory`.
    pub fn of(
        manifest: &Value,
        summary: Option<&api::JobSummary>,
        program: &str,
        directory: &str,
    ) -> Self {
        let options = JobOptions::of(manifest);
        if options.run != Some(program) || options.submit_dir != Some(directory) {
            Self::Unrelated
        } else if summary.is_some_and(has_stopped) {
            Self::Stopped
        } else {
            Self::Active
        }
    }
}

/// What a new job starts from.
#[derive(Debug, Clone, Copy)]
pub enum Start<'a> {
    Beginning,
    /// A checkpoint of another job, which stays if it still exists.
    Checkpoint {
        source: Option<&'a api::Ref>,
    },
}

/// A new run that wants the name of a stopped one.
#[derive(Debug, Clone, Copy)]
pub struct Successor<'a> {
    /// Whether the user has asked for this name.
    pub is_name_explicit: bool,
    /// Whether it waits for the job of this name.
    pub awaits_job: bool,
    /// Whether it mounts the files of the job of this name.
    pub mounts_job: bool,
    pub start: Start<'a>,
}

/// What becomes of a stopped run. Unless it is replaced, the new run needs another name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Replaced,
    /// The new run waits for it.
    Awaited,
    /// The new run mounts its files.
    Mounted,
    /// It may be needed again.
    Kept(Need),
}

/// Why a stopped run may be needed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// It can continue from its checkpoint, or the new run starts from that.
    Checkpoint,
    /// Its program can continue from the files that it has written.
    Files,
    /// Somebody has suspended it on purpose.
    OnHold,
}

impl Successor<'_> {
    /// Decides the fate of a run. `was_interrupted` is only asked about a suspended run, and tells
    /// whether Ctrl-C has suspended it.
    pub fn fate_of<E>(
        &self,
        run: &EarlierRun,
        has_unfinished_files: bool,
        was_interrupted: impl FnOnce() -> Result<bool, E>,
    ) -> Result<Fate, E> {
        let is_source = matches!(
            self.start,
            Start::Checkpoint { source: Some(source) } if source.name == run.job.name
        );
        Ok(if self.awaits_job {
            Fate::Awaited
        } else if self.mounts_job {
            Fate::Mounted
        } else if self.is_name_explicit {
            Fate::Replaced
        } else if is_source || run.is_unfinished() {
            Fate::Kept(Need::Checkpoint)
        } else if run.is_meant_to_continue() && has_unfinished_files {
            Fate::Kept(Need::Files)
        } else if run.summary.is_suspended() && !was_interrupted()? {
            Fate::Kept(Need::OnHold)
        } else {
            Fate::Replaced
        })
    }
}

/// Returns the run with a checkpoint and the same arguments that a new run could continue instead.
pub fn resumable(mut kept: Vec<EarlierRun>, wanted: &Configuration) -> Option<EarlierRun> {
    kept.retain(|run| run.latest.is_some() && run.configuration.has_same_arguments(wanted));
    EarlierRun::sort_by_checkpoint(&mut kept);

    let configurations: Vec<_> = kept.iter().map(|run| &run.configuration).collect();
    match choose(wanted, &configurations) {
        Choice::Run(position) => Some(kept.swap_remove(position)),
        Choice::Ambiguous(positions) => Some(kept.swap_remove(positions[0])),
        Choice::NoRun => None,
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    const PLAIN: Successor<'_> = Successor {
        is_name_explicit: false,
        awaits_job: false,
        mounts_job: false,
        start: Start::Beginning,
    };

    fn run(phase: &str, exit_code: u32) -> EarlierRun {
        let summary = api::JobSummary { phase: phase.into(), exit_code, ..Default::default() };
        EarlierRun::new(api::Ref::default(), Value::Null, summary, None)
    }

    fn fate(new: Successor<'_>, run: &EarlierRun, has_files: bool, interrupted: bool) -> Fate {
        new.fate_of(run, has_files, || Ok::<_, Infallible>(interrupted)).unwrap()
    }

    #[test]
    fn a_run_that_was_suspended_on_purpose_stays_unless_its_name_is_asked_for() {
        let suspended = run("Suspended", 0);
        assert_eq!(fate(PLAIN, &suspended, false, false), Fate::Kept(Need::OnHold));
        assert_eq!(fate(PLAIN, &suspended, false, true), Fate::Replaced);
        let named = Successor { is_name_explicit: true, ..PLAIN };
        assert_eq!(fate(named, &suspended, false, false), Fate::Replaced);
        let mounting = Successor { mounts_job: true, ..named };
        assert_eq!(fate(mounting, &suspended, false, false), Fate::Mounted);
    }

    #[test]
    fn files_keep_only_a_run_that_has_failed_through_no_fault_of_its_program() {
        assert_eq!(fate(PLAIN, &run("Failed", 0), true, false), Fate::Kept(Need::Files));
        assert_eq!(fate(PLAIN, &run("Failed", 0), false, false), Fate::Replaced);
        assert_eq!(fate(PLAIN, &run("Failed", 1), true, false), Fate::Replaced);
    }
}
