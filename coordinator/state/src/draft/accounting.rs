//! Derives the changes of the usage ledger from those of the replicas, so that no path that takes
//! or releases resources can miss it.

use std::collections::BTreeMap;

use muster_model::{
    GangPhase, GangSpec, GpuVendor, JobId, JobPhase, NodeId, Rank, RecentUsage, ReplicaId,
    ReplicaPhase, RoleIndex, Slot, Timestamp, UsageRate, UserName,
};

use super::{Draft, Overlay};
use crate::array::{IndexPhase, IndexStop};
use crate::change::Change;
use crate::record::{Job, Replica};
use crate::usage::{Allocation, EndReason, Period, SummaryKey, UsageId, UsageRecord, UsageSummary};

/// How many rows one decision summarizes because of their age. It bounds the work after a long idle
/// time.
const MAX_AGED_ROWS: usize = 16;

/// What a replica holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Holding {
    slot: Slot,
    role: RoleIndex,
}

impl Holding {
    fn of(replica: Option<&Replica>) -> Option<Self> {
        let replica = replica.filter(|replica| replica.holds_resources)?;
        Some(Self { slot: replica.slot(), role: replica.role })
    }
}

/// A replica whose holding has changed.
#[derive(Debug, Clone, Copy)]
struct Move {
    id: ReplicaId,
    old: Option<Holding>,
    new: Option<Holding>,
}

/// The ledger's tables, with the changes that a draft causes.
struct Ledger<'d, 'a> {
    draft: &'d Draft<'a>,
    allocations: Overlay<'a, ReplicaId, Allocation>,
    records: Overlay<'a, UsageId, UsageRecord>,
    days: Overlay<'a, SummaryKey, UsageSummary>,
    months: Overlay<'a, SummaryKey, UsageSummary>,
    recent: Overlay<'a, UserName, RecentUsage>,
}

impl Draft<'_> {
    /// Opens an allocation for everything that replicas hold. The ledger must have none.
    pub(crate) fn count_holdings_anew(&mut self) {
        self.counts_holdings_anew = true;
    }
}

/// Returns the changes of the ledger that follow from a draft.
pub(super) fn changes(draft: &Draft<'_>) -> Vec<Change> {
    let tables = draft.base.tables();
    let mut ledger = Ledger {
        draft,
        allocations: Overlay::new(&tables.allocations),
        records: Overlay::new(&tables.usage_records),
        days: Overlay::new(&tables.daily_usage),
        months: Overlay::new(&tables.monthly_usage),
        recent: Overlay::new(&tables.recent_usage),
    };
    for moves in moves(draft).chunk_by(|first, second| first.id.job == second.id.job) {
        ledger.update_job(moves[0].id.job, moves);
    }
    if !ledger.records.changed.is_empty() {
        ledger.summarize_old_rows();
    }
    let Ledger { allocations, records, days, months, recent, .. } = ledger;
    let mut changes = Vec::new();
    changes.extend(allocations.differences().map(|(key, new)| Change::Allocation(key, new)));
    changes.extend(records.differences().map(|(key, new)| Change::UsageRecord(key, new)));
    changes.extend(days.differences().map(|(key, new)| Change::DailyUsage(key, new)));
    changes.extend(months.differences().map(|(key, new)| Change::MonthlyUsage(key, new)));
    changes.extend(recent.differences().map(|(key, new)| Change::RecentUsage(key, new)));
    changes
}

/// Returns the changed holdings in the order of replicas.
fn moves(draft: &Draft<'_>) -> Vec<Move> {
    let move_of = |id: &ReplicaId| {
        let old = if draft.counts_holdings_anew { None } else { draft.base.replica(*id) };
        let old = Holding::of(old);
        let new = Holding::of(draft.replica(*id));
        (old != new).then_some(Move { id: *id, old, new })
    };
    if draft.counts_holdings_anew {
        draft.replicas.base.iter().filter_map(|(id, _)| move_of(id)).collect()
    } else {
        draft.replicas.changed.keys().filter_map(move_of).collect()
    }
}

/// The rate of one replica of each role.
fn rates(gang: &GangSpec) -> Vec<UsageRate> {
    gang.roles.iter().map(|role| UsageRate::of(&role.pod.request(), role.gpu_share())).collect()
}

