//! Finds what ended long ago: jobs to archive, and whatever the RetentionPolicy no longer keeps.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::pipelines::{RESULTS, RUNS};
use muster_kinds::retention::Retention;
use muster_kinds::timestamp;
use muster_model::{Generation, JobId, Millis, NodeId, ObjectKey, Timestamp, Uid};
use muster_state::{
    Body, DataKey, Expire, Job, NodePhase, Object, Owned, Place, State, TimerKey, TimerKind,
};
use serde::Deserialize;

/// How many of the jobs that have ended stay outside the archive.
const RECENT_JOBS: usize = 1000;
/// How many jobs or objects one command handles. Other commands wait for it.
const MAX_BATCH: usize = 100;
/// The least time between two passes, unless the first has left work. A pass scans all jobs.
pub(crate) const PASS_INTERVAL: Millis = Millis(5_000);
/// For this long after a job's end or its node's return, what it has left in `/tmp` or `/var/tmp`
/// may be missing from the inventories, which are taken every minute. Its nodes are then asked
/// before it is deleted.
const INVENTORY_DELAY: Millis = Millis(300_000);

/// The result of a pass.
#[derive(Debug, Default)]
pub(crate) struct Pass {
    pub(crate) command: Option<Body>,
    /// When the next job or object expires.
    pub(crate) next_expiry: Option<Timestamp>,
}

/// Whether a pass could find anything. This takes constant time.
pub(crate) fn may_have_work(state: &State) -> bool {
    let tables = state.tables();
    tables.jobs.len() >= RECENT_JOBS + MAX_BATCH || tables.objects.get(&Retention::key()).is_some()
}

/// Remembers which expired jobs have run in copies of their folders, or have other outputs on their
/// nodes. They may stay for long, and reading an archived one is expensive.
#[derive(Debug, Default)]
pub struct JobsWithCopies {
    jobs: BTreeSet<JobId>,
    /// The unreachable node for which an expired job has last had to wait.
    awaited_nodes: BTreeMap<JobId, NodeId>,
    /// Until when the inventories may lack what a job has left just before Muster stopped.
    unseen_until: Option<Timestamp>,
}

impl JobsWithCopies {
    /// Notes that this member leads. Only the first call counts.
    pub fn start(&mut self, now: Timestamp) {
        self.unseen_until.get_or_insert(now.plus(INVENTORY_DELAY));
    }

    /// Returns the jobs that have expired, unless their nodes have files that they wrote. Only the
    /// nodes can tell.
    pub fn expired(&mut self, state: &State, now: Timestamp) -> Vec<JobId> {
        self.forget_deleted(state);
        self.expired_by(state, policy(state), now)
    }

    fn expired_by(&mut self, state: &State, policy: Retention, now: Timestamp) -> Vec<JobId> {
        let is_new_leader = self.unseen_until.is_some_and(|until| now < until);
        let mut jobs = Vec::new();
        let policy = Retention { jobs: policy.jobs, ..Retention::default() };
        for (target, expiry) in expiries(state, policy) {
            if let Owned::Job(job) = target
                && expiry <= now
                && !is_exempt(state, &target)
                && (is_new_leader || self.cleared_at(state, job).is_none_or(|at| now < at))
            {
                jobs.push(job);
            }
        }
        jobs
    }

    /// Returns from when the inventories show that a job has no files on its nodes, or `None` if it
    /// has some, or if a node that may have some is unreachable.
    fn cleared_at(&mut self, state: &State, id: JobId) -> Option<Timestamp> {
        let awaited = self.awaited_nodes.get(&id).copied();
        let is_awaited =
            awaited.and_then(|id| state.node(id)).is_some_and(|it| !it.phase.is_ready());
        if is_awaited || self.jobs.contains(&id) {
            return None;
        }
        // An archived job stays unpacked for as long as the copy of the state exists.
        let state = state.clone();
        let job = state.job(id)?;
        let outputs = DataKey::outputs(job, Place::Shared);
        // Only its node knows whether a later run has overwritten what a run wrote in place.
        let written = state.observation(id).and_then(|observation| observation.outputs);
        if job.has_private_workspace()
            || state.copies_of(&outputs).next().is_some()
            || written.is_some_and(|written| !written.is_empty())
        {
            self.jobs.insert(id);
            return None;
        }

        let after_end = state.status(id)?.completed?.plus(INVENTORY_DELAY);
        let mut cleared = after_end.max(self.unseen_until.unwrap_or(after_end));
        for node in possible_holders(&state, job, after_end)?.into_iter().chain(awaited) {
            match state.node(node).map(|node| node.phase) {
                Some(NodePhase::Ready { since }) => {
                    cleared = cleared.max(since.plus(INVENTORY_DELAY));
                }
                Some(NodePhase::Unreachable { .. }) => {
                    self.awaited_nodes.insert(id, node);
                    return None;
                }
                None => {}
            }
        }
        Some(cleared)
    }

