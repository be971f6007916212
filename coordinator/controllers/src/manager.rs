//! Tracks which objects need to be reconciled, and turns the outcomes into tasks.
//!
//! The work queue holds [`Concern`]s. The manager does no I/O: its caller performs the returned
//! [`Task`]s and reports their results.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::data::DataKind;
use muster_model::{JobId, Millis, ObjectKey, Reason, Timestamp, Uid, Wakes};
use muster_state::{Body, Collect, Owned, Reconcile, State, Step};

use crate::cache::Cache;
use crate::controller::{Controller, View};
use crate::foreground::{self, Action};
use crate::orphans::is_orphan;
use crate::question::{Answer, Question};
use crate::retention;

/// The maximum number of orphans that one command deletes, so that it fits into a log entry.
const MAX_ORPHANS_PER_COMMAND: usize = 500;
/// The maximum number of changed records of jobs that count as quick to observe.
const MAX_QUICK_RECORDS: usize = 48;
/// The delay before retrying a command that was refused for a reason other than a stale version.
const REFUSAL_RETRY_DELAY: Millis = Millis(5_000);
/// The delay before retrying a command that failed temporarily, for example on a full disk.
const FAILURE_RETRY_DELAY: Millis = Millis(500);

/// A key of the manager's work queue. At most one command is in flight for each concern.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// An object that has a controller.
    Object(ObjectKey),
    /// An owner that may be in foreground deletion.
    Foreground(Owned),
    /// The garbage collection of dependents whose owners are all gone.
    Orphans,
    /// Archiving and deleting what ended long ago.
    Retention,
}

/// Work for the caller of the manager to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Submit a command, and report the result to [`Manager::done`].
    Submit {
        /// The concern to pass back with the result.
        concern: Concern,
        /// The command to submit.
        body: Box<Body>,
    },
    /// Ask a question, and report the answer to [`Manager::answered`].
    Ask {
        /// The object to pass back with the answer.
        object: ObjectKey,
        /// The question to ask.
        question: Question,
    },
}

/// Runs the controllers of a leader. Each leadership starts with a new manager.
#[derive(Default)]
pub struct Manager {
    controllers: BTreeMap<&'static str, Box<dyn Controller>>,
    /// The last observed state.
    observed: Option<State>,
    due: BTreeSet<Concern>,
    /// The concerns with a command in flight.
    in_flight: BTreeSet<Concern>,
    wakes: Wakes<Concern>,
    /// Dependents that may have lost their owners.
    orphan_candidates: BTreeSet<Owned>,
    /// The orphans in the last command. They are checked again unless it is committed.
    collecting: BTreeSet<Owned>,
    /// The manager's data for each object. Objects without any have no entry.
    objects: BTreeMap<ObjectKey, Tracked>,
    /// Whether the state has changed since the last pass of [`Concern::Retention`] was scheduled.
    is_retention_stale: bool,
    /// The earliest time of that concern's next pass.
    next_retention_pass: Timestamp,
}

/// Everything that the manager remembers about one object.
#[derive(Default)]
struct Tracked {
    /// The questions that were asked, whether answered or not.
    asked: BTreeSet<Question>,
    answers: BTreeMap<Question, Answer>,
    /// The questions that had been answered when the last step was computed.
    used: Vec<Question>,
    /// Why the last step was refused.
    refused: Option<Reason>,
    cache: Cache,
}

impl Tracked {
    /// Drops the answers that a committed step was based on. Pending questions remain, and so do
    /// answers that arrived while the step was in flight.
    fn step_committed(&mut self) {
        self.refused = None;
        for question in std::mem::take(&mut self.used) {
            self.answers.remove(&question);
            self.asked.remove(&question);
        }
    }

    /// Forgets the questions that failed, so that they are asked again.
    fn clear_failed_questions(&mut self) {
        self.answers.retain(|question, answer| {
            let has_failed = matches!(answer, Answer::Unavailable(_));
            if has_failed {
                self.asked.remove(question);
            }
            !has_failed
        });
    }

