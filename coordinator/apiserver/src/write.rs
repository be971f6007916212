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
mod virtual_environment;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use muster_controllers::{known_runtimes, served_algorithms};
use muster_driver::{Clock, Driver, DriverError};
use muster_kinds::{AdmitContext, Resource, Runtimes};
use muster_model::{Namespace, Reason, RequestId, Timestamp, Uid};
use muster_sessions::Hub;
use muster_state::{Apply, Body, Command, Index, Policy, State, decide};
use serde_json::Value;

use crate::objects::object_key;
use crate::random::name_suffix;

pub use delete::{Deletion, Propagation};
pub use existing::object_at;
pub use managers::MUSTER;
use plan::{Planned, Planner};
pub use refusal::Refusal;

/// How often a write that was overtaken is planned again.
const ATTEMPTS: usize = 5;

/// One object that is to be written.
#[derive(Debug, Clone)]
pub struct Write {
    /// Its resource.
    pub resource: Resource,
    /// Its namespace, unless the change names another. Nothing for what belongs to the whole cluster.
    pub namespace: Namespace,
    /// Its name; empty: the change names it.
    pub name: String,
    /// What is to become of it.
    pub change: Change,
}

impl Write {
    /// The namespace and, if it has one yet, the name of the object.
    #[must_use]
    pub fn place(&self) -> (&str, Option<&str>) {
        let sent = match &self.change {
            Change::Create(object) | Change::Replace(object) => object,
            Change::Apply { config, .. } => config,
            Change::Patch(_) => &Value::Null,
        };
        let text = |field: &str| sent["metadata"][field].as_str().filter(|text| !text.is_empty());
        let name = Some(&*self.name).filter(|name| !name.is_empty()).or(text("name"));
        (text("namespace").unwrap_or(self.namespace.as_str()), name)
    }
}

/// What is to become of an object.
#[derive(Debug, Clone)]
pub enum Change {
    /// It is made; it must not be there.
    Create(Value),
    /// Another manifest takes the place of the whole object.
    Replace(Value),
    /// A patch changes it.
    Patch(Patch),
    /// A manager says what it wants of the object, and leaves alone what others have set (server-side apply).
    Apply {
        /// What it wants.
        config: Value,
        /// Whether fields of others with other values are taken over.
        force: bool,
        /// Whether the object is made if it is not there.
        creates: bool,
    },
}

/// A patch of an object as clients see it.
#[derive(Debug, Clone)]
pub enum Patch {
    /// RFC 7396.
    Merge(Value),
    /// RFC 6902.
    Json(Value),
    /// A merge patch that knows the lists of built-in kinds.
    Strategic(Value),
}

/// How objects are written.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// Who is noted for the fields that change.
    pub manager: String,
    /// Whether everything is checked and nothing changed.
    pub dry_run: bool,
    /// What becomes of fields that are not known.
    pub unknown_fields: UnknownFields,
    /// The directory that a manifest came from, see [`muster_kinds::SUBMIT_DIR`]. Empty: none.
    pub submit_dir: String,
    /// The virtual environment that is active there. Empty: none.
    pub virtual_environment: String,
    /// What was sent of the directory, see [`muster_model::FOLDER`]. Empty: nothing.
    pub folder: String,
}

/// What becomes of fields that are not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownFields {
    /// Nobody is told.
    Ignore,
    /// They are worth a warning.
    Warn,
    /// The object is refused for those that look like a mistyped known one; the others are worth a warning.
    RefuseTypos,
    /// The object is refused.
    Refuse,
}

/// What was done about an object.
#[derive(Debug, Clone)]
pub struct Written {
    /// Its resource.
    pub resource: Resource,
    /// Its namespace; empty for what belongs to the whole cluster.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: Uid,
    /// What has become of it.
    pub outcome: Outcome,
    /// What its author should know.
    pub warnings: Vec<String>,
}

/// What has become of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It was made.
    Created,
    /// It was changed.
    Configured,
    /// It was like that already.
    Unchanged,
}

/// Objects that were written, and the state as it is with them.
#[derive(Debug, Clone)]
pub struct Done {
    /// In the order in which they were asked for.
    pub written: Vec<Written>,
    /// Of a dry run: as it would be.
    pub state: Arc<State>,
}

/// Why nothing was written.
#[derive(Debug)]
pub enum WriteError {
    /// Objects that cannot be written, by their places among those that were asked for.
    Refused(BTreeMap<usize, Refusal>),
    /// The whole cannot be committed.
    Driver(DriverError),
    /// Others keep changing the objects.
    Contended,
}

impl From<Refusal> for WriteError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(BTreeMap::from([(0, refusal)]))
    }
}

impl From<DriverError> for WriteError {
    fn from(error: DriverError) -> Self {
        Self::Driver(error)
    }
}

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
