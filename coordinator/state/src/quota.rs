//! Resource quotas of namespaces.
//!
//! A gang counts against quotas from its submission to its end, except while it is suspended.
//! Queued gangs count too, because a gang is placed as a whole. A new quota does not affect
//! existing jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use muster_model::{
    GangSpec, JobId, JobKey, JobKind, Namespace, Reason, ResourceName, Resources, RoleIndex, Rule,
    WHOLE_GPU, show_gpu_millis,
};
use serde::{Deserialize, Serialize};

use crate::draft::Draft;
use crate::owners::Owned;
use crate::record::{Job, JobStatus};
use crate::state::State;

/// The limits of a quota. Anything that it does not list is unlimited.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Limits for resource requests in base units, and for container limits under the names from
    /// [`limit_of`].
    pub requests: BTreeMap<ResourceName, u64>,
    /// Limit for replicas, which count as pods.
    pub replicas: Option<u64>,
    /// Limits for jobs by kind, including finished jobs.
    pub jobs: BTreeMap<JobKind, u64>,
    /// If there are any, the quota counts only the gangs whose priority class matches all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub class_rules: Vec<Rule>,
}

/// The amounts that count against quotas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    /// The total resource requests of the gangs.
    pub requests: Resources,
    /// The thousandths of shared GPUs, which are not part of `requests`.
    pub gpu_shares: u64,
    pub replicas: u64,
    /// Jobs by kind.
    pub jobs: BTreeMap<JobKind, u64>,
    /// No quota limits these, and they are not among the `jobs`.
    pub earlier_runs: usize,
}

impl Usage {
    /// The requested amount of a resource. Fractions of GPUs are added up and then rounded up.
    pub fn requested(&self, resource: &ResourceName) -> u64 {
        if *resource == ResourceName::nvidia_gpu() {
            self.gpu_millis().div_ceil(WHOLE_GPU.into())
        } else {
            self.requests.get(resource)
        }
    }

    fn gpu_millis(&self) -> u64 {
        let whole = self.requests.get(&ResourceName::nvidia_gpu());
        whole.saturating_mul(WHOLE_GPU.into()).saturating_add(self.gpu_shares)
    }

    /// Adds a job's usage.
    pub(crate) fn count(&mut self, job: &Job, status: &JobStatus) {
        self.count_job(&job.key);
        if counts_gang(job, status) {
            self.add(&job.gang);
        }
    }

    /// Subtracts the usage of a job that was deleted or is being replaced.
    pub(crate) fn discount(&mut self, job: &Job, status: &JobStatus) {
        self.discount_job(&job.key);
        if counts_gang(job, status) {
            let mut gang = Self::default();
            gang.add(&job.gang);
            self.requests = self.requests.saturating_sub(&gang.requests);
            self.gpu_shares = self.gpu_shares.saturating_sub(gang.gpu_shares);
            self.replicas = self.replicas.saturating_sub(gang.replicas);
        }
    }