    fn is_empty(&self) -> bool {
        self.asked.is_empty() && self.refused.is_none() && self.cache.is_empty()
    }
}

impl Manager {
    /// Creates a manager with at most one controller for each resource.
    pub fn new(controllers: Vec<Box<dyn Controller>>) -> Self {
        let controllers =
            controllers.into_iter().map(|controller| (controller.resource(), controller)).collect();
        Self { controllers, ..Self::default() }
    }

    /// Marks the concerns that a new state affects. The cost is proportional to the changes, except
    /// that the first call scans everything.
    pub fn observe(&mut self, state: &State) {
        self.is_retention_stale |=
            self.observed.as_ref().is_none_or(|old| old.applied() != state.applied());
        match self.observed.replace(state.clone()) {
            None => self.mark_all(state),
            Some(old) => self.mark_changes(&old, state),
        }
    }

    /// Returns whether few jobs and no objects differ from the last observed state, so that
    /// [`Self::observe`] is quick.
    pub fn is_quick_to_observe(&self, state: &State) -> bool {
        let Some(observed) = &self.observed else { return false };
        let old = observed.tables();
        let new = state.tables();
        let jobs = new.jobs.changed_since(&old.jobs);
        let jobs = jobs.chain(new.statuses.changed_since(&old.statuses));
        let mut records = jobs.chain(new.gangs.changed_since(&old.gangs));

        new.objects.changed_since(&old.objects).next().is_none()
            && new.archive.changed_since(&old.archive).next().is_none()
            && new.replicas.changed_since(&old.replicas).next().is_none()
            && new.nodes.changed_since(&old.nodes).next().is_none()
            && records.nth(MAX_QUICK_RECORDS).is_none()
    }

    /// Returns whether [`Self::work`] may have anything to do besides scheduling a wake-up. `state`
    /// must be the last observed state.
    pub fn has_due_work(&self, state: &State, now: Timestamp) -> bool {
        let is_retention_due = self.is_retention_stale
            && self.next_retention_pass <= now
            && retention::may_have_work(state);
        is_retention_due
            || !self.due.is_empty()
            || !self.orphan_candidates.is_empty()
            || self.wakes_at().is_some_and(|at| at <= now)
    }

    /// Reports the result of a command: committed, refused for a reason, or (`Err(None)`) failed
    /// temporarily.
    pub fn done(&mut self, concern: Concern, outcome: Result<(), Option<Reason>>, now: Timestamp) {
        self.in_flight.remove(&concern);
        match outcome {
            // The changes that the command made are observed like any others.
            Ok(()) => match &concern {
                Concern::Object(key) => {
                    if let Some(tracked) = self.objects.get_mut(key) {
                        tracked.step_committed();
                    }
                }
                Concern::Orphans => self.collecting.clear(),
                Concern::Foreground(_) => {}
                Concern::Retention => {
                    self.due.insert(Concern::Retention);
                }
            },
            Err(Some(Reason::StalePlan { .. })) => {
                self.due.insert(concern);
            }
            Err(Some(reason)) => {
                if let Concern::Object(key) = &concern
                    && self.objects.entry(key.clone()).or_default().refused.replace(reason.clone())
                        != Some(reason)
                {
                    // Reconcile at once, so that the controller can report the new reason.
                    self.due.insert(concern);
                    return;
                }
                self.wakes.schedule(concern, now.plus(REFUSAL_RETRY_DELAY));
            }
            Err(None) => {
                self.wakes.schedule(concern, now.plus(FAILURE_RETRY_DELAY));
            }
        }
    }

    /// Drops everything that is remembered about a deleted object.
    fn forget(&mut self, key: &ObjectKey) {
        self.objects.remove(key);
        self.wakes.cancel(&Concern::Object(key.clone()));
    }

