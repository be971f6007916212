//! The usage of one attempt.

use std::collections::BTreeMap;

use muster_model::queues::QueueName;
use muster_model::{Attempt, JobKey, Millis, Timestamp, Uid, UsageRate, UserName};
use serde::{Deserialize, Serialize};

use super::summary::{SummaryKey, UsageSummary};

/// Numbers the records in the order in which their attempts ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct UsageId(pub u64);

/// What one attempt of a gang, or one run of an array's index, has used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRecord {
    pub job: JobKey,
    pub uid: Uid,
    pub attempt: Attempt,
    /// The index, if the job runs its replicas independently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    pub user: UserName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    pub priority: i32,
    /// The most replicas that held resources at once.
    pub replicas: u32,
    /// When the job was created.
    pub submitted: Timestamp,
    /// When the attempt began to wait in line. One that follows a repair or a change of size has
    /// not waited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued: Option<Timestamp>,
    pub start: Timestamp,
    /// When the last replica released its resources, or the time up to which a running attempt is
    /// counted.
    pub end: Timestamp,
    /// By the type of GPU.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gpus: BTreeMap<String, GpuUse>,
    /// The requested cores times the milliseconds for which they were held.
    pub cpu_millis: u64,
    pub reason: EndReason,
}

/// An attempt's use of the GPUs of one type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GpuUse {
    /// The most thousandths of a GPU that were held at once.
    pub milli_gpus: u64,
    /// The GPUs times the milliseconds for which they were held.
    pub gpu_millis: u64,
}

/// Why an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndReason {
    /// It has not ended yet.
    Running,
    Succeeded,
    Failed,
    TimeLimit,
    Deleted,
    Suspended,
    Preempted,
    /// The job went back in line, as after a drain or the loss of a node.
    Requeued,
    /// The gang went on with another number of replicas.
    Resized,
    /// The gang went on with other nodes.
    Moved,
}

impl EndReason {
    /// The name of the reason in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
            Self::TimeLimit => "TimeLimit",
            Self::Deleted => "Deleted",
            Self::Suspended => "Suspended",
            Self::Preempted => "Preempted",
            Self::Requeued => "Requeued",
            Self::Resized => "Resized",
            Self::Moved => "Moved",
        }
    }
}

impl UsageRecord {
    /// The GPU time over all types.
    pub fn gpu_millis(&self) -> u64 {
        self.gpus.values().map(|used| used.gpu_millis).fold(0, u64::saturating_add)
    }

    /// How long the attempt has waited in line.
    pub fn wait(&self) -> Option<Millis> {
        self.queued.map(|queued| self.start.since(queued))
    }

    /// The mean rate over the time of the attempt.
    pub(crate) fn mean_rate(&self) -> UsageRate {
        let duration = u128::from(self.end.since(self.start).0.max(1));
        let mean = |millis: u64| saturate(u128::from(millis) * 1000 / duration);
        UsageRate { milli_gpus: mean(self.gpu_millis()), milli_cpus: mean(self.cpu_millis) }
    }

    /// One summary for each type of GPU, or a single one without a type. The first also carries the
    /// amounts that do not depend on the type.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = (SummaryKey, UsageSummary)> + '_ {
        let types = self.gpus.iter().map(|(name, used)| (name.as_str(), used.gpu_millis));
        let types = types.chain(self.gpus.is_empty().then_some(("", 0)));
        types.enumerate().map(|(index, (gpu_type, gpu_millis))| {
            let key = SummaryKey {
                period: self.start,
                namespace: self.job.namespace.to_string(),
                queue: self.queue.as_ref().map(ToString::to_string).unwrap_or_default(),
                gpu_type: gpu_type.to_owned(),
                user: self.user.to_string(),
            };
            let once = |amount: u64| if index == 0 { amount } else { 0 };
            let summary = UsageSummary {
                start: self.start,
                end: self.end,
                gpu_millis,
                cpu_millis: once(self.cpu_millis),
                attempts: once(1),
                wait_millis: once(self.wait().unwrap_or_default().0),
            };
            (key, summary)
        })
    }
}

/// An attempt that holds resources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// The usage up to the last change of what the attempt holds.
    pub record: UsageRecord,
    /// The number of replicas that hold resources now.
    pub replicas: u32,
    /// The thousandths of a GPU that they hold, by type.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub milli_gpus: BTreeMap<String, u64>,
    pub milli_cpus: u64,
}

impl Allocation {
    /// The usage up to `now`.
    pub fn record_at(&self, now: Timestamp) -> UsageRecord {
        let mut record = self.record.clone();
        let elapsed = u128::from(now.since(record.end).0);
        let used = |thousandths: u64| saturate(u128::from(thousandths) * elapsed / 1000);
        for (gpu_type, total) in &mut record.gpus {
            let held = self.milli_gpus.get(gpu_type).copied().unwrap_or(0);
            total.gpu_millis = total.gpu_millis.saturating_add(used(held));
        }
        record.cpu_millis = record.cpu_millis.saturating_add(used(self.milli_cpus));
        record.end = record.end.max(now);
        record
    }

    /// What the attempt holds now.
    pub fn rate(&self) -> UsageRate {
        let milli_gpus = self.milli_gpus.values().copied().fold(0, u64::saturating_add);
        UsageRate { milli_gpus, milli_cpus: self.milli_cpus }
    }

    /// Adds a replica.
    pub(crate) fn take(&mut self, gpu_type: &str, rate: UsageRate) {
        self.replicas += 1;
        self.record.replicas = self.record.replicas.max(self.replicas);
        self.milli_cpus = self.milli_cpus.saturating_add(rate.milli_cpus);
        if rate.milli_gpus > 0 {
            let held = self.milli_gpus.entry(gpu_type.to_owned()).or_default();
            *held = held.saturating_add(rate.milli_gpus);
            let total = self.record.gpus.entry(gpu_type.to_owned()).or_default();
            total.milli_gpus = total.milli_gpus.max(*held);
        }
    }

    /// Removes a replica. If its node was relabelled meanwhile, its GPUs are taken from the other
    /// types.
    pub(crate) fn release(&mut self, gpu_type: &str, rate: UsageRate) {
        self.replicas = self.replicas.saturating_sub(1);
        self.milli_cpus = self.milli_cpus.saturating_sub(rate.milli_cpus);
        let mut remaining = rate.milli_gpus;
        let mut subtract = |held: &mut u64| {
            let amount = remaining.min(*held);
            *held -= amount;
            remaining -= amount;
        };
        self.milli_gpus.get_mut(gpu_type).into_iter().for_each(&mut subtract);
        self.milli_gpus.values_mut().for_each(subtract);
    }
}

fn saturate(amount: u128) -> u64 {
    u64::try_from(amount).unwrap_or(u64::MAX)
}
