//! Later starts of a program that keeps its own checkpoints. It gets the job's arguments for
//! restarts. Without them it may start from the beginning, so its files are saved first.

use muster_model::annotations::RESUME;
use muster_model::{
    AUTO_RESUME_VARIABLE, EnvTemplate, Generation, JobOrigin, MergeOrder, ObjectMeta, PatternScope,
    RESUME_REQUEST_VARIABLE, RestartPolicy, RoleSpec, SetAside, Template, Timestamp,
    resume_request,
};

use crate::owners::Owned;
use crate::record::{EarlierStarts, Job, Replica};
use crate::state::State;
use crate::training::Training;

/// Lists the checkpoints of another job from which a job starts.
const RESUME_FROM_VARIABLE: &str = "MUSTER_RESUME_FROM";

impl Job {
    /// Whether it resumes from the checkpoints of another job until it has its own.
    pub(crate) fn inherits_checkpoints(&self) -> bool {
        // The gang of an operator's sidecar has no containers.
        let mut variables = self
            .gang
            .roles
            .iter()
            .filter_map(|role| role.pod.containers.get(role.pod.main))
            .flat_map(|main| &main.env);
        variables.any(|variable| variable.name == RESUME_FROM_VARIABLE)
    }

    /// An unreadable manifest does not show that, so the job's files are still saved.
    fn was_submitted_to_resume(&self) -> bool {
        self.manifest().is_ok_and(|manifest| manifest.annotation(RESUME).is_some())
    }

    /// Whether any role has arguments for restarts. Even an empty list says that the program
    /// resumes by itself.
    pub(crate) fn has_restart_arguments(&self) -> bool {
        let mut roles = self.gang.roles.iter();
        roles.any(|role| matches!(role.pod.options().restart_arguments(), Ok(Some(_))))
    }

    /// Whether the job's owner has asked for restarts, as opposed to getting them by default.
    pub(crate) fn asks_for_restarts(&self) -> bool {
        let asks = |role: &RoleSpec| {
            let is_chosen = role.pod.options().origin() == JobOrigin::Manifest
                || self.gang.run_policy.backoff_limit.is_some();
            is_chosen && role.restart != RestartPolicy::Never
        };
        self.has_restart_arguments() || self.gang.roles.iter().any(asks)
    }
}

impl State {
    /// Changes the role that a replica is launched with, according to its earlier starts.
    pub(crate) fn adapt_to_restart(&self, job: &Job, replica: &Replica, role: &mut RoleSpec) {
        MergeOrder::set(self.merge_order(job, replica).as_ref(), &mut role.pod.annotations);
        if job.auto_resumes() {
            let mut set = |name: &str, text: &str| {
                let value = Template::text(text);
                role.main_env.push(EnvTemplate { name: name.into(), value, user_wins: false });
            };
            set(AUTO_RESUME_VARIABLE, "1");
            // Without the variable, the program keeps the checkpoint's rates, and says so.
            if let Ok(manifest) = job.manifest() {
                set(RESUME_REQUEST_VARIABLE, resume_request(&manifest));
            }
        }

        if replica.index.is_some() {
            // The generation of an index counts its own runs.
            if replica.fence.generation > Generation(1) {
                add_restart_arguments(role, job.created);
            }
            return;
        }

        if let Some(since) = role.pod.options().continued_since() {
            add_restart_arguments(role, since);
        }
        let Some(earlier) = self.earlier_starts(job) else { return };
        add_restart_arguments(role, earlier.first);
        let resumed = self.status(job.id).and_then(|status| status.started);
        let is_requested = resumed.is_some_and(|resumed| resumed > earlier.latest);
        // `muster resume` after a suspension does not say that the program can continue.
        let is_resumed = is_requested && job.was_submitted_to_resume();
        // A continuation may have other settings, and must not replace the earlier part's model.
        if self.may_start_over(job) || is_resumed && self.has_only_own_files(job) {
            let order = SetAside { since: earlier.first, is_required: !is_requested, is_resumed };
            order.add_to(&mut role.pod.annotations);
        }
    }

    /// Whether nothing says that a job's program continues its work when it starts again. Services,
    /// trials, steps and replicas that take turns are expected to start over.
    pub(crate) fn may_start_over(&self, job: &Job) -> bool {
        self.has_only_own_files(job) && !job.has_restart_arguments()
    }

    /// Whether a job is one piece of work whose results are in no checkpoint of Muster's.
    fn has_only_own_files(&self, job: &Job) -> bool {
        let training = self.tables().trainings.get(&job.id);
        training.and_then(Training::last_with_checkpoints).is_none()
            && !job.gang.is_service()
            && !takes_turns(job)
            && self.owners_of(&Owned::Job(job.id)).is_empty()
    }

    pub(crate) fn earlier_starts(&self, job: &Job) -> Option<EarlierStarts> {
        let gang = self.gang(job.id)?;
        if takes_turns(job) { None } else { gang.earlier_starts }
    }
}

fn add_restart_arguments(role: &mut RoleSpec, since: Timestamp) {
    if role.add_restart_arguments().is_some_and(|added| added.patterns().next().is_some()) {
        PatternScope { since, ..PatternScope::default() }.add_to(&mut role.pod.annotations);
    }
}

/// Whether replicas start one after the other, so that a later generation has some that are new.
pub(crate) fn takes_turns(job: &Job) -> bool {
    job.gang.parallelism.is_some() && job.gang.size() > 1
}