impl<'d> Ledger<'d, '_> {
    /// A gang has one allocation, under its rank 0. Independent replicas have one each.
    fn update_job(&mut self, id: JobId, moves: &[Move]) {
        let draft = self.draft;
        let Some(job) = draft.job(id).or(draft.base.job(id)) else { return };
        if job.gang.has_independent_replicas() {
            for &Move { id, new, .. } in moves {
                self.close(id);
                self.open(id, job, new.as_slice());
            }
            return;
        }
        let key = ReplicaId { job: id, rank: Rank(0) };
        if let Some(allocation) = self.continued(key, job, moves) {
            return self.allocations.set(key, Some(allocation));
        }
        self.close(key);
        if draft.job(id).is_some() {
            let replicas = draft.replica_ids(id).into_iter();
            let holdings: Vec<_> =
                replicas.filter_map(|id| Holding::of(draft.replica(id))).collect();
            self.open(key, job, &holdings);
        }
    }

    /// Returns a gang's allocation after `moves`, unless they end its attempt.
    fn continued(&self, key: ReplicaId, job: &Job, moves: &[Move]) -> Option<Allocation> {
        let attempt = self.draft.gang(job.id)?.attempt;
        let old = self.allocations.get(key).filter(|old| old.record.attempt == attempt)?;
        let mut allocation = Allocation { record: old.record_at(self.draft.now), ..old.clone() };
        let rates = rates(job.gang_of(attempt));
        for Holding { slot, role } in moves.iter().filter_map(|moved| moved.old) {
            allocation.release(self.gpu_type(slot.node), rates[role.0]);
        }
        for Holding { slot, role } in moves.iter().filter_map(|moved| moved.new) {
            allocation.take(self.gpu_type(slot.node), rates[role.0]);
        }
        (allocation.replicas > 0).then_some(allocation)
    }

    fn open(&mut self, key: ReplicaId, job: &Job, holdings: &[Holding]) {
        let draft = self.draft;
        let Some(gang) = draft.gang(job.id) else { return };
        if holdings.is_empty() {
            return;
        }

        let replica = if job.gang.has_independent_replicas() { draft.replica(key) } else { None };
        let index = replica.map(|replica| {
            let options = job.gang.role(replica.role).pod.options();
            options.array_index(key.rank.0).unwrap_or(key.rank.0)
        });

        let admission =
            replica.map_or(gang.admission.as_ref(), |replica| gang.admission_of(replica));
        let record = UsageRecord {
            job: job.key.clone(),
            uid: job.uid.clone(),
            attempt: replica.map_or(gang.attempt, |replica| replica.fence.attempt),
            index,
            user: job.user(),
            queue: admission.and_then(|admission| admission.queue.clone()),
            priority: admission.map_or(0, |admission| admission.priority),
            replicas: 0,
            submitted: job.created,
            queued: self.queued_since(key, job),
            start: draft.now,
            end: draft.now,
            gpus: BTreeMap::new(),
            cpu_millis: 0,
            reason: EndReason::Running,
        };

        let mut allocation =
            Allocation { record, replicas: 0, milli_gpus: BTreeMap::new(), milli_cpus: 0 };
        let rates = rates(&job.gang);
        for holding in holdings {
            allocation.take(self.gpu_type(holding.slot.node), rates[holding.role.0]);
        }

        self.allocations.set(key, Some(allocation));
    }

    /// When the wait for a new allocation began. The indexes of an array wait from its submission.
    fn queued_since(&self, key: ReplicaId, job: &Job) -> Option<Timestamp> {
        let base = self.draft.base;
        if !job.gang.has_independent_replicas() {
            return base
                .gang(job.id)
                .filter(|gang| gang.phase == GangPhase::Waiting)
                .map(|gang| gang.since);
        }
        let earlier = base.replica(key);
        let ended = earlier.and_then(|replica| match replica.phase {
            ReplicaPhase::Exited { at, .. } => Some(at),
            _ => None,
        });
        Holding::of(earlier).is_none().then(|| ended.unwrap_or(job.created))
    }

    fn close(&mut self, key: ReplicaId) {
        let now = self.draft.now;
        let Some(mut record) = self.allocations.get(key).map(|open| open.record_at(now)) else {
            return;
        };
        record.reason = self.end_reason(key, &record);
        self.allocations.set(key, None);
        self.add_recent_usage(&record);
        let last = self.records.changed.keys().next_back().copied();
        let last = last.or_else(|| self.records.base.iter().next_back().map(|(id, _)| *id));
        self.records.set(last.map_or(UsageId(0), |last| UsageId(last.0 + 1)), Some(record));
    }

    fn end_reason(&self, key: ReplicaId, record: &UsageRecord) -> EndReason {
        let draft = self.draft;
        let replica = if record.index.is_some() { draft.replica(key) } else { None };
        let stop = match draft.base.replica(key).and_then(Replica::index_phase) {
            Some(IndexPhase::Stopping { cause, .. }) => Some(cause),
            _ => None,
        };
        match replica.and_then(|replica| replica.phase.exit()).filter(|exit| !exit.after_stop) {
            Some(exit) if exit.status.is_success() => return EndReason::Succeeded,
            _ if stop == Some(IndexStop::Overdue) => return EndReason::TimeLimit,
            _ if stop == Some(IndexStop::Cancelled) => return EndReason::Deleted,
            _ if stop == Some(IndexStop::Hung) => return EndReason::Failed,
            Some(_) => return EndReason::Failed,
            None => {}
        }

        let status = draft.statuses.get(key.job).or(draft.base.status(key.job));
        let is_overdue = status.is_some_and(|status| {
            status.conditions.iter().any(|condition| condition.overdue && condition.status)
        });
        let mut gangs = draft.base.gang(key.job).into_iter().chain(draft.gang(key.job));
        let is_preempted =
            stop == Some(IndexStop::Preempted) || gangs.any(|gang| gang.preemption.is_some());
        let job = draft.job(key.job).filter(|job| job.deleting.is_none());

        let is_placed = draft.gang(key.job).is_some_and(|gang| gang.phase.is_placed());
        let mut finished = job.iter().flat_map(|job| &job.finished_steps);
        let ends_step = finished.any(|step| step.fence.attempt == record.attempt);
        match (status.map(|status| status.phase), job) {
            _ if ends_step => EndReason::Succeeded,
            (Some(JobPhase::Succeeded), _) => EndReason::Succeeded,
            (Some(JobPhase::Failed), _) if is_overdue => EndReason::TimeLimit,
            (Some(JobPhase::Failed), _) => EndReason::Failed,
            (_, None) => EndReason::Deleted,
            (Some(JobPhase::Suspended), _) => EndReason::Suspended,
            _ if is_preempted => EndReason::Preempted,
            _ if !is_placed || record.index.is_some() => EndReason::Requeued,
            (_, Some(job)) if job.gang.size() != record.replicas => EndReason::Resized,
            _ => EndReason::Moved,
        }
    }

    fn add_recent_usage(&mut self, record: &UsageRecord) {
        let known = self.recent.get(record.user.clone()).copied();
        if known.is_none() {
            // Only a new user makes the table grow, so this is the time to drop those whose usage
            // has decayed.
            let users = self.recent.base.iter();
            for (user, _) in users.filter(|(_, usage)| usage.at(record.end) == 0) {
                self.recent.changed.entry(user.clone()).or_insert(None);
            }
        }
        let mut usage = known.unwrap_or_default();
        usage.add(record.mean_rate().weight(), record.start, record.end);
        self.recent.set(record.user.clone(), Some(usage));
    }

    fn gpu_type(&self, node: NodeId) -> &'d str {
        let draft = self.draft;
        let node = draft.node(node).or(draft.base.node(node));
        let model = GpuVendor::ALL.iter().find_map(|vendor| node?.label(vendor.model_label()));
        model.map_or("unknown", String::as_str)
    }
}