    /// Reports the answer to a question.
    pub fn answered(&mut self, object: ObjectKey, question: Question, answer: Answer) {
        // The answer is dropped if the object has moved on or was deleted since.
        if let Some(tracked) = self.objects.get_mut(&object)
            && tracked.asked.contains(&question)
        {
            tracked.answers.insert(question, answer);
            self.due.insert(Concern::Object(object));
        }
    }

    /// Returns when to call [`Self::work`] again if nothing else happens.
    pub fn wakes_at(&self) -> Option<Timestamp> {
        self.wakes.earliest()
    }

    /// Returns the number of objects for which the manager holds cached data, questions or a
    /// refusal.
    pub fn tracked_objects(&self) -> usize {
        self.objects.len()
    }
}

impl Manager {
    fn mark_all(&mut self, state: &State) {
        for (key, object) in state.tables().objects.iter() {
            if self.controllers.contains_key(&*key.resource) {
                self.due.insert(Concern::Object(key.clone()));
            }
            if object.deleting.is_some() {
                self.due.insert(Concern::Foreground(Owned::Object(key.clone())));
            }
        }
        for (id, _) in state.tables().jobs.iter().filter(|(_, job)| job.deleting.is_some()) {
            self.due.insert(Concern::Foreground(Owned::Job(*id)));
        }
        self.orphan_candidates.extend(state.owners().flat_map(|owner| state.owned(owner)));
    }

    fn mark_changes(&mut self, old: &State, new: &State) {
        let before = old.tables();
        let after = new.tables();
        for key in after.objects.changed_since(&before.objects) {
            match (before.objects.get(key), after.objects.get(key)) {
                (Some(old), Some(new)) if old.uid == new.uid => {
                    if let Some(tracked) = self.objects.get_mut(key)
                        && old.json != new.json
                    {
                        tracked.cache.clear();
                    }
                }
                // The object is new, deleted, or replaced by another one of the same name.
                _ => self.forget(key),
            }

            if self.controllers.contains_key(&*key.resource) {
                self.due.insert(Concern::Object(key.clone()));
            }
            let uid = |state: &State| Some(state.tables().objects.get(key)?.uid.clone());
            self.item_changed(old, new, &Owned::Object(key.clone()), uid(old), uid(new));
            self.namespace_changed(new, &key.namespace);
            self.dependency_changed(new, key);
        }

        let archived = after.archive.changed_since(&before.archive);
        for id in after.jobs.changed_since(&before.jobs).chain(archived) {
            let uid = |state: &State| Some(state.job(*id)?.uid.clone());
            self.item_changed(old, new, &Owned::Job(*id), uid(old), uid(new));
            if let Some(job) = new.job(*id).or(old.job(*id)) {
                self.namespace_changed(new, job.key.namespace.as_str());
            }
        }

        for id in after.statuses.changed_since(&before.statuses) {
            self.mark_owners(new, &Owned::Job(*id));
        }
        for id in new.services_changed_since(old) {
            self.mark_owners(new, &Owned::Job(id));
        }

        for uid in after.metrics.changed_since(&before.metrics) {
            if let Some(key) = new.object_by_uid(uid)
                && self.controllers.contains_key(&*key.resource)
            {
                self.due.insert(Concern::Object(key.clone()));
            }
        }

        self.due.extend(after.scales.changed_since(&before.scales).cloned().map(Concern::Object));
        // Services follow the outputs that are their models.
        let has_moved_outputs = after.data.changed_since(&before.data).any(|key| {
            key.kind == DataKind::Outputs
                && after.data.get(key).is_some_and(|record| record.origin.is_some())
        });
        if has_moved_outputs || old.gateway_url() != new.gateway_url() {
            self.due.extend(after.routings.iter().map(|(key, _)| Concern::Object(key.clone())));
        }

        // Pods and nodes can be owners, too.
        for id in after.gangs.changed_since(&before.gangs) {
            self.replicas_changed(old, new, *id);
        }
        for id in after.nodes.changed_since(&before.nodes) {
            self.orphan_candidates.extend(new.owned(&Uid(format!("node-{id}"))));
        }
    }

