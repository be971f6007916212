//! The single path through which every API creates, changes and deletes objects.
//!
//! A write is planned on a snapshot: the change is applied to the existing object, and the result
//! is validated against the rules of its resource. The command is submitted with the version on
//! which it was planned. If another write got there first, `decide()` rejects the command and it is
//! planned again. A dry run is decided in the same way on a private copy of the state.

mod command;
mod delete;
mod existing;
mod gpu_models;
mod indexes;
mod managers;
mod mounts;
mod owner;
mod plan;
mod queues;
mod refusal;
mod request;
mod resubmission;
mod teams;
mod time_limit;
mod uploads;
mod virtual_environment;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use muster_controllers::{known_runtimes, served_algorithms};
use muster_driver::{Clock, Driver, DriverError};
use muster_kinds::serving::ServingRuntimes;
use muster_kinds::{AdmitContext, PodGroups, Runtimes};
use muster_model::{Reason, RequestId, Timestamp};
use muster_sessions::Hub;
use muster_state::{Apply, Body, Command, Index, Policy, State, decide};
use parking_lot::Mutex;

use crate::audit::{self, Effect};
use crate::objects::object_key;
use crate::random::name_suffix;

pub use delete::{Deletion, Propagation};
pub use existing::object_at;
pub use managers::MUSTER_MANAGER;
use plan::{Planned, Planner};
use queues::ConfigCache;
pub use refusal::Refusal;
pub use request::{
    Change, Outcome, Patch, UnknownFields, Write, WriteError, WriteOptions, WriteSummary,
    WrittenObject,
};
pub use time_limit::ExtensionError;
pub use uploads::Uploads;

/// Maximum number of attempts for a write that conflicts with concurrent writes.
const MAX_ATTEMPTS: usize = 5;

/// Writes objects. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Writer {
    driver: Driver,
    hub: Arc<Hub>,
    cluster: String,
    uploads: Uploads,
    scheduler_config: Arc<Mutex<ConfigCache>>,
}

impl Writer {
    /// Creates a writer for the named cluster.
    pub fn new(driver: Driver, hub: Arc<Hub>, cluster: String, uploads: Uploads) -> Self {
        Self { driver, hub, cluster, uploads, scheduler_config: Arc::default() }
    }

    /// Returns the record of who has sent which folders.
    pub fn uploads(&self) -> &Uploads {
        &self.uploads
    }

    /// Returns the name of the cluster.
    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Writes objects atomically.
    pub async fn write(
        &self,
        request: Option<RequestId>,
        writes: &[Write],
        options: &WriteOptions,
    ) -> Result<WriteSummary, WriteError> {
        for write in writes {
            let (namespace, name) = write.namespace_and_name();
            audit::attempted(write.resource, namespace, name.unwrap_or_default());
        }
        let summary = self.commit(request, writes, options).await?;
        if options.dry_run {
            audit::dry_run();
            return Ok(summary);
        }
        for object in &summary.written {
            let effect = match object.outcome {
                Outcome::Created => Effect::Created,
                Outcome::Configured => Effect::Changed,
                Outcome::Unchanged => Effect::Unchanged,
            };
            audit::applied(object.resource, &object.namespace, &object.name, effect);
        }
        Ok(summary)
    }

