//! Finds what ended long ago: jobs to archive, and whatever has expired.
//!
//! Something expires by the RetentionPolicy, by its time to live, or by the history limit of its
//! schedule. The controllers delete it once the policy's period for outputs has passed too. Until
//! then, the leader deletes it if that destroys no file's last copy.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::pipelines::{RECURRING, RESULTS, RUNS};
use muster_kinds::retention::Retention;
use muster_kinds::timestamp;
use muster_model::{JobId, Millis, NodeId, ObjectKey, Timestamp, Uid};
use muster_state::{
    Body, DataKey, Expire, Object, Owned, OwnedIndex, Place, State, TimerKey, TimerKind,
};
use serde::Deserialize;

/// How many of the jobs that have ended stay outside the archive.
const RECENT_JOBS: usize = 1000;
/// How many jobs or objects one command handles. Other commands wait for it.
const MAX_BATCH: usize = 100;
/// The least time between two passes, unless the first has left work. A pass scans all jobs.
pub(crate) const PASS_INTERVAL: Millis = Millis(5_000);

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

/// Returns the expired jobs that wait for each unreachable node to say whether it has their files.
pub fn held_jobs(state: &State, now: Timestamp) -> BTreeMap<NodeId, Vec<JobId>> {
    let nodes = state.tables().nodes.iter().filter(|(_, node)| !node.phase.is_ready());
    let unreachable: BTreeSet<NodeId> = nodes.map(|(id, _)| *id).collect();
    let mut held: BTreeMap<NodeId, Vec<JobId>> = BTreeMap::new();
    if unreachable.is_empty() {
        return held;
    }

    for target in Expired::current(state, now).unless_with_outputs.into_keys() {
        let Owned::Job(id) = target else { continue };
        // An archived job stays unpacked for as long as the copy of the state exists.
        let state = state.clone();
        let Some(job) = state.job(id) else { continue };
        // A job with known outputs would stay anyway.
        if state.copies_of(&DataKey::outputs(job, Place::Shared)).next().is_none() {
            for node in state.possible_holders(job).intersection(&unreachable) {
                held.entry(*node).or_default().push(id);
            }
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

pub(crate) fn pass(state: &State, now: Timestamp) -> Pass {
    let Expired { targets, next_expiry, .. } = Expired::current(state, now);
    let targets: Vec<Owned> = targets.into_iter().take(MAX_BATCH).collect();
    let command = if targets.is_empty() {
        jobs_to_archive(state).map(Body::ArchiveJobs)
    } else {
        Some(Body::Expire(Expire { targets, unchanged_since: state.applied() }))
    };
    Pass { command, next_expiry }
}

/// What has expired at one time.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// What is deleted with any outputs.
    pub targets: BTreeSet<Owned>,
    /// What is deleted unless that destroys the last copy of a file, and when it has expired.
    pub unless_with_outputs: BTreeMap<Owned, Timestamp>,
    /// When `targets` gains its next entry.
    next_expiry: Option<Timestamp>,
}

impl Expired {
    /// Applies the cluster's policy.
    pub fn current(state: &State, now: Timestamp) -> Self {
        Self::find(state, policy(state), now)
    }

    /// Applies a policy that need not be the cluster's.
    pub fn find(state: &State, policy: Retention, now: Timestamp) -> Self {
        let mut found = Self::default();
        for Expiry { target, ended, expires } in expiries(state, policy) {
            let with_outputs = match &target {
                // An entry of the cache has no files.
                Owned::Object(key) if key.resource == RESULTS => Some(expires),
                _ => policy.outputs.map(|period| expires.max(ended.plus(period))),
            };
            if let Some(at) = with_outputs.filter(|at| now < *at) {
                found.next_expiry = Some(found.next_expiry.map_or(at, |next| next.min(at)));
            }

            if now < expires || is_protected(state, &target) {
                continue;
            }
            if with_outputs.is_some_and(|at| at <= now) {
                found.targets.insert(target);
            } else {
                found.unless_with_outputs.insert(target, expires);
            }
        }
        found
    }
}

/// The time until which something that has ended is kept.
struct Expiry {
    target: Owned,
    ended: Timestamp,
    expires: Timestamp,
}

impl Expiry {
    fn after(period: Millis, target: Owned, ended: Timestamp) -> Self {
        Self { target, ended, expires: ended.plus(period) }
    }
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

/// Returns the expiry of everything that has ended and has one.
fn expiries(state: &State, policy: Retention) -> impl Iterator<Item = Expiry> {
    let tables = state.tables();
    let jobs = policy.jobs.into_iter().flat_map(move |period| {
        let archived = tables.archive.iter().map(|(id, job)| (*id, job.completed));
        let ended = archived.chain(recently_ended(state));
        // An owner or a time to live decides when a job goes.
        let ended = ended.filter(move |&(job, _)| {
            state.owners_of(&Owned::Job(job)).is_empty()
                && tables.timers.get(&TimerKey { job, kind: TimerKind::TimeToLive }).is_none()
        });
        ended.map(move |(id, at)| Expiry::after(period, Owned::Job(id), at))
    });
    let outlived = recently_ended(state).filter_map(move |(id, ended)| {
        Some(Expiry { target: Owned::Job(id), ended, expires: state.expired_at(id)? })
    });

    let periods =
        [(EXPERIMENTS, policy.experiments), (RUNS, policy.runs), (RESULTS, policy.cached_results)];
    let periods = periods.into_iter().filter_map(|(resource, period)| Some((resource, period?)));
    let objects = periods.flat_map(move |(resource, period)| {
        let keys = state.objects_of(resource).map(|(key, _)| key);
        keys.filter_map(move |key| object_expiry(state, key, period))
    });
    let excess = state.objects_of(RECURRING).flat_map(|(key, it)| excess_runs(state, key, it));
    jobs.chain(outlived).chain(objects).chain(excess)
}

fn object_expiry(state: &State, key: &ObjectKey, period: Millis) -> Option<Expiry> {
    let object = state.tables().objects.get(key).filter(|object| object.deleting.is_none())?;
    Some(Expiry::after(period, Owned::Object(key.clone()), ended_at(state, key, object)?))
}

/// Returns the runs of a schedule that have ended, except for the newest ones that it keeps.
fn excess_runs(state: &State, key: &ObjectKey, schedule: &Object) -> Vec<Expiry> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Limit {
        history_limit: usize,
    }

    // The search for the text spares other schedules the parsing.
    let spec = schedule.json.contains("historyLimit").then(|| schedule.spec(key));
    let Some(Ok(Limit { history_limit })) = spec else { return Vec::new() };
    let owned = state.owned_index(&schedule.uid).into_iter().flat_map(OwnedIndex::objects);
    let mut ended = Vec::new();
    for key in owned.filter(|key| key.resource == RUNS) {
        let created = state.tables().objects.get(key).map(|run| run.created);
        ended.extend(object_expiry(state, key, Millis(0)).map(|expiry| (created, expiry)));
    }
    ended.sort_by_key(|(created, _)| *created);
    ended.truncate(ended.len().saturating_sub(history_limit));
    ended.into_iter().map(|(_, expiry)| expiry).collect()
}

/// A job is kept if it is marked, or has a pinned checkpoint.
fn is_protected(state: &State, target: &Owned) -> bool {
    let Owned::Job(job) = *target else { return false };
    state.is_marked(job)
        || state.tables().trainings.get(&job).is_some_and(|training| !training.pinned().is_empty())
}

/// Returns the jobs outside the archive that have ended, with the time of that.
fn recently_ended(state: &State) -> impl Iterator<Item = (JobId, Timestamp)> {
    let statuses = state.tables().statuses.iter();
    let ended = statuses.filter_map(|(id, status)| Some((*id, status.completed?)));
    ended.filter(move |(id, _)| state.may_archive(*id))
}

/// Returns a full batch of the oldest jobs. The jobs of an unfinished owner stay, because its
/// controller keeps reading them. So do expired jobs, because [`expiries`] would not find them.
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
        if state.expired_at(id).is_some() {
            continue;
        }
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
