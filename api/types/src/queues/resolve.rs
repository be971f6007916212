//! Resolves the names in a job's policy. The scheduler and admission share these rules.

use std::collections::BTreeSet;

use super::wait::{MAX_LISTED_NAMES, QueueFault, QueueWait};
use super::{
    ClusterQueue, CohortName, Limits, LocalQueue, PriorityClass, QueueName, SchedulerConfig,
    StopPolicy,
};
use crate::names::Namespace;
use crate::scheduling::SchedulingPolicy;
use crate::time::Millis;
use crate::user::UserName;

/// The LocalQueue of the jobs that name none.
pub const DEFAULT_QUEUE: &str = "default";

/// The label that Kubernetes gives every namespace.
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// What a job's classes give it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Priority {
    pub value: i32,
    pub never_preempts: bool,
}

impl SchedulerConfig {
    /// Whether the owner has defined a queue. Until then, the queue names of jobs are ignored.
    pub fn has_queues(&self) -> bool {
        !self.queues.is_empty() || !self.local_queues.is_empty()
    }

    /// Whether the owner has defined a class. Until then, the class names of jobs are ignored.
    pub fn has_classes(&self) -> bool {
        !self.priority_classes.is_empty() || !self.workload_priority_classes.is_empty()
    }

    /// The priority of a job.
    ///
    /// # Errors
    /// If the job names a class that does not exist or that it may not use.
    pub fn priority(
        &self,
        policy: &SchedulingPolicy,
        namespace: &Namespace,
        user: &UserName,
    ) -> Result<Priority, QueueWait> {
        if !self.has_classes() {
            return Ok(Priority::default());
        }

        let allows = |class: &PriorityClass| {
            class.is_global_default
                || (class.users.is_empty() && class.namespaces.is_empty())
                || class.users.iter().any(|name| name == user.login_name())
                || class.namespaces.iter().any(|name| name == namespace.as_str())
        };

        let of_pods = &self.priority_classes;
        let of_workloads = &self.workload_priority_classes;
        let usable = || {
            let classes = of_pods.iter().chain(of_workloads).filter(|(_, class)| allows(class));
            listed(classes.map(|(name, _)| name).collect::<BTreeSet<_>>())
        };
        let check = |name: &String, class: Option<&PriorityClass>| match class {
            Some(class) if allows(class) => Ok(Priority::from(class)),
            Some(_) => Err(QueueWait::ForbiddenClass { name: name.clone(), known: usable() }),
            None => Err(QueueWait::UnknownClass { name: name.clone(), known: usable() }),
        };

        // Either field may name either kind of class, so that one `--priority` option serves both.
        let of_pod = match &policy.priority_class {
            Some(name) => check(name, of_pods.get(name).or_else(|| of_workloads.get(name)))?,
            None => self.default_class().map(Priority::from).unwrap_or_default(),
        };
        let Some(name) = &policy.workload_priority_class else { return Ok(of_pod) };
        let of_workload = check(name, of_workloads.get(name).or_else(|| of_pods.get(name)))?;
        let never_preempts = of_workload.never_preempts
            || (of_pod.never_preempts && policy.priority_class.is_some());
        Ok(Priority { never_preempts, ..of_workload })
    }

    /// The class of pods that name none. Among several defaults the lowest counts, as in
    /// Kubernetes.
    pub fn default_class(&self) -> Option<&PriorityClass> {
        let defaults = self.priority_classes.values().filter(|class| class.is_global_default);
        defaults.min_by_key(|class| class.value)
    }

    /// The LocalQueue of a job, with its name. A job may also name the ClusterQueue of one of its
    /// namespace's LocalQueues, as manifests for Volcano and KAI do.
    ///
    /// # Errors
    /// If the job names a queue that does not exist, or needs one and has none.
    pub fn local_queue(
        &self,
        policy: &SchedulingPolicy,
        namespace: &Namespace,
    ) -> Result<Option<(&String, &LocalQueue)>, QueueWait> {
        if !self.has_queues() {
            return Ok(None);
        }
        let queues = self.local_queues.get(namespace.as_str());
        let all = || queues.into_iter().flatten();
        let name = policy.queue_name();
        let found = queues.and_then(|queues| queues.get_key_value(name));
        if let Some(found) = found.or_else(|| all().find(|(_, local)| local.queue.0 == name)) {
            return Ok(Some(found));
        }
        let known = || listed(all().map(|(name, _)| name));
        match &policy.queue {
            Some(name) => Err(QueueWait::UnknownQueue {
                name: name.clone(),
                namespace: namespace.to_string(),
                known: known(),
            }),
            None if self.requires_queue => {
                Err(QueueWait::QueueRequired { namespace: namespace.to_string(), known: known() })
            }
            None => Ok(None),
        }
    }