impl Ledger<'_, '_> {
    /// Moves the oldest records into days and the oldest days into months, and drops the months
    /// beyond the limit. Rows that this decision has added to the summaries count against their
    /// limit in the next one.
    fn summarize_old_rows(&mut self) {
        let now = self.draft.now;
        let limits = self.draft.policy.usage;
        let excess = self.months.base.len().saturating_sub(limits.max_summaries);
        for (key, _) in self.months.base.iter().take(excess) {
            self.months.set(key.clone(), None);
        }

        let excess = self.days.base.len().saturating_sub(limits.max_summaries);
        for (index, (key, day)) in self.days.base.iter().enumerate().take(excess + MAX_AGED_ROWS) {
            if index >= excess && now.since(key.period) <= limits.day_retention {
                break;
            }
            self.days.set(key.clone(), None);
            add_summary(&mut self.months, Period::Month, key, *day);
        }

        let records = self.records.base;
        let excess =
            (records.len() + self.records.changed.len()).saturating_sub(limits.max_records);
        for (index, (id, record)) in records.iter().enumerate().take(excess + MAX_AGED_ROWS) {
            if index >= excess && now.since(record.end) <= limits.record_retention {
                break;
            }
            self.records.set(*id, None);
            for (key, summary) in record.summaries() {
                add_summary(&mut self.days, Period::Day, &key, summary);
            }
        }
    }
}

fn add_summary(
    table: &mut Overlay<'_, SummaryKey, UsageSummary>,
    period: Period,
    key: &SummaryKey,
    summary: UsageSummary,
) {
    for (start, mut part) in summary.split(period) {
        let key = SummaryKey { period: start, ..key.clone() };
        if let Some(earlier) = table.get(key.clone()) {
            part.add(earlier);
        }
        table.set(key, Some(part));
    }
}