    pub(crate) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty() || self.earlier_runs > 0
    }

    /// Counts a job without its gang.
    pub(crate) fn count_job(&mut self, key: &JobKey) {
        if key.is_earlier_run() {
            self.earlier_runs += 1;
        } else {
            *self.jobs.entry(key.kind.clone()).or_default() += 1;
        }
    }

    /// Reverses [`Self::count_job`].
    pub(crate) fn discount_job(&mut self, key: &JobKey) {
        if key.is_earlier_run() {
            self.earlier_runs = self.earlier_runs.saturating_sub(1);
            return;
        }
        let kind = &key.kind;
        let left = self.jobs.remove(kind).unwrap_or_default().saturating_sub(1);
        if left > 0 {
            self.jobs.insert(kind.clone(), left);
        }
    }

    /// Returns the additional usage of a changed gang.
    pub(crate) fn growth(old: &GangSpec, new: &GangSpec) -> Self {
        let mut before = Self::default();
        let mut after = Self::default();
        before.add(old);
        after.add(new);
        after.requests = after.requests.saturating_sub(&before.requests);
        after.gpu_shares = after.gpu_shares.saturating_sub(before.gpu_shares);
        after.replicas = after.replicas.saturating_sub(before.replicas);
        after
    }

    /// Adds a job's usage. That of a job with steps is the most that any of them needs, because a
    /// quota is not checked again between steps.
    pub(crate) fn add(&mut self, spec: &GangSpec) {
        if spec.steps.is_none() {
            return self.add_gang(spec);
        }
        let mut peak = Self::default();
        for gang in spec.gangs() {
            let mut step = Self::default();
            step.add_gang(gang);
            peak.requests = peak.requests.max(&step.requests);
            peak.gpu_shares = peak.gpu_shares.max(step.gpu_shares);
            peak.replicas = peak.replicas.max(step.replicas);
        }
        self.requests.add(&peak.requests);
        self.gpu_shares += peak.gpu_shares;
        self.replicas += peak.replicas;
    }

    fn add_gang(&mut self, gang: &GangSpec) {
        for (index, role) in gang.roles.iter().enumerate() {
            let desired = gang.elastic_of(RoleIndex(index)).map(|elastic| elastic.desired);
            let replicas = u64::from(desired.unwrap_or(role.replicas.min(gang.places(0))));
            let request = role.pod.request();
            for (name, amount) in request.iter() {
                let total = amount.saturating_mul(replicas);
                let sum = self.requests.get(name).saturating_add(total);
                self.requests.set(name.clone(), sum);
            }
            for container in &role.pod.containers {
                for name in [ResourceName::cpu(), ResourceName::memory()] {
                    let total = container.limits.get(&name).saturating_mul(replicas);
                    let name = limit_of(&name);
                    let sum = self.requests.get(&name).saturating_add(total);
                    self.requests.set(name, sum);
                }
            }
            self.gpu_shares += u64::from(role.gpu_share()) * replicas;
            self.replicas += replicas;
        }
    }
}

const LIMITS_PREFIX: &str = "limits.";

/// The name under which the limits of containers are counted beside their requests.
pub fn limit_of(resource: &ResourceName) -> ResourceName {
    ResourceName(format!("{LIMITS_PREFIX}{resource}"))
}

/// Whether a job's gang counts against quotas.
fn counts_gang(job: &Job, status: &JobStatus) -> bool {
    !status.phase.is_final()
        && !job.gang.run_policy.suspend
        && !job.external
        && !job.key.is_earlier_run()
}

/// The name of the class that gives a gang its priority.
pub(crate) fn class_of(gang: &GangSpec) -> Option<&String> {
    gang.scheduling.workload_priority_class.as_ref().or(gang.scheduling.priority_class.as_ref())
}

impl State {
    /// What counts against a quota of a namespace.
    pub fn quota_usage(&self, namespace: &Namespace, quota: &Quota) -> Usage {
        if quota.class_rules.is_empty() {
            return self.usage(namespace).cloned().unwrap_or_default();
        }
        let jobs = self.job_ids_in(namespace).filter_map(|id| self.job(id).zip(self.status(id)));
        quota.class_usage(jobs)
    }

    fn job_ids_in(&self, namespace: &Namespace) -> impl Iterator<Item = JobId> {
        let ids = self.in_namespace(namespace).map_while(|owned| match owned {
            Owned::Job(id) => Some(id),
            Owned::Object(_) => None,
        });
        ids.filter(|id| !self.is_earlier_run(*id))
    }
}

/// Refuses a job, as the draft has it, that exceeds a quota for its priority class.
pub(crate) fn check_class_quotas(draft: &Draft<'_>, id: JobId) -> Result<(), Reason> {
    let job = draft.expect_job(id);
    let status = draft.expect_status(id);
    let namespace = &job.key.namespace;
    let quotas = draft.base.quotas(namespace.as_str());
    for (key, quota) in quotas.filter(|(_, quota)| !quota.class_rules.is_empty()) {
        let ids = draft.base.job_ids_in(namespace).chain(draft.changed_jobs());
        let ids: BTreeSet<JobId> = ids.filter(|other| *other != id).collect();
        let others =
            ids.into_iter().filter_map(|id| Some((draft.job(id)?, draft.expect_status(id))));
        let used = quota.class_usage(others.filter(|(job, _)| job.key.namespace == *namespace));
        quota.check(&key.name, &used, &quota.class_usage([(job, status)]))?;
    }
    Ok(())
}