    async fn commit(
        &self,
        request: Option<RequestId>,
        writes: &[Write],
        options: &WriteOptions,
    ) -> Result<WriteSummary, WriteError> {
        if let Some(done) = self.previous_result(request, writes).await? {
            return Ok(done);
        }

        // Reuse the suffixes in every attempt, so that generated names are stable.
        let suffixes: Vec<String> = writes.iter().map(|_| name_suffix()).collect();
        for attempt in 0..MAX_ATTEMPTS {
            // `decide()` validates the command again, so the first attempt can skip the quorum
            // read.
            let mut state = match attempt {
                0 if !options.dry_run => self.driver.applied(),
                _ => self.driver.snapshot().await?,
            };
            let mut planned = self.plan(&state, writes, options, &suffixes);
            let has_changes = |plan: &Vec<Planned>| plan.iter().any(|item| item.command.is_some());
            if attempt == 0 && !planned.as_ref().is_ok_and(has_changes) {
                state = self.driver.snapshot().await?;
                planned = self.plan(&state, writes, options, &suffixes);
            }

            let mut plan = match planned {
                Ok(plan) => plan,
                // The conflict may come from an earlier try of this request that was committed
                // after the check above.
                Err(refusals) => {
                    let done = self.previous_result(request, writes).await?;
                    return done.ok_or(WriteError::Refused(refusals));
                }
            };

            let mut commands: Vec<Apply> =
                plan.iter_mut().filter_map(|item| item.command.take()).collect();
            if commands.is_empty() {
                return Ok(self.summarize(plan, state));
            }

            if let Some(command) = resubmission::replacement(&state, options, &commands) {
                commands.insert(0, command);
            }

            if options.dry_run {
                let state = simulate(&state, Body::Apply(commands))?;
                return Ok(self.summarize(plan, Arc::new(state)));
            }

            self.hub.submitted();
            match self.driver.submit(request, Body::Apply(commands)).await {
                Ok(_) => return Ok(self.summarize(plan, self.driver.applied())),
                Err(DriverError::Rejected(reason)) if is_stale(&reason) => {}
                Err(error) => return Err(error.into()),
            }
        }

        Err(WriteError::Contended)
    }

    fn plan(
        &self,
        state: &State,
        writes: &[Write],
        options: &WriteOptions,
        suffixes: &[String],
    ) -> Result<Vec<Planned>, BTreeMap<usize, Refusal>> {
        let planned = plan(state, &self.cluster, writes, options, suffixes)?;
        if let Some(caller) = &options.caller {
            let refusals = self.uploads.review(state, caller, &planned);
            if !refusals.is_empty() {
                return Err(refusals);
            }
        }

        let config = self.scheduler_config.lock().get(state);
        queues::review(state, config, planned)
    }

    /// Returns the result of a request that was already committed, but whose response was lost.
    async fn previous_result(
        &self,
        request: Option<RequestId>,
        writes: &[Write],
    ) -> Result<Option<WriteSummary>, DriverError> {
        // If this local read misses the request, `decide()` still recognizes the duplicate.
        let is_known = |id: &RequestId| {
            self.driver.read_applied(|state| state.tables().requests.get(id).is_some())
        };
        let Some(id) = request.filter(is_known) else { return Ok(None) };
        let state = self.driver.snapshot().await?;
        let Some(done) = state.tables().requests.get(&id) else { return Ok(None) };
        let mut jobs = done.jobs.iter().filter_map(|id| state.job(*id));
        let written = writes.iter().filter_map(|write| existing::written(&state, write, &mut jobs));
        Ok(Some(WriteSummary { written: written.collect(), state: Arc::clone(&state) }))
    }

    fn summarize(&self, plan: Vec<Planned>, state: Arc<State>) -> WriteSummary {
        let written = plan.into_iter().map(|item| {
            let mut written = item.written;
            // If an earlier try of the request created the object, it has a different uid.
            if let Some(uid) = existing::uid(&state, &written) {
                written.uid = uid;
            }
            written
        });
        WriteSummary { written: written.collect(), state }
    }
}

