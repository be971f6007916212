//! Creates a job. Its gang is queued unless the job is suspended.

use muster_model::{
    Attempt, Conditions, GangPhase, GangSpec, Generation, JobId, JobPhase, RankSet, Reason,
    Severity, Timestamp,
};

use crate::accounts;
use crate::command::CreateJob;
use crate::dependencies;
use crate::draft::Draft;
use crate::earlier_runs;
use crate::health::GangHealth;
use crate::level::Feature;
use crate::lifecycle;
use crate::lifecycle::threads::GangThreads;
use crate::messages;
use crate::notifications;
use crate::policy::Policy;
use crate::quota::{self, Usage};
use crate::record::{Gang, Job, JobStatus, RoleTally};
use crate::run_time::TimeExtension;
use crate::state::State;
use crate::steps::needs_steps;

impl State {
    /// Returns the position of the first of `jobs` that would be refused if they were created
    /// together, and the reason.
    pub fn first_refused(&self, jobs: &[CreateJob]) -> Option<(usize, Reason)> {
        let policy = Policy::default();
        let mut draft = Draft::new(self, &policy, self.meta().now);
        let mut results = jobs.iter().map(|job| decide(&mut draft, job)).enumerate();
        results.find_map(|(position, result)| Some((position, result.err()?)))
    }
}

pub(super) fn decide(draft: &mut Draft<'_>, create: &CreateJob) -> Result<JobId, Reason> {
    let run = earlier_runs::claim_name(draft, &create.key)?;
    check_allowed(draft, create)?;
    notifications::check(draft, &create.key, &create.manifest, "")?;

    let mut gang = create.gang.clone();
    let step_warning = adapt_to_agents(draft, &mut gang);
    let gang = gang.at_step(0);
    let role_count = gang.roles.len();
    let id = draft.new_job_id();
    let is_suspended = create.external || create.gang.run_policy.suspend;
    let (job_phase, gang_phase) = if is_suspended {
        (JobPhase::Suspended, GangPhase::Released)
    } else {
        (JobPhase::Queued, GangPhase::Waiting)
    };

    let now = draft.now;
    let owner = create.owner.clone();
    let runs_as_owner = accounts::is_mapped(draft, owner.as_ref());
    draft.reserve_namespace_account(&create.key.namespace);

    draft.set_job(
        id,
        Some(Job {
            runtime: if draft.supports(Feature::RuntimeCopies) {
                create.runtime.clone()
            } else {
                None
            },
            id,
            uid: create.uid.clone(),
            key: create.key.clone(),
            created: now,
            manifest: create.manifest.clone(),
            managed: create.managed.clone(),
            spec_generation: 1,
            gang,
            submit_dir: create.submit_dir.clone(),
            external: create.external,
            deleting: None,
            held: create.held,
            owner,
            runs_as_owner,
            finished_steps: Vec::new(),
            run,
        }),
    );

    draft.set_status(id, Some(initial_status(job_phase)));

    quota::check_class_quotas(draft, id)?;
    let threads = Some(GangThreads::new());
    draft.set_gang(id, Some(Gang { threads, ..initial_gang(gang_phase, role_count, now) }));

    dependencies::declare(draft, id, &[])?;
    dependencies::notify_dependents(draft, id);
    if !is_suspended {
        lifecycle::run_time::activate(draft, id);
    }

    if !create.external {
        messages::created(draft, id);
        if is_suspended {
            messages::suspended(draft, id);
        }
    }

    for warning in create.warnings.iter().chain(&step_warning) {
        draft.event(id, Severity::Warning, "Manifest".into(), warning.clone());
    }

    Ok(id)
}

/// Runs initializers in every replica if their files might not reach a node. Returns a warning.
fn adapt_to_agents(draft: &Draft<'_>, gang: &mut GangSpec) -> Option<String> {
    let obstacle = draft.base.copy_obstacle(gang)?;
    if needs_steps(gang) {
        return Some(format!(
            "{obstacle}; the steps of this job pass files, and agents need TLS to copy them"
        ));
    }
    gang.flatten_steps();
    Some(format!("{obstacle}, so the initializers run in every node at each start"))
}

/// Checks the job's namespace and quotas.
fn check_allowed(draft: &Draft<'_>, create: &CreateJob) -> Result<(), Reason> {
    draft.check_namespace_active(create.key.namespace.as_str())?;
    let mut new = Usage { jobs: [(create.key.kind.clone(), 1)].into(), ..Usage::default() };
    if !create.external && !create.gang.run_policy.suspend {
        new.add(&create.gang);
    }
    draft.check_quotas(&create.key.namespace, &new)
}

fn initial_status(phase: JobPhase) -> JobStatus {
    JobStatus {
        phase,
        conditions: Conditions::default(),
        started: None,
        completed: None,
        restarts: 0,
        streak: 0,
        program_streak: 0,
        kill_streak: 0,
        failures: Vec::new(),
        progress: None,
        constant_nodes: Vec::new(),
        output_holders: Vec::new(),
        run_time: None,
        dependencies: Vec::new(),
        failed_indexes: 0,
        cancelled_indexes: RankSet::default(),
        reopened_indexes: RankSet::default(),
        extension: TimeExtension::default(),
        findings: Vec::new(),
    }
}

fn initial_gang(phase: GangPhase, role_count: usize, now: Timestamp) -> Gang {
    Gang {
        attempt: Attempt::default(),
        generation: Generation::default(),
        phase,
        since: now,
        opened: None,
        earlier_starts: None,
        rendezvous: None,
        tally: vec![RoleTally::default(); role_count],
        failure: None,
        stop_grace: None,
        awaits_preflight: false,
        paused: 0,
        admission: None,
        placed_at: None,
        nomination: None,
        preemption: None,
        health: GangHealth::default(),
        downloads: crate::Downloads::default(),
        threads: None,
    }
}
