//! Quotas: what everything in a namespace may come to.
//!
//! A gang counts from its submission to its end, except while it is suspended: it is placed as a whole, so that what waits will be used
//! as it stands. What is there when a quota is made stays.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use muster_model::{GangSpec, JobKind, Reason, ResourceName, Resources, RoleIndex};
use serde::{Deserialize, Serialize};

use crate::record::{Job, JobStatus};

/// The limits of a quota; what it does not name is not limited.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Resources that gangs ask for, in base units; and, see [`limit_of`], their limits.
    pub requests: BTreeMap<ResourceName, u64>,
    /// Replicas, which count as pods.
    pub replicas: Option<u64>,
    /// Jobs of a kind, also those that have ended.
    pub jobs: BTreeMap<JobKind, u64>,
}

/// What counts against quotas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    /// Resources that gangs ask for.
    pub requests: Resources,
    /// Replicas.
    pub replicas: u64,
    /// Jobs by kind.
    pub jobs: BTreeMap<JobKind, u64>,
}

impl Usage {
    /// A job is there.
    pub(crate) fn count(&mut self, job: &Job, status: &JobStatus) {
        *self.jobs.entry(job.key.kind.clone()).or_default() += 1;
        if holds(job, status) {
            self.add(&job.gang);
        }
    }

    /// A job that was counted is gone, or another one.
    pub(crate) fn discount(&mut self, job: &Job, status: &JobStatus) {
        let left = self.jobs.remove(&job.key.kind).unwrap_or_default().saturating_sub(1);
        if left > 0 {
            self.jobs.insert(job.key.kind.clone(), left);
        }
        if holds(job, status) {
            let mut gang = Self::default();
            gang.add(&job.gang);
            self.requests = self.requests.saturating_sub(&gang.requests);
            self.replicas = self.replicas.saturating_sub(gang.replicas);
        }
    }

    /// What a changed gang comes to beyond what it did.
    pub(crate) fn growth(old: &GangSpec, new: &GangSpec) -> Self {
        let (mut before, mut after) = (Self::default(), Self::default());
        before.add(old);
        after.add(new);
        after.requests = after.requests.saturating_sub(&before.requests);
        after.replicas = after.replicas.saturating_sub(before.replicas);
        after
    }

    /// What one more gang comes to.
    pub(crate) fn add(&mut self, gang: &GangSpec) {
        for (index, role) in gang.roles.iter().enumerate() {
            let wanted = gang.elastic_of(RoleIndex(index)).map(|elastic| elastic.wanted);
            let replicas = u64::from(wanted.unwrap_or(role.replicas.min(gang.places(0))));
            let one = role.pod.request();
            for (name, amount) in one.iter() {
                let all = amount.saturating_mul(replicas);
                let sum = self.requests.get(name).saturating_add(all);
                self.requests.set(name.clone(), sum);
            }
            for container in &role.pod.containers {
                for name in [ResourceName::cpu(), ResourceName::memory()] {
                    let all = container.limits.get(&name).saturating_mul(replicas);
                    let name = limit_of(&name);
                    let sum = self.requests.get(&name).saturating_add(all);
                    self.requests.set(name, sum);
                }
            }
            self.replicas += replicas;
        }
    }
}

const LIMIT: &str = "limits.";

/// The name under which the limits of containers are counted beside their requests.
#[must_use]
pub fn limit_of(resource: &ResourceName) -> ResourceName {
    ResourceName(format!("{LIMIT}{resource}"))
}

/// Whether a job's gang counts.
fn holds(job: &Job, status: &JobStatus) -> bool {
    !status.phase.is_final() && !job.gang.run_policy.suspend && !job.external
}

impl Quota {
    /// Refuses what would exceed it.
    pub(crate) fn check(&self, name: &str, used: &Usage, new: &Usage) -> Result<(), Reason> {
        let mut over = Vec::new();
        let mut compare =
            |what: String, (wanted, used, limit): (u64, u64, u64), show: &dyn Fn(u64) -> String| {
                if wanted > 0 && used.saturating_add(wanted) > limit {
                    let mut text = String::new();
                    let (wanted, used, limit) = (show(wanted), show(used), show(limit));
                    let _ = write!(
                        text,
                        "requested: {what}={wanted}, used: {what}={used}, limited: {what}={limit}"
                    );
                    over.push(text);
                }
            };
        for (resource, limit) in &self.requests {
            let amounts = (new.requests.get(resource), used.requests.get(resource), *limit);
            let (what, resource) = match resource.0.strip_prefix(LIMIT) {
                Some(limited) => (resource.to_string(), ResourceName(limited.to_owned())),
                None => (format!("requests.{resource}"), resource.clone()),
            };
            compare(what, amounts, &|amount| resource.quantity(amount));
        }
        if let Some(limit) = self.replicas {
            compare("pods".into(), (new.replicas, used.replicas, limit), &|amount| {
                amount.to_string()
            });
        }
        for (kind, limit) in &self.jobs {
            let of = |usage: &Usage| usage.jobs.get(kind).copied().unwrap_or(0);
            compare(kind.to_string(), (of(new), of(used), *limit), &|amount| amount.to_string());
        }
        if over.is_empty() {
            return Ok(());
        }
        Err(Reason::QuotaExceeded { quota: name.to_owned(), over })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_exceed_a_limit_is_named_and_what_asks_for_nothing_passes() {
        let gpu = ResourceName::nvidia_gpu();
        let quota = Quota {
            requests: BTreeMap::from([(gpu.clone(), 4), (ResourceName::cpu(), 2000)]),
            replicas: Some(3),
            jobs: BTreeMap::new(),
        };
        let usage = |gpus, replicas| Usage {
            requests: Resources::new().with(gpu.clone(), gpus),
            replicas,
            jobs: BTreeMap::new(),
        };
        assert_eq!(quota.check("q", &usage(2, 1), &usage(2, 2)), Ok(()));
        let Err(Reason::QuotaExceeded { over, .. }) = quota.check("q", &usage(3, 1), &usage(2, 3))
        else {
            panic!("it is too much")
        };
        assert_eq!(over.len(), 2);
        let gpus = "requested: requests.nvidia.com/gpu=2, used: requests.nvidia.com/gpu=3, limited: requests.nvidia.com/gpu=4";
        assert_eq!(over[0], gpus);
        // What is there already may be more than a new quota allows.
        assert_eq!(quota.check("q", &usage(9, 9), &usage(0, 0)), Ok(()));
    }
}
