//! Checks planned writes against the queues and priority classes, including those of the same
//! request.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_kinds::Rejection;
use muster_kinds::queues::{
    CLUSTER_QUEUES, COHORTS, FLAVORS, LOCAL_QUEUES, PRIORITY_CLASSES, update_config,
};
use muster_model::queues::{
    CohortName, DEFAULT_QUEUE, QueueFault, QueueName, QueueWait, SchedulerConfig,
};
use muster_model::{
    FieldError, FieldPath, GangSpec, JobPhase, Namespace, ObjectKey, Problem, SchedulingPolicy,
    UserName,
};
use muster_state::{Apply, Job, Object, State, Table, TimeExtension};

use super::gpu_models;
use super::plan::Planned;
use super::refusal::Refusal;
use super::teams::Teams;
use crate::queues::{apply_objects, is_config, overuse};

/// The scheduler's configuration in the state that was last asked about.
#[derive(Debug, Default)]
pub(super) struct ConfigCache {
    objects: Table<ObjectKey, Object>,
    config: Arc<SchedulerConfig>,
}

impl ConfigCache {
    pub(super) fn get(&mut self, state: &State) -> Arc<SchedulerConfig> {
        let objects = &state.tables().objects;
        for key in objects.changed_since(&self.objects).filter(|key| is_config(key)) {
            apply_objects(Arc::make_mut(&mut self.config), state, [key]);
        }
        self.objects = objects.clone();
        Arc::clone(&self.config)
    }
}

/// Adds warnings about names that do not resolve, or returns the refusals by index.
pub(super) fn review(
    state: &State,
    mut config: Arc<SchedulerConfig>,
    mut plan: Vec<Planned>,
) -> Result<Vec<Planned>, BTreeMap<usize, Refusal>> {
    let before = Arc::clone(&config);
    for item in &plan {
        if let Some(Apply::PutObject(put)) = &item.command
            && is_config(&put.key)
        {
            update_config(Arc::make_mut(&mut config), &put.key, Some(&put.json));
        }
    }

    let mut waiting = WaitingJobs { state, config: &config, counts: BTreeMap::new() };
    let teams = Teams::new(state, &plan);
    let mut refusals = BTreeMap::new();
    for (index, item) in plan.iter_mut().enumerate() {
        let warnings = match &mut item.command {
            Some(Apply::PutObject(put)) => teams.review(&config, put).and_then(|mut warnings| {
                warnings.extend(object_warnings(&config, &put.key)?);
                warnings.extend(quota_warnings(state, &before, &config, &put.key));
                Ok(warnings)
            }),
            Some(Apply::Create(job)) if !job.external => {
                let user =
                    job.owner.as_ref().map_or_else(UserName::unknown, muster_state::charged_user);
                let mut warnings = job_warnings(&config, &job.gang, &job.key.namespace, &user);
                warnings.extend(gpu_models::of_job(state, &config, &job.gang, &job.key.namespace));
                job.warnings.extend(warnings.iter().cloned());
                waiting.add(&job.gang, &job.key.namespace, &user).map(|()| warnings)
            }
            Some(Apply::Update(update)) => {
                let Some(old) = state.job_id(&update.key).and_then(|id| state.job(id)) else {
                    continue;
                };
                let namespace = &update.key.namespace;
                let user = old.user();
                let is_added = old.gang.run_policy.suspend && !old.external;
                let added =
                    if is_added { waiting.add(&update.gang, namespace, &user) } else { Ok(()) };
                item.written.warnings.extend(maximum_warning(state, &config, old, &update.gang));
                item.written.warnings.extend(move_warning(state, &config, old, &update.gang));
                added.map(|()| {
                    if update.gang.scheduling == old.gang.scheduling {
                        Vec::new()
                    } else {
                        job_warnings(&config, &update.gang, namespace, &user)
                    }
                })
            }
            _ => continue,
        };

        match warnings {
            Ok(warnings) => item.written.warnings.extend(warnings),
            Err(refusal) => drop(refusals.insert(index, refusal)),
        }
    }

    if refusals.is_empty() { Ok(plan) } else { Err(refusals) }
}