    /// The ClusterQueue in which a job waits.
    ///
    /// # Errors
    /// If the queue does not exist, or does not admit the job.
    pub fn open_queue(
        &self,
        policy: &SchedulingPolicy,
        namespace: &Namespace,
    ) -> Result<Option<&QueueName>, QueueWait> {
        let Some((name, local)) = self.local_queue(policy, namespace)? else { return Ok(None) };
        let queue = &local.queue;
        if let Some(fault) = self.fault(queue) {
            return Err(QueueWait::Inactive { queue: queue.clone(), fault });
        }
        if local.stop != StopPolicy::None {
            return Err(QueueWait::LocalQueueStopped { name: name.clone() });
        }
        if !self.queues.get(queue).is_some_and(|queue| self.selects(queue, namespace.as_str())) {
            let namespace = namespace.to_string();
            return Err(QueueWait::NamespaceNotSelected { queue: queue.clone(), namespace });
        }
        Ok(Some(queue))
    }

    /// Why a ClusterQueue admits no job.
    pub fn fault(&self, name: &QueueName) -> Option<QueueFault> {
        let Some(queue) = self.queues.get(name) else { return Some(QueueFault::Missing) };
        if queue.stop != StopPolicy::None {
            return Some(QueueFault::Stopped);
        }
        for quotas in queue.member.groups.iter().flat_map(|group| &group.flavors) {
            let Some(flavor) = self.flavors.get(&quotas.flavor) else {
                return Some(QueueFault::UnknownFlavor(quotas.flavor.clone()));
            };
            if let Some(topology) = &flavor.topology
                && !self.topologies.contains_key(topology)
            {
                let flavor = quotas.flavor.clone();
                let topology = topology.clone();
                return Some(QueueFault::UnknownTopology { flavor, topology });
            }
        }
        self.cycle_above(queue.member.parent.as_ref()?).map(QueueFault::CohortCycle)
    }

    /// The cycle that the parents of a cohort lead into.
    pub fn cycle_above(&self, cohort: &CohortName) -> Option<Vec<CohortName>> {
        let parent = |name: &&CohortName| self.cohorts.get(*name)?.parent.as_ref();
        // A path that is longer than the number of cohorts has entered a cycle.
        let start = std::iter::successors(Some(cohort), parent).nth(self.cohorts.len() + 1)?;
        let rest = std::iter::successors(parent(&start), parent).take_while(|name| *name != start);
        let mut cycle: Vec<_> = std::iter::once(start).chain(rest).cloned().collect();
        let first = (0..cycle.len()).min_by_key(|&index| &cycle[index])?;
        cycle.rotate_left(first);
        Some(cycle)
    }

    /// The time limit that the queue or the cluster imposes on a job that asks for `requested`.
    ///
    /// # Errors
    /// If the job asks for more than the maximum.
    pub fn time_limit(
        &self,
        queue: Option<&QueueName>,
        requested: Option<Millis>,
    ) -> Result<Option<Millis>, QueueWait> {
        let of_queue = queue.and_then(|name| self.queues.get(name)).map(|queue| queue.limits);
        let Limits { default_run_time, max_run_time, .. } = of_queue.unwrap_or_default();
        let max = self.max_run_time(queue);
        match (requested, max) {
            (Some(requested), Some(max)) if requested > max => {
                let queue = max_run_time.and(queue).cloned();
                Err(QueueWait::RunTimeTooLong { queue, requested, max })
            }
            // A job's own limit may start anew or be raised while it runs, so the maximum still
            // applies.
            (Some(_), _) => Ok(max),
            (None, _) => {
                Ok(default_run_time.or(self.limits.default_run_time).into_iter().chain(max).min())
            }
        }
    }

    /// Like [`Self::time_limit`], for a job that an admin may have allowed to run for `granted`.
    ///
    /// # Errors
    /// If the job asks for more than both the maximum and `granted`.
    pub fn granted_time_limit(
        &self,
        queue: Option<&QueueName>,
        requested: Option<Millis>,
        granted: Option<Millis>,
    ) -> Result<Option<Millis>, QueueWait> {
        match self.time_limit(queue, requested) {
            Ok(limit) => Ok(limit.map(|limit| limit.max(granted.unwrap_or_default()))),
            Err(_) if requested <= granted => Ok(granted),
            Err(wait) => Err(wait),
        }
    }

    /// The longest running time that a job may ask for in a queue.
    pub fn max_run_time(&self, queue: Option<&QueueName>) -> Option<Millis> {
        let queue = queue.and_then(|name| self.queues.get(name));
        queue.and_then(|queue| queue.limits.max_run_time).or(self.limits.max_run_time)
    }

    fn selects(&self, queue: &ClusterQueue, namespace: &str) -> bool {
        let Some(rules) = &queue.namespace_selector else { return false };
        let labels = self.namespace_labels.get(namespace);
        rules.iter().all(|label| {
            if label.key == NAMESPACE_NAME_LABEL {
                label.rule.holds(Some(&namespace.to_owned()))
            } else {
                label.rule.holds(labels.and_then(|labels| labels.get(&label.key)))
            }
        })
    }
}

impl From<&PriorityClass> for Priority {
    fn from(class: &PriorityClass) -> Self {
        Self { value: class.value, never_preempts: class.never_preempts }
    }
}

/// The names for a message, with one more than it shows if there are too many.
fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    names.into_iter().take(MAX_LISTED_NAMES + 1).cloned().collect()
}
