//! The latest reports of all replicas, as the leader keeps them in memory, and when to judge them.

use std::collections::{BTreeMap, BTreeSet};

use muster_health::ReplicaHealth;
use muster_model::finding::FindingKind;
use muster_model::run_summary::PLACEHOLDER_COMMAND;
use muster_model::{Fence, GangPhase, HOSTFILE, JobId, Millis, NodeId, Rank, ReplicaId, Timestamp};
use muster_state::{Body, Job, Judgement, State, Survivor};

use crate::{Gang, Replica, judge};

/// An older report of a running replica no longer says what it does.
pub const MAX_REPORT_AGE: Millis = Millis(10_000);
const MAX_REPORT_BYTES: usize = 256 << 10;
/// How often to look for jobs with `hang-after` that report nothing.
const SCAN_INTERVAL: Millis = Millis(15_000);
/// The least time that such a job gets to begin its training.
const MIN_STARTUP_TIME: Millis = Millis(60_000);

/// How long the finding of a hang outlasts its evidence, unless the gang makes a step. A timeout
/// ends the collective, but torch may take a further minute to end the process.
const HANG_AFTERMATH: Millis = Millis(120_000);

/// A program may try its optimizer before it starts to train.
const MIN_TRAINING_STEPS: u64 = 3;

/// The replica that a report is about, and the node that has sent it.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    pub node: NodeId,
    pub id: ReplicaId,
    pub fence: Fence,
}

/// A gang, or one replica of a job whose replicas are independent.
type GangKey = (JobId, Option<Rank>);

/// The reports of one term of leadership.
#[derive(Debug, Default)]
pub struct Reports {
    gangs: BTreeMap<GangKey, GangReports>,
    /// The unfinished jobs that have reported, or were warned because they have not.
    noticed: BTreeSet<JobId>,
    /// The last step of each unfinished training of Trainer or Lightning, also in a job that waits.
    reached: BTreeMap<ReplicaId, (Fence, u64)>,
    next_scan: Option<Timestamp>,
}

#[derive(Debug)]
struct GangReports {
    fence: Fence,
    latest: BTreeMap<Rank, (Timestamp, ReplicaHealth)>,
    /// The replicas that have reported their exits, which may not be committed yet.
    exited: BTreeSet<Rank>,
    has_new_reports: bool,
    /// The last time at which a replica could not have reported to this leader.
    last_outage: Timestamp,
    /// The last time at which the gang was seen deadlocked or stalled.
    last_hang: Option<Hang>,
}

#[derive(Debug, Clone, Copy)]
struct Hang {
    at: Timestamp,
    /// The steps of all processes until then.
    steps: u64,
}

/// Decodes a report. Returns `None` if it is too large or malformed.
pub fn decode_report(json: &[u8]) -> Option<ReplicaHealth> {
    if json.len() > MAX_REPORT_BYTES { None } else { serde_json::from_slice(json).ok() }
}

/// Returns the gang of a replica, unless its report comes from another node or generation.
fn gang_of(state: &State, Sender { node, id, fence }: Sender) -> Option<(GangKey, Fence)> {
    let spec = &state.job(id.job)?.gang;
    let replica = state.replica(id)?;
    let is_current = replica.node == node
        && replica.fence == fence
        && replica.survivor != Survivor::Paused
        && !replica.phase.is_exited();
    let index = spec.has_independent_replicas().then_some(id.rank);
    (is_current && !spec.is_service()).then_some(((id.job, index), state.fence_of(id.job, index)?))
}

impl Reports {
    /// Keeps a report. Returns the warning that it causes.
    pub fn add(
        &mut self,
        state: &State,
        sender: Sender,
        health: ReplicaHealth,
        now: Timestamp,
    ) -> Option<Body> {
        let (key, fence) = gang_of(state, sender)?;
        let id = sender.id;
        let has_steps = health.processes.iter().any(|it| it.signals.steps >= MIN_TRAINING_STEPS);
        let warning = if has_steps && state.awaits_auto_resume(id.job) {
            Some(Body::WarnNotAutoResumed(id.job))
        } else {
            self.find_lost_steps(sender, &health)
        };

        let new = || GangReports {
            fence,
            latest: BTreeMap::new(),
            exited: BTreeSet::new(),
            has_new_reports: false,
            last_outage: now,
            last_hang: None,
        };
        let gang = self.gangs.entry(key).or_insert_with(new);
        if gang.fence != fence {
            *gang = new();
        }
        gang.latest.insert(id.rank, (now, health));
        gang.has_new_reports = true;
        self.noticed.insert(id.job);
        warning
    }