    /// Marks the concerns that a created, changed or deleted job or object affects. A uid is `None`
    /// if the item does not exist in that state.
    fn item_changed(
        &mut self,
        old: &State,
        new: &State,
        item: &Owned,
        old_uid: Option<Uid>,
        new_uid: Option<Uid>,
    ) {
        if let Some(gone) = old_uid.filter(|old_uid| new_uid.as_ref() != Some(old_uid)) {
            self.orphan_candidates.extend(new.owned(&gone));
        }
        if new_uid.is_some() {
            // The start of a deletion changes the item, which marks it then.
            if crate::namespaces::is_deleting(new, item) {
                self.due.insert(Concern::Foreground(item.clone()));
            }
            if !new.owners_of(item).is_empty() {
                self.orphan_candidates.insert(item.clone());
            }
        }
        self.mark_owners(old, item);
        self.mark_owners(new, item);
    }

    /// Marks the owners of a changed dependent as due.
    fn mark_owners(&mut self, state: &State, item: &Owned) {
        for uid in state.owners_of(item) {
            if let Some(key) = state.object_by_uid(uid) {
                if self.controllers.contains_key(&*key.resource) {
                    self.due.insert(Concern::Object(key.clone()));
                }
                self.due.insert(Concern::Foreground(Owned::Object(key.clone())));
            } else if let Some(job) = state.job_by_uid(uid) {
                self.due.insert(Concern::Foreground(Owned::Job(job)));
            }
        }
    }

    /// Marks the objects whose controller reads a changed object; see [`Controller::dependencies`].
    fn dependency_changed(&mut self, state: &State, changed: &ObjectKey) {
        for (resource, controller) in &self.controllers {
            if !controller.dependencies().contains(&changed.resource.as_str()) {
                continue;
            }
            let concern = |(key, _): (&ObjectKey, _)| Concern::Object(key.clone());
            if changed.namespace.is_empty() {
                self.due.extend(state.objects_of(resource).map(concern));
            } else {
                self.due.extend(state.objects_in(resource, &changed.namespace).map(concern));
            }
        }
    }

    /// Marks a namespace as due if it is being deleted, because its contents have changed.
    fn namespace_changed(&mut self, state: &State, namespace: &str) {
        let resource = "namespaces".to_owned();
        let name = namespace.to_owned();
        let key = ObjectKey { resource, namespace: String::new(), name };
        if state.tables().objects.get(&key).is_some_and(|object| object.deleting.is_some()) {
            self.due.insert(Concern::Object(key));
        }
    }

    /// Marks the dependents of a job's pods as possible orphans.
    fn replicas_changed(&mut self, old: &State, new: &State, id: JobId) {
        if let Some(job) = old.job(id) {
            self.orphan_candidates.extend(new.owned_by_replicas(&job.uid));
        }
    }
}

impl Manager {
    /// Returns the tasks that are due. `state` must be the last observed state.
    pub fn work(&mut self, state: &State, now: Timestamp) -> Vec<Task> {
        if std::mem::take(&mut self.is_retention_stale) && retention::may_have_work(state) {
            self.wakes.schedule(Concern::Retention, self.next_retention_pass);
        }
        while let Some(concern) = self.wakes.pop_due(now) {
            if let Concern::Object(key) = &concern
                && let Some(tracked) = self.objects.get_mut(key)
            {
                tracked.clear_failed_questions();
            }
            self.due.insert(concern);
        }

        if !self.orphan_candidates.is_empty() {
            self.due.insert(Concern::Orphans);
        }

        let runnable: Vec<Concern> = self.due.difference(&self.in_flight).cloned().collect();
        let mut tasks = Vec::new();
        for concern in runnable {
            self.due.remove(&concern);
            let body = match &concern {
                Concern::Object(key) => self.reconcile(state, key, now, &mut tasks),
                Concern::Foreground(owner) => foreground(state, owner),
                Concern::Orphans => self.collect_orphans(state),
                Concern::Retention => self.apply_retention(state, now),
            };
            if let Some(body) = body {
                self.in_flight.insert(concern.clone());
                tasks.push(Task::Submit { concern, body: Box::new(body) });
            }
        }

        tasks
    }

