//! The one way in which objects are made, changed and deleted, whichever API asks.
//!
//! A write is planned on a snapshot: the change is applied to what is there, and the outcome is checked against the rules of its
//! resource. It is submitted with the version that it was planned from. decide() refuses it when somebody else was faster;
//! then it is planned anew. A dry run is decided in the same way, on a copy of the state that nobody else sees.

mod command;
mod delete;
mod existing;
mod managers;
mod plan;
mod refusal;
mod request;
mod virtual_environment;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use muster_controllers::{known_runtimes, served_algorithms};
use muster_driver::{Clock, Driver, DriverError};
use muster_kinds::{AdmitContext, Runtimes};
use muster_model::{Reason, RequestId, Timestamp};
use muster_sessions::Hub;
use muster_state::{Apply, Body, Command, Index, Policy, State, decide};

use crate::objects::object_key;
use crate::random::name_suffix;

pub use delete::{Deletion, Propagation};
pub use existing::object_at;
pub use managers::MUSTER;
use plan::{Planned, Planner};
pub use refusal::Refusal;
pub use request::{
    Change, Done, Outcome, Patch, UnknownFields, Write, WriteError, WriteOptions, Written,
};

/// How often a write that was overtaken is planned again.
const ATTEMPTS: usize = 5;

/// Writes objects. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Writer {
    driver: Driver,
    hub: Arc<Hub>,
    cluster: String,
}

impl Writer {
    /// A writer for a cluster.
    #[must_use]
    pub fn new(driver: Driver, hub: Arc<Hub>, cluster: String) -> Self {
        Self { driver, hub, cluster }
    }

    /// The cluster's name.
    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Writes objects: all of them or none.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn write(
        &self,
        request: Option<RequestId>,
        writes: &[Write],
        options: &WriteOptions,
    ) -> Result<Done, WriteError> {
        if let Some(done) = self.done_before(request, writes).await? {
            return Ok(done);
        }
        // The same in every attempt, so that generated names stay.
        let suffixes: Vec<String> = writes.iter().map(|_| name_suffix()).collect();
        for attempt in 0..ATTEMPTS {
            // decide() checks again what comes of it, so that a first look need not ask a majority.
            let mut state = match attempt {
                0 if !options.dry_run => self.driver.applied(),
                _ => self.driver.snapshot().await?,
            };
            let mut planned = plan(&state, &self.cluster, writes, options, &suffixes);
            let changes = |plan: &Vec<Planned>| plan.iter().any(|one| one.command.is_some());
            if attempt == 0 && !planned.as_ref().is_ok_and(changes) {
                state = self.driver.snapshot().await?;
                planned = plan(&state, &self.cluster, writes, options, &suffixes);
            }
            let plan = match planned {
                Ok(plan) => plan,
                // What is in the way may be what the first try has made, if it was committed since it was looked for.
                Err(refused) => {
                    let done = self.done_before(request, writes).await?;
                    return done.ok_or(WriteError::Refused(refused));
                }
            };
            let commands: Vec<Apply> = plan.iter().filter_map(|one| one.command.clone()).collect();
            if commands.is_empty() {
                return Ok(self.done(plan, state));
            }
            if options.dry_run {
                let state = try_out(&state, Body::Apply(commands))?;
                return Ok(self.done(plan, Arc::new(state)));
            }
            self.hub.submitted();
            match self.driver.submit(request, Body::Apply(commands)).await {
                Ok(_) => return Ok(self.done(plan, self.driver.applied())),
                Err(DriverError::Rejected(reason)) if is_stale(&reason) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(WriteError::Contended)
    }

    /// What a request has done that was accepted before and whose answer got lost.
    async fn done_before(
        &self,
        request: Option<RequestId>,
        writes: &[Write],
    ) -> Result<Option<Done>, DriverError> {
        // What is not seen here is seen by decide(), which answers in the same way.
        let is_known = |id: &RequestId| {
            self.driver.read_applied(|state| state.tables().requests.get(id).is_some())
        };
        let Some(id) = request.filter(is_known) else { return Ok(None) };
        let state = self.driver.snapshot().await?;
        let Some(done) = state.tables().requests.get(&id) else { return Ok(None) };
        let mut jobs = done.jobs.iter().filter_map(|id| state.job(*id));
        let written = writes.iter().filter_map(|write| existing::written(&state, write, &mut jobs));
        Ok(Some(Done { written: written.collect(), state: Arc::clone(&state) }))
    }

    fn done(&self, plan: Vec<Planned>, state: Arc<State>) -> Done {
        let written = plan.into_iter().map(|one| {
            let mut written = one.written;
            // A request that was accepted before has made the object then, with another uid.
            if let Some(uid) = existing::uid(&state, &written) {
                written.uid = uid;
            }
            written
        });
        Done { written: written.collect(), state }
    }
}

/// What each write comes to, or all that is wrong with them. Generated names end in the suffixes.
fn plan(
    state: &State,
    cluster: &str,
    writes: &[Write],
    options: &WriteOptions,
    suffixes: &[String],
) -> Result<Vec<Planned>, BTreeMap<usize, Refusal>> {
    let planner = Planner { state, cluster, options };
    let runtimes = runtimes(state, writes);
    let asks = writes.iter().any(|write| write.resource.info().kind == "Experiment");
    let services = asks.then(|| served_algorithms(state));
    let mut refused = BTreeMap::new();
    let mut planned = Vec::new();
    let mut places = BTreeMap::new();
    for (place, (write, suffix)) in writes.iter().zip(suffixes).enumerate() {
        let context = AdmitContext {
            namespace: write.namespace.clone(),
            name_suffix: suffix.clone(),
            runtimes: runtimes.clone(),
            services: services.clone().unwrap_or_default(),
        };
        match planner.plan(write, &context) {
            Ok(one) => {
                let Written { resource, namespace, name, .. } = &one.written;
                match places.entry(object_key(*resource, namespace, name)) {
                    Entry::Occupied(first) => {
                        refused.insert(place, Refusal::Twice { first: *first.get() });
                    }
                    Entry::Vacant(free) => {
                        free.insert(place);
                        planned.push(one);
                    }
                }
            }
            Err(refusal) => drop(refused.insert(place, refusal)),
        }
    }
    if refused.is_empty() { Ok(planned) } else { Err(refused) }
}

/// What a TrainJob may refer to: runtimes that there are, and those that are written with it.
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

/// Whether a refusal only says that the plan was made on an older state.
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

/// The state as a command would leave it.
fn try_out(state: &State, body: Body) -> Result<State, DriverError> {
    let command = Command { request: None, at: Timestamp(Clock.now().0), body };
    let decision = decide(state, &Policy::default(), &command);
    decision.reply.into_result().map_err(DriverError::Rejected)?;
    let mut after = state.clone();
    after.apply(Index(state.applied().0 + 1), &decision.changes);
    Ok(after)
}

#[cfg(test)]
mod tests;