    /// Compares the step at which a generation starts with the last one of the generation before.
    fn find_lost_steps(&mut self, sender: Sender, health: &ReplicaHealth) -> Option<Body> {
        let signals = health.processes.iter().map(|process| &process.signals);
        let steps = signals.filter(|it| it.rank.0 == 0).find_map(|it| it.framework_steps)?;
        let (fence, reached) = if steps.has_ended {
            self.reached.remove(&sender.id)?
        } else {
            self.reached.insert(sender.id, (sender.fence, steps.last))?
        };
        let lost = Body::WarnLostSteps { job: sender.id.job, reached, restarted_at: steps.first };
        (fence != sender.fence && steps.first < reached).then_some(lost)
    }

    /// Returns what must be committed before a replica's exit, if that may end its job. Only the
    /// first exit, that of rank 0 and the last one are judged, because a gang may be large.
    pub fn before_exit(&mut self, state: &State, sender: Sender, now: Timestamp) -> Option<Body> {
        let (key, fence) = gang_of(state, sender)?;
        let id = sender.id;
        let gang = self.gangs.get_mut(&key).filter(|gang| gang.fence == fence)?;
        gang.exited.insert(id.rank);
        let is_last = key.1.is_some()
            || state.live_replicas_of(id.job).all(|(other, _)| gang.exited.contains(&other.rank));
        if !is_last && gang.exited.len() > 1 && id.rank != Rank(0) {
            return None;
        }

        let mut judgement = gang.judge(state, key, None, now)?;
        // A rank that dies of a deadlock has not resolved it.
        judgement.absent.retain(|kind| kind.is_about_result());
        judgement.must_restart = false;
        judgement.is_final = is_last;
        state.is_news(&judgement).then(|| Body::Judge(Box::new(judgement)))
    }

    /// Judges the gangs that have new reports, forgets those that have ended, and returns what to
    /// commit. `connected` are the nodes that have a session.
    pub fn round(
        &mut self,
        state: &State,
        connected: &BTreeSet<NodeId>,
        now: Timestamp,
    ) -> Vec<Body> {
        let mut commands = Vec::new();
        self.gangs.retain(|&(job, index), gang| {
            if state.fence_of(job, index) != Some(gang.fence) {
                return false;
            }
            if std::mem::take(&mut gang.has_new_reports)
                && let Some(judgement) = gang.judge(state, (job, index), Some(connected), now)
                && state.is_news(&judgement)
            {
                commands.push(Body::Judge(Box::new(judgement)));
            }
            replicas(state, (job, index)).any(|(_, replica)| !replica.phase.is_exited())
        });

        if now >= *self.next_scan.get_or_insert(now.plus(SCAN_INTERVAL)) {
            self.next_scan = None;
            self.reached.retain(|id, _| state.job(id.job).is_some());
            commands.extend(self.find_unobserved(state, connected, now));
        }
        commands
    }

    fn find_unobserved(
        &mut self,
        state: &State,
        connected: &BTreeSet<NodeId>,
        now: Timestamp,
    ) -> Vec<Body> {
        let statuses = &state.tables().statuses;
        self.noticed.retain(|job| statuses.get(job).is_some_and(|it| !it.phase.is_final()));
        let mut warnings = Vec::new();
        for (&job, gang) in state.tables().gangs.iter() {
            if gang.phase == GangPhase::Running
                && let Some(limit) = state.hang_after(job)
                && now.since(gang.since) >= limit.max(MIN_STARTUP_TIME)
                && state.live_replicas_of(job).all(|(_, it)| connected.contains(&it.node))
                && self.noticed.insert(job)
            {
                warnings.push(Body::WarnUnobserved(job));
            }
        }
        warnings
    }