    fn reconcile(
        &mut self,
        state: &State,
        key: &ObjectKey,
        now: Timestamp,
        tasks: &mut Vec<Task>,
    ) -> Option<Body> {
        let controller = self.controllers.get(&*key.resource)?;
        let (Some(object), Some(based_on)) =
            (state.tables().objects.get(key), state.tables().objects.version(key))
        else {
            self.forget(key);
            return None;
        };

        let tracked = self.objects.entry(key.clone()).or_default();
        let view = View {
            state,
            key,
            object,
            owned: state.owned_index(&object.uid),
            answers: &tracked.answers,
            refused: tracked.refused.as_ref(),
            now,
            cache: &tracked.cache,
        };
        let outcome =
            controller.reconcile(&view).unwrap_or_else(|error| view.report_unreadable(&error));
        if outcome.finished {
            tracked.cache.clear();
        }

        let concern = Concern::Object(key.clone());
        self.wakes.cancel(&concern);
        if let Some(at) = outcome.wake {
            self.wakes.schedule(concern, at);
        }

        let mut step = outcome.step;
        step.routing.take_if(|routing| match state.routing(key) {
            Some(published) => *published == *routing,
            None => routing.is_empty(),
        });

        let body =
            if step != Step::default() && (step.status != object.status || has_effects(&step)) {
                tracked.used = tracked.answers.keys().cloned().collect();
                let uid = object.uid.clone();
                let object = key.clone();
                Some(Body::Reconcile(Box::new(Reconcile { object, uid, based_on, step })))
            } else {
                for question in outcome.questions {
                    if tracked.asked.insert(question.clone()) {
                        tasks.push(Task::Ask { object: key.clone(), question });
                    }
                }
                None
            };

        if tracked.is_empty() {
            self.objects.remove(key);
        }
        body
    }

    fn apply_retention(&mut self, state: &State, now: Timestamp) -> Option<Body> {
        let pass = retention::pass(state, now);
        self.next_retention_pass = now.plus(retention::PASS_INTERVAL);
        if let Some(expiry) = pass.next_expiry {
            self.wakes.schedule(Concern::Retention, expiry.max(self.next_retention_pass));
        }
        pass.command
    }

    /// Returns the command that deletes the next batch of orphans, if there are any.
    fn collect_orphans(&mut self, state: &State) -> Option<Body> {
        self.orphan_candidates.append(&mut self.collecting);
        let mut orphans = Vec::new();
        while let Some(item) = self.orphan_candidates.pop_first() {
            if is_orphan(state, &item) && !crate::namespaces::is_deleting(state, &item) {
                let owners = state.owners_of(&item).to_vec();
                self.collecting.insert(item.clone());
                orphans.push((item, owners));
            }
            if orphans.len() == MAX_ORPHANS_PER_COMMAND {
                break;
            }
        }
        (!orphans.is_empty()).then_some(Body::Collect(Collect { orphans }))
    }
}

/// Returns whether a step does more than write the status.
fn has_effects(step: &Step) -> bool {
    !step.create.is_empty()
        || !step.update.is_empty()
        || !step.delete.is_empty()
        || !step.retire.is_empty()
        || !step.events.is_empty()
        || step.routing.is_some()
        || step.release
}

/// Returns the next command of an owner's foreground deletion, if there is one.
fn foreground(state: &State, owner: &Owned) -> Option<Body> {
    match foreground::next_action(state, owner)? {
        Action::RemoveFinalizer(body) => Some(*body),
        // As in Kubernetes, foreground deletion deletes a dependent even if it has other owners.
        Action::DeleteDependents(dependents) => Some(Body::DeleteAll(dependents)),
    }
}
