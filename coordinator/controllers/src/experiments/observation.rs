//! Shows in an experiment why its jobs wait, and what they warn about.
//!
//! Neither changes a trial, so the experiment polls. It reads only a few of its jobs, because they
//! are all made from one template.

use muster_kinds::experiments::{ExperimentStatus, TrialPhase};
use muster_kinds::{Warning, WarningKind};
use muster_model::{JobId, Millis, Timestamp};
use muster_state::{Owned, State};

use super::Experiment;
use crate::admission::admit;
use crate::warnings::{self, MAX_WARNINGS};

/// The interval grows between these limits while nothing changes.
const MIN_POLL_INTERVAL: Millis = Millis(2_000);
const MAX_POLL_INTERVAL: Millis = Millis(30_000);

/// The scheduler's reasons, which are not part of the replicated state.
pub trait WaitReasons: std::fmt::Debug + Send + Sync {
    /// Returns why a job cannot be placed, for the readers of its namespace.
    fn of_job(&self, state: &State, job: JobId) -> Option<String>;
}

/// The warnings about an experiment's manifest, cached so that each version is admitted once.
#[derive(Default)]
struct ManifestWarnings(Option<Vec<String>>);

fn calls_for_action(warning: &Warning) -> bool {
    !matches!(&warning.kind, WarningKind::NotActedOn { advice, .. } if advice.is_empty())
}

impl Experiment<'_> {
    /// Returns the reason of the first trial's job, if all jobs are queued.
    pub(super) fn queue_reason(&self, status: &ExperimentStatus) -> Option<String> {
        // Short trials are often all queued for a moment, which is not worth a commit.
        let is_busy = self.view.now.since(status.memory.written_at) < MIN_POLL_INTERVAL;
        if is_busy && status.waiting_for.is_none() {
            return None;
        }

        let state = self.view.state;
        if !self.unfinished_jobs().all(|job| state.is_queued(job)) {
            return None;
        }
        self.waits?.of_job(state, self.unfinished_jobs().next()?)
    }

    fn manifest_warnings(&self) -> Vec<String> {
        // If the template is no longer admitted, the trials fail and say why.
        let Ok(admission) = admit(self.view, self.object) else { return Vec::new() };
        let relevant = admission.warnings().iter().filter(|warning| calls_for_action(warning));
        // Leave room for the warnings of jobs, which nobody has seen at submission.
        relevant.take(MAX_WARNINGS / 2).map(ToString::to_string).collect()
    }

    /// Sets the warnings of the manifest, the oldest running trial, the best one, and the first
    /// without a result.
    pub(super) fn collect_warnings(&self, status: &mut ExperimentStatus) {
        let state = self.view.state;
        status.warnings = self.view.cache.with(|cached: &mut ManifestWarnings| {
            cached.0.get_or_insert_with(|| self.manifest_warnings()).clone()
        });

        if self.lacks_objective(|_| true) && !self.has_misspelled_objective() {
            let objective = &self.spec.objective.objective_metric_name;
            status.warnings.push(format!(
                "several trials have succeeded, but none has reported {objective}; if that name is \
                 wrong, stop the search, and choose one that `muster curves` shows for a trial"
            ));
        }

        let best = status.best_trial().map(|name| self.trial_key(name));
        let phases = [TrialPhase::Running, TrialPhase::Failed, TrialPhase::MetricsUnavailable];
        let oldest = phases.into_iter().filter_map(|phase| self.trials_in(phase).next());

        for key in oldest.chain(best.as_ref()) {
            let Some(trial) = state.tables().objects.get(key) else { continue };
            let Some(Owned::Job(job)) = state.owned(&trial.uid).next() else { continue };
            for (_, text) in warnings::of_job(state, job) {
                warnings::add(&mut status.warnings, text.replace(key.name.as_str(), "TRIAL"));
            }
        }
        // Another order is not worth a commit.
        status.warnings.sort();
    }

    /// Returns when to look at the jobs again.
    pub(super) fn next_poll(&self, status: &ExperimentStatus) -> Option<Timestamp> {
        if self.waits.is_none() || !status.is_running() || status.counts.trials_running == 0 {
            return None;
        }

        let now = self.view.now;
        let limit =
            if status.waiting_for.is_some() { MIN_POLL_INTERVAL } else { MAX_POLL_INTERVAL };
        Some(now.plus(now.since(status.memory.written_at).clamp(MIN_POLL_INTERVAL, limit)))
    }
}