    fn forget_deleted(&mut self, state: &State) {
        let exists = |id: &JobId| state.is_archived(*id) || state.tables().jobs.get(id).is_some();
        self.jobs.retain(exists);
        self.awaited_nodes.retain(|id, _| exists(id));
    }
}

/// Returns the nodes that may have files of a job. The earlier nodes of a restarted manifest are
/// not recorded, so any node counts that may have been lost between the job's creation and `until`.
fn possible_holders(state: &State, job: &Job, until: Timestamp) -> Option<Vec<NodeId>> {
    let holders = state.holders_of_outputs(job.id)?;
    let mut nodes: Vec<NodeId> = holders.nodes.iter().map(|holder| holder.node).collect();
    let has_restarted =
        state.replicas_of(job.id).any(|(_, it)| it.fence.generation > Generation(1));
    if has_restarted && !holders.is_complete {
        for (id, node) in state.tables().nodes.iter() {
            let may_have_been_lost = match node.phase {
                NodePhase::Unreachable { since } => (job.created..until).contains(&since),
                NodePhase::Ready { .. } => node.created < until,
            };
            if may_have_been_lost {
                nodes.push(*id);
            }
        }
    }
    Some(nodes)
}

/// Returns the expired jobs that wait for each node to say whether it has files of them, because it
/// is unreachable or has just returned. Jobs that stay for their known outputs are left out.
pub fn held_jobs(state: &State, now: Timestamp) -> BTreeMap<NodeId, Vec<JobId>> {
    let is_awaited = |phase| match phase {
        NodePhase::Ready { since } => now < since.plus(INVENTORY_DELAY),
        NodePhase::Unreachable { .. } => true,
    };
    let nodes = state.tables().nodes.iter().filter(|(_, node)| is_awaited(node.phase));
    let awaited: BTreeSet<NodeId> = nodes.map(|(id, _)| *id).collect();
    let mut held: BTreeMap<NodeId, Vec<JobId>> = BTreeMap::new();
    if awaited.is_empty() {
        return held;
    }

    for id in JobsWithCopies::default().expired(state, now) {
        // An archived job stays unpacked for as long as the copy of the state exists.
        let state = state.clone();
        let Some(job) = state.job(id) else { continue };
        if state.copies_of(&DataKey::outputs(job, Place::Shared)).next().is_some() {
            continue;
        }
        let ended = state.status(id).and_then(|status| status.completed);
        let holders = ended.and_then(|at| possible_holders(&state, job, at.plus(INVENTORY_DELAY)));
        for node in BTreeSet::from_iter(holders.into_iter().flatten()).intersection(&awaited) {
            held.entry(*node).or_default().push(id);
        }
    }
    held
}

fn policy(state: &State) -> Retention {
    let key = Retention::key();
    // Without a readable policy, everything is kept.
    let spec = state.tables().objects.get(&key).and_then(|policy| policy.spec(&key).ok());
    spec.map(|spec: serde_json::Value| Retention::of_spec(&spec)).unwrap_or_default()
}

pub(crate) fn pass(state: &State, with_copies: &mut JobsWithCopies, now: Timestamp) -> Pass {
    with_copies.forget_deleted(state);
    let mut targets = Vec::new();
    let mut next_expiry = None;
    for (target, expiry) in unconditional_expiries(state, policy(state), with_copies, now) {
        if expiry > now {
            next_expiry = Some(expiry.min(next_expiry.unwrap_or(expiry)));
        } else if !is_exempt(state, &target) {
            targets.push(target);
            if targets.len() == MAX_BATCH {
                break;
            }
        }
    }
    let command = if targets.is_empty() {
        jobs_to_archive(state).map(Body::ArchiveJobs)
    } else {
        Some(Body::Expire(Expire { targets, unchanged_since: state.applied() }))
    };
    Pass { command, next_expiry }
}

/// What a policy deletes at one time.
#[derive(Debug, PartialEq, Eq)]
pub struct Expired {
    pub targets: Vec<Owned>,
    /// Further jobs, which are deleted only if their nodes have no files that they wrote.
    pub unless_with_outputs: Vec<JobId>,
}

impl Expired {
    /// Applies a policy that need not be the cluster's.
    pub fn find(state: &State, policy: Retention, now: Timestamp) -> Self {
        let mut with_copies = JobsWithCopies::default();
        let targets: BTreeSet<Owned> = unconditional_expiries(state, policy, &mut with_copies, now)
            .filter(|(target, expiry)| *expiry <= now && !is_exempt(state, target))
            .map(|(target, _)| target)
            .collect();
        let mut unless_with_outputs = with_copies.expired_by(state, policy, now);
        unless_with_outputs.retain(|job| !targets.contains(&Owned::Job(*job)));
        Self { targets: targets.into_iter().collect(), unless_with_outputs }
    }
}