/// Plans each write, or returns all refusals by index. Generated names end in `suffixes`.
fn plan(
    state: &State,
    cluster: &str,
    writes: &[Write],
    options: &WriteOptions,
    suffixes: &[String],
) -> Result<Vec<Planned>, BTreeMap<usize, Refusal>> {
    let planner = Planner { state, cluster, options };
    let runtimes = runtimes(state, writes);
    let has_experiment = writes.iter().any(|write| write.resource.info().kind == "Experiment");
    let services = has_experiment.then(|| served_algorithms(state));
    let mut refusals = BTreeMap::new();
    let mut planned = Vec::new();

    let mut index_by_key = BTreeMap::new();
    for (index, (write, suffix)) in writes.iter().zip(suffixes).enumerate() {
        let context = AdmitContext {
            namespace: write.namespace.clone(),
            name_suffix: suffix.clone(),
            runtimes: runtimes.clone(),
            serving_runtimes: serving_runtimes(state, writes, write),
            pod_groups: pod_groups(state, writes, write),
            pod_defaults: muster_controllers::known_pod_defaults(
                state,
                write.namespace_and_name().0,
            ),
            services: services.clone().unwrap_or_default(),
        };

        match planner.plan(write, &context) {
            Ok(item) => {
                let WrittenObject { resource, namespace, name, .. } = &item.written;
                match index_by_key.entry(object_key(*resource, namespace, name)) {
                    Entry::Occupied(first) => {
                        refusals.insert(index, Refusal::Duplicate { first: *first.get() });
                    }
                    Entry::Vacant(vacant) => {
                        vacant.insert(index);
                        planned.push(item);
                    }
                }
            }
            Err(refusal) => drop(refusals.insert(index, refusal)),
        }
    }

    if refusals.is_empty() { Ok(planned) } else { Err(refusals) }
}

/// Returns the runtimes that a TrainJob can refer to: the existing ones and those in the
/// same request.
fn runtimes(state: &State, writes: &[Write]) -> Runtimes {
    let may_refer = ["TrainJob", "Experiment"];
    if writes.iter().all(|write| !may_refer.contains(&write.resource.info().kind)) {
        return Runtimes::shipped();
    }
    writes.iter().fold(known_runtimes(state), |known, write| match &write.change {
        Change::Create(object) | Change::Apply { config: object, .. } => {
            known.and([object], &write.namespace)
        }
        Change::Replace(_) | Change::Patch(_) => known,
    })
}

/// Returns the runtimes that an InferenceService can use: those that exist or are in the same
/// request.
fn serving_runtimes(state: &State, writes: &[Write], service: &Write) -> ServingRuntimes {
    if service.resource.info().kind != "InferenceService" {
        return ServingRuntimes::default();
    }
    let (namespace, _) = service.namespace_and_name();
    let is_usable = |write: &&Write| match write.resource.info().kind {
        "ServingRuntime" => write.namespace_and_name().0 == namespace,
        kind => kind == "ClusterServingRuntime",
    };
    let pending = writes.iter().filter(is_usable).filter_map(|write| match &write.change {
        Change::Create(runtime) | Change::Apply { config: runtime, .. } => Some(runtime.clone()),
        Change::Replace(_) | Change::Patch(_) => None,
    });
    muster_controllers::serving_runtimes(state, namespace, pending.collect())
}

/// Returns the PodGroups that a job can refer to: those of its namespace that exist or are in the
/// same request.
fn pod_groups(state: &State, writes: &[Write], job: &Write) -> PodGroups {
    if !job.resource.starts_jobs() {
        return PodGroups::new();
    }
    let (namespace, _) = job.namespace_and_name();
    let mut groups = muster_controllers::known_pod_groups(state, namespace);
    for write in writes.iter().filter(|write| write.resource.info().kind == "PodGroup") {
        if let Change::Create(group) | Change::Apply { config: group, .. } = &write.change
            && let (group_namespace, Some(name)) = write.namespace_and_name()
            && group_namespace == namespace
        {
            groups.insert(name.to_owned(), group["spec"].clone());
        }
    }
    groups
}

/// Returns whether a rejection means only that the plan was based on an outdated state.
fn is_stale(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::StalePlan { .. }
            | Reason::AlreadyExists { .. }
            | Reason::JobNotFound { .. }
            | Reason::ObjectExists { .. }
            | Reason::ObjectNotFound { .. }
    )
}

/// Returns the state that would result from a command.
fn simulate(state: &State, body: Body) -> Result<State, DriverError> {
    let command = Command { request: None, at: Timestamp(Clock.now().0), body };
    let decision = decide(state, &Policy::default(), &command);
    decision.reply.into_result().map_err(DriverError::Rejected)?;
    let mut after = state.clone();
    after.apply(Index(state.applied().0 + 1), &decision.changes);
    Ok(after)
}

#[cfg(test)]
mod tests;