    /// Returns the reports of a job's replicas, each with the time at which it arrived.
    pub fn of_job(&self, job: JobId) -> impl Iterator<Item = (Rank, Timestamp, &ReplicaHealth)> {
        let gangs = self.gangs.range((job, None)..=(job, Some(Rank(u32::MAX))));
        let reports = gangs.flat_map(|(_, gang)| &gang.latest);
        reports.map(|(rank, (at, health))| (*rank, *at, health))
    }
}

fn replicas(
    state: &State,
    (job, index): GangKey,
) -> impl Iterator<Item = (&ReplicaId, &muster_state::Replica)> {
    let first = ReplicaId { job, rank: index.unwrap_or(Rank(0)) };
    let last = ReplicaId { job, rank: index.unwrap_or(Rank(u32::MAX)) };
    state.tables().replicas.range(first..=last)
}

/// The pods of other kinds, such as a plain Job's, may each run a training of their own.
fn has_rendezvous(job: &Job) -> bool {
    job.gang.roles.iter().any(|role| {
        role.env.iter().any(|variable| variable.name == "PET_NNODES")
            || role.files.iter().any(|file| file.path == HOSTFILE)
    })
}

impl GangReports {
    /// Without `connected`, a replica that has not reported is assumed to be cut off.
    fn judge(
        &mut self,
        state: &State,
        (job, index): GangKey,
        connected: Option<&BTreeSet<NodeId>>,
        now: Timestamp,
    ) -> Option<Judgement> {
        let record = state.job(job)?;
        let mut reported = Vec::new();
        // Whether each running replica has a recent report, or has nothing to report.
        let mut is_complete = true;
        let mut accounted = 0;
        for (id, replica) in replicas(state, (job, index)) {
            let has_exited = replica.phase.is_exited() || self.exited.contains(&id.rank);
            match self.latest.get(&id.rank) {
                Some((at, health)) if has_exited || now.since(*at) <= MAX_REPORT_AGE => {
                    let node = state.node(replica.node).map_or("", |node| node.name.as_str());
                    reported.push(Replica { rank: id.rank, node, health, has_exited });
                }
                Some(_) => is_complete = false,
                // Its last report may have gone to an earlier leader.
                None if has_exited => continue,
                None => {
                    if connected.is_none_or(|nodes| !nodes.contains(&replica.node)) {
                        self.last_outage = now;
                    }
                    is_complete &= now.since(self.last_outage) > MAX_REPORT_AGE;
                }
            }
            accounted += 1;
        }

        let mut commands = record.gang.roles.iter().map(|role| &role.pod.main_container().command);
        let mut verdict = judge(&Gang {
            name: record.key.name.as_str(),
            replicas: reported,
            has_rendezvous: has_rendezvous(record),
            has_terminal: commands.any(|command| *command == PLACEHOLDER_COMMAND),
            hang_after: state.hang_after(job),
        });
        // The ranks that seem stuck may be waiting for one that is missing.
        verdict.findings.retain(|finding| is_complete || finding.kind.is_about_result());

        let processes = self.latest.values().flat_map(|(_, health)| &health.processes);
        let steps =
            processes.fold(0, |sum: u64, process| sum.saturating_add(process.signals.steps));
        // After its timeout, a deadlock looks like a stall. Both findings belong to one hang, whose
        // beginning is that of the first.
        let lingers = |kind| matches!(kind, FindingKind::Deadlock | FindingKind::Stalled);
        self.last_hang.take_if(|hang| hang.steps != steps || now.since(hang.at) > HANG_AFTERMATH);
        if verdict.findings.iter().any(|finding| lingers(finding.kind)) {
            self.last_hang = Some(Hang { at: now, steps });
        }

        let has_all_results = index.is_some() || accounted == record.gang.size();
        let is_absent = |kind: &FindingKind| {
            is_complete
                && (self.last_hang.is_none() || !lingers(*kind))
                && (has_all_results || !kind.is_about_result())
                && verdict.findings.iter().all(|finding| finding.kind != *kind)
        };
        Some(Judgement {
            job,
            index,
            fence: self.fence,
            absent: FindingKind::ALL.into_iter().filter(is_absent).collect(),
            findings: verdict.findings,
            has_not_finite_weights: verdict.has_not_finite_weights,
            is_final: false,
            must_restart: verdict.must_restart && is_complete,
        })
    }
}