/// Like [`expiries`], but an expired job that may have outputs gets the period for those. That is
/// any job until the inventories cover it.
fn unconditional_expiries(
    state: &State,
    policy: Retention,
    with_copies: &mut JobsWithCopies,
    now: Timestamp,
) -> impl Iterator<Item = (Owned, Timestamp)> {
    expiries(state, policy).filter_map(move |(target, mut expiry)| {
        if let Owned::Job(job) = target
            && expiry <= now
            && !is_exempt(state, &target)
        {
            let with_outputs = policy.outputs.map(|period| prolonged(expiry, policy, period));
            let cleared = with_copies.cleared_at(state, job);
            expiry = with_outputs.into_iter().chain(cleared).min()?;
        }
        Some((target, expiry))
    })
}

/// Returns the expiry of a job that is kept for at least `period` after its end.
fn prolonged(expiry: Timestamp, policy: Retention, period: Millis) -> Timestamp {
    expiry.plus(Millis(period.0.saturating_sub(policy.jobs.map_or(0, |jobs| jobs.0))))
}

/// Returns when an object ended, or `None` if it has not, or is of a kind that never does.
pub fn ended_at(state: &State, key: &ObjectKey, object: &Object) -> Option<Timestamp> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Status {
        completion_time: String,
    }
    #[derive(Deserialize)]
    struct ResultSpec {
        step: Uid,
    }

    if key.resource == RESULTS {
        // An unreadable entry is of no use to the cache, and expires by its own age.
        let Ok(ResultSpec { step }) = object.spec(key) else { return Some(object.created) };
        // A later run of the step renews the entry.
        return Some(step_ended_at(state, &step).unwrap_or(object.created));
    }
    timestamp(&serde_json::from_str::<Status>(object.status.as_deref()?).ok()?.completion_time)
}

/// Returns when the step ended whose result a StepResult names.
fn step_ended_at(state: &State, step: &Uid) -> Option<Timestamp> {
    let job = state.job_by_uid(step)?;
    match state.tables().archive.get(&job) {
        Some(archived) => Some(archived.completed),
        None => state.status(job)?.completed,
    }
}

/// Returns the end of the retention period of everything that has ended and has one.
fn expiries(state: &State, policy: Retention) -> impl Iterator<Item = (Owned, Timestamp)> {
    let tables = state.tables();
    let jobs = policy.jobs.into_iter().flat_map(move |period| {
        let archived = tables.archive.iter().map(|(id, job)| (*id, job.completed));
        let ended = archived.chain(recently_ended(state));
        ended.map(move |(id, at)| (Owned::Job(id), at.plus(period)))
    });
    let periods =
        [(EXPERIMENTS, policy.experiments), (RUNS, policy.runs), (RESULTS, policy.cached_results)];
    let periods = periods.into_iter().filter_map(|(resource, period)| Some((resource, period?)));
    let objects = periods.flat_map(move |(resource, period)| {
        let objects = state.objects_of(resource).filter(|(_, object)| object.deleting.is_none());
        objects.filter_map(move |(key, object)| {
            Some((Owned::Object(key.clone()), ended_at(state, key, object)?.plus(period)))
        })
    });
    jobs.chain(objects)
}

/// A job is kept if its owner or its own time to live decides when it goes, if it is marked, or if
/// it has a pinned checkpoint.
fn is_exempt(state: &State, target: &Owned) -> bool {
    let Owned::Job(job) = *target else { return false };
    let tables = state.tables();
    !state.owners_of(target).is_empty()
        || state.is_marked(job)
        || tables.timers.get(&TimerKey { job, kind: TimerKind::TimeToLive }).is_some()
        || tables.trainings.get(&job).is_some_and(|training| !training.pinned().is_empty())
}

/// Returns the jobs outside the archive that have ended, with the time of that.
fn recently_ended(state: &State) -> impl Iterator<Item = (JobId, Timestamp)> {
    let statuses = state.tables().statuses.iter();
    let ended = statuses.filter_map(|(id, status)| Some((*id, status.completed?)));
    ended.filter(move |(id, _)| state.may_archive(*id))
}

/// Returns a full batch of the oldest jobs. The jobs of an unfinished owner stay, because its
/// controller keeps reading them.
fn jobs_to_archive(state: &State) -> Option<Vec<JobId>> {
    let is_unfinished = |owner: &Uid| {
        let key = state.object_by_uid(owner);
        key.is_some_and(|key| {
            state
                .tables()
                .objects
                .get(key)
                .is_some_and(|object| ended_at(state, key, object).is_none())
        })
    };
    let mut unfinished: BTreeMap<&Uid, bool> = BTreeMap::new();
    let mut ended = Vec::new();
    for (id, at) in recently_ended(state) {
        let mut owners = state.owners_of(&Owned::Job(id)).iter();
        if !owners.any(|owner| *unfinished.entry(owner).or_insert_with(|| is_unfinished(owner))) {
            ended.push((at, id));
        }
    }
    if ended.len() < RECENT_JOBS + MAX_BATCH {
        return None;
    }
    let (oldest, ..) = ended.select_nth_unstable(MAX_BATCH);
    Some(oldest.iter().map(|(_, id)| *id).collect())
}