impl Quota {
    fn class_usage<'j>(&self, jobs: impl IntoIterator<Item = (&'j Job, &'j JobStatus)>) -> Usage {
        let mut usage = Usage::default();
        for (job, status) in jobs {
            if self.class_rules.iter().all(|rule| rule.holds(class_of(&job.gang))) {
                usage.count(job, status);
            }
        }
        usage
    }

    /// Refuses `new` if it would exceed the quota together with `used`.
    pub(crate) fn check(&self, name: &str, used: &Usage, new: &Usage) -> Result<(), Reason> {
        let mut over = Vec::new();
        let mut compare = |label: String,
                           (requested, used, limit): (u64, u64, u64),
                           show: &dyn Fn(u64) -> String| {
            if requested > 0 && used.saturating_add(requested) > limit {
                let mut text = String::new();
                let requested = show(requested);
                let used = show(used);
                let limit = show(limit);
                let _ = write!(
                    text,
                    "requested: {label}={requested}, used: {label}={used}, limited: {label}={limit}"
                );
                over.push(text);
            }
        };

        for (resource, limit) in &self.requests {
            let is_gpu = *resource == ResourceName::nvidia_gpu();
            let amounts = (new.requests.get(resource), used.requests.get(resource), *limit);
            let (label, resource) = match resource.0.strip_prefix(LIMITS_PREFIX) {
                Some(limited) => (resource.to_string(), ResourceName(limited.to_owned())),
                None => (format!("requests.{resource}"), resource.clone()),
            };
            if is_gpu {
                let limit = limit.saturating_mul(WHOLE_GPU.into());
                compare(label, (new.gpu_millis(), used.gpu_millis(), limit), &show_gpu_millis);
            } else {
                compare(label, amounts, &|amount| resource.quantity(amount));
            }
        }

        if let Some(limit) = self.replicas {
            compare("pods".into(), (new.replicas, used.replicas, limit), &|amount| {
                amount.to_string()
            });
        }

        for (kind, limit) in &self.jobs {
            let jobs_in = |usage: &Usage| usage.jobs.get(kind).copied().unwrap_or(0);
            compare(kind.to_string(), (jobs_in(new), jobs_in(used), *limit), &|amount| {
                amount.to_string()
            });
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
            ..Quota::default()
        };
        let usage = |gpus, replicas| Usage {
            requests: Resources::new().with(gpu.clone(), gpus),
            replicas,
            ..Usage::default()
        };
        assert_eq!(quota.check("q", &usage(2, 1), &usage(2, 2)), Ok(()));
        let Err(Reason::QuotaExceeded { over, .. }) = quota.check("q", &usage(3, 1), &usage(2, 3))
        else {
            panic!("it is too much")
        };
        assert_eq!(over.len(), 2);
        let gpus = "requested: requests.nvidia.com/gpu=2, used: requests.nvidia.com/gpu=3, \
            limited: requests.nvidia.com/gpu=4";
        assert_eq!(over[0], gpus);
        let with_shares = |gpu_shares, gpus| Usage { gpu_shares, ..usage(gpus, 0) };
        assert_eq!(quota.check("q", &with_shares(500, 3), &with_shares(500, 0)), Ok(()));
        let refusal = quota.check("q", &with_shares(750, 3), &with_shares(500, 0)).unwrap_err();
        assert!(refusal.to_string().contains("used: requests.nvidia.com/gpu=3.75"), "{refusal}");
        // Existing usage may exceed a new quota.
        assert_eq!(quota.check("q", &usage(9, 9), &usage(0, 0)), Ok(()));
    }
}