fn job_warnings(
    config: &SchedulerConfig,
    gang: &GangSpec,
    namespace: &Namespace,
    user: &UserName,
) -> Vec<String> {
    let policy = &gang.scheduling;
    let mut warnings = Vec::new();
    if !config.has_queues()
        && let Some(name) = policy.queue.as_ref().filter(|name| *name != DEFAULT_QUEUE)
    {
        warnings.push(format!(
            "queue {name:?} does not exist; this cluster has no queues, so the job runs without one"
        ));
    }

    if !config.has_classes() {
        for name in policy.workload_priority_class.iter().chain(&policy.priority_class) {
            warnings.push(format!(
                "priority class {name:?} does not exist; this cluster has no classes, so the job \
                 has the default priority"
            ));
        }
    }

    let of_index = policy.array.and_then(|array| array.time_limit);
    let limits = [gang.run_policy.active_deadline, policy.execution_limit, of_index];
    let requested = limits.into_iter().flatten().min();
    let queue = config.open_queue(policy, namespace);
    let limit = queue.and_then(|queue| config.time_limit(queue, requested));
    let waits = [limit.err(), config.priority(policy, namespace, user).err()];
    warnings.extend(waits.iter().flatten().map(|wait| format!("the job will wait: {wait}")));
    warnings
}

/// Warns about quotas that the cluster cannot keep.
fn quota_warnings(
    state: &State,
    before: &SchedulerConfig,
    config: &SchedulerConfig,
    key: &ObjectKey,
) -> Vec<String> {
    match key.resource.as_str() {
        FLAVORS => gpu_models::of_flavor(state, config, &key.name).into_iter().collect(),
        CLUSTER_QUEUES => {
            let name = QueueName(key.name.clone());
            let mut warnings = overuse(state, before, config, &name);
            warnings.extend(gpu_models::of_queue(config, &name));
            warnings.extend(gpu_models::above_capacity(state, before, config, &name));
            warnings
        }
        _ => Vec::new(),
    }
}

/// Warns if an update asks for more running time than the job's queue allows.
fn maximum_warning(
    state: &State,
    config: &SchedulerConfig,
    old: &Job,
    new: &GangSpec,
) -> Option<String> {
    let requested = new.run_policy.active_deadline;
    if requested == old.gang.run_policy.active_deadline || new.scheduling.array.is_some() {
        return None;
    }
    let queue = match state.admissions(old.id).first() {
        Some(admission) => admission.queue.as_ref(),
        None => config.open_queue(&new.scheduling, &old.key.namespace).ok()?,
    };
    let granted = state.status(old.id)?.extension.granted;
    let excess = config.granted_time_limit(queue, requested, granted).err()?;
    Some(format!(
        "{excess}. A running job ends at that maximum, unless an admin of the cluster uses `muster \
         extend`"
    ))
}

/// Warns if an update moves a job to a queue that does not allow its extended time limit.
fn move_warning(
    state: &State,
    config: &SchedulerConfig,
    old: &Job,
    new: &GangSpec,
) -> Option<String> {
    let before = &old.gang;
    let is_moved = new.scheduling.queue_name() != before.scheduling.queue_name();
    if !is_moved || TimeExtension::is_ended_by_change(before, new) {
        return None;
    }
    let extended = state.status(old.id)?.extension.own?;
    let queue = config.open_queue(&new.scheduling, &old.key.namespace).ok()?;
    let excess = config.time_limit(queue, Some(extended)).err()?;
    Some(format!(
        "the job cannot start in its new queue with its extended time limit: {excess}. Set a new \
         limit in its manifest, or ask an admin of the cluster to use `muster extend`"
    ))
}

fn object_warnings(config: &SchedulerConfig, key: &ObjectKey) -> Result<Vec<String>, Refusal> {
    let inactive = |queue: &QueueName| {
        let fault = config.fault(queue).filter(|fault| *fault != QueueFault::Stopped)?;
        Some(QueueWait::Inactive { queue: queue.clone(), fault }.to_string())
    };
    let warning = match key.resource.as_str() {
        CLUSTER_QUEUES => inactive(&QueueName(key.name.clone())),
        LOCAL_QUEUES => {
            let local = config.local_queues.get(&key.namespace).and_then(|all| all.get(&key.name));
            let missing = local.filter(|local| !config.queues.contains_key(&local.queue));
            missing.and_then(|local| inactive(&local.queue))
        }
        COHORTS => match config.cycle_above(&CohortName(key.name.clone())) {
            // Closing a cycle would stop every queue below it.
            Some(cycle) => {
                let path = FieldPath::root().field("spec").field("parentName");
                let advice = QueueFault::CohortCycle(cycle).to_string();
                let errors = vec![FieldError::new(path, Problem::Forbidden, advice)];
                return Err(
                    Rejection::Invalid { object: format!("Cohort {}", key.name), errors }.into()
                );
            }
            None => None,
        },
        PRIORITY_CLASSES => {
            let defaults =
                config.priority_classes.iter().filter(|(_, class)| class.is_global_default);
            let names: Vec<&str> = defaults.map(|(name, _)| name.as_str()).collect();
            (names.len() > 1 && names.contains(&key.name.as_str())).then(|| {
                format!("{} all set globalDefault; the lowest of them counts", names.join(", "))
            })
        }
        _ => None,
    };

    Ok(warning.into_iter().collect())
}

/// Counts the waiting jobs of the users that have a limit for them.
struct WaitingJobs<'a> {
    state: &'a State,
    config: &'a SchedulerConfig,
    /// By user and queue. `None` is the whole cluster.
    counts: BTreeMap<(UserName, Option<&'a QueueName>), usize>,
}

impl<'a> WaitingJobs<'a> {
    fn queue_of(&self, policy: &SchedulingPolicy, namespace: &Namespace) -> Option<&'a QueueName> {
        self.config.local_queue(policy, namespace).ok().flatten().map(|(_, local)| &local.queue)
    }

    /// Counts one more job, unless its user has reached a limit.
    fn add(
        &mut self,
        gang: &GangSpec,
        namespace: &Namespace,
        user: &UserName,
    ) -> Result<(), Refusal> {
        if gang.run_policy.suspend {
            return Ok(());
        }
        let queue = self.queue_of(&gang.scheduling, namespace);
        let of_queue =
            queue.and_then(|name| self.config.queues.get(name)).map(|found| (queue, found.limits));
        for (scope, limits) in of_queue.into_iter().chain([(None, self.config.limits)]) {
            let Some(max) = limits.waiting_jobs_per_user else { continue };
            let key = (user.clone(), scope);
            let count = self.counts.get(&key).copied().unwrap_or_else(|| self.stored(user, scope));
            if count >= max as usize {
                let scope = scope.map_or("this cluster".to_owned(), |name| format!("queue {name}"));
                return Err(Refusal::OverLimit(format!(
                    "user {user} has reached the limit of {max} waiting jobs in {scope}; submit it \
                     again when one has started, or submit many runs as one array"
                )));
            }
            self.counts.insert(key, count + 1);
        }
        Ok(())
    }

    fn stored(&self, user: &UserName, scope: Option<&QueueName>) -> usize {
        let statuses = self.state.tables().statuses.iter();
        let queued = statuses.filter(|(_, status)| status.phase == JobPhase::Queued);
        let jobs = queued.filter_map(|(id, _)| self.state.job(*id)).filter(|job| {
            let queue = || self.queue_of(&job.gang.scheduling, &job.key.namespace);
            job.user() == *user && (scope.is_none() || queue() == scope)
        });
        jobs.count()
    }
}
