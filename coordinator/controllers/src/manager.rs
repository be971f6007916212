//! Which objects have to be looked at, and what becomes of it.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Millis, ObjectKey, Reason, Timestamp, Uid};
use muster_state::{Body, Collect, Owned, Reconcile, State, Step};

use crate::cache::Cache;
use crate::controller::{Controller, View};
use crate::foreground::{self, Next};
use crate::orphans::is_orphan;
use crate::question::{Answer, Question};
use crate::wakes::Wakes;

/// So many things that have lost their owners are deleted at a time, so that the change fits into an entry.
const TOGETHER: usize = 500;
/// What was refused, for another reason than that something has changed, is tried again after this time.
const AFTER_REFUSAL: Millis = Millis(5_000);
/// What was not possible for the moment, as on a full disk, is tried again after this time.
const AFTER_FAILURE: Millis = Millis(500);

/// What a task is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// An object that a controller looks after.
    Object(ObjectKey),
    /// An owner that is being deleted after what it owns.
    Foreground(Owned),
    /// Whatever has lost its owners.
    Orphans,
}

/// Something to be done outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// A command. [`Manager::done`] wants to know what became of it.
    Submit {
        /// What it is about.
        concern: Concern,
        /// The command.
        body: Box<Body>,
    },
    /// A question. [`Manager::answered`] wants to know the answer.
    Ask {
        /// For which object.
        object: ObjectKey,
        /// What.
        question: Question,
    },
}

/// Runs the controllers of a leader. A new leader begins with a new one.
#[derive(Default)]
pub struct Manager {
    controllers: BTreeMap<&'static str, Box<dyn Controller>>,
    /// The state that was observed last.
    seen: Option<State>,
    due: BTreeSet<Concern>,
    /// A command is on its way.
    busy: BTreeSet<Concern>,
    wakes: Wakes,
    /// What may have lost its owners.
    suspects: BTreeSet<Owned>,
    /// Those of the last command, which are looked at again unless it is committed.
    collecting: BTreeSet<Owned>,
    /// Has entries only for objects with something to remember.
    objects: BTreeMap<ObjectKey, Tracked>,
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
    /// Drops the answers that a committed step was based on. Pending questions remain, and so do answers that arrived
    /// while the step was in flight.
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

// === impl Manager: what happens ===

impl Manager {
    /// With these controllers, at most one for each resource.
    #[must_use]
    pub fn new(controllers: Vec<Box<dyn Controller>>) -> Self {
        let controllers = controllers.into_iter().map(|one| (one.resource(), one)).collect();
        Self { controllers, ..Self::default() }
    }

    /// Notes whom it concerns that the state is another now. Takes time for what has changed, and the first time for all.
    pub fn observe(&mut self, state: &State) {
        match self.seen.replace(state.clone()) {
            None => self.look_at_all(state),
            Some(old) => self.look_at_changes(&old, state),
        }
    }

    /// A command was committed, or refused, or (`None`) could not be decided for the moment.
    pub fn done(&mut self, concern: Concern, outcome: Result<(), Option<Reason>>, now: Timestamp) {
        self.busy.remove(&concern);
        match outcome {
            // What has changed by it is observed like any other change.
            Ok(()) => match &concern {
                Concern::Object(key) => {
                    if let Some(tracked) = self.objects.get_mut(key) {
                        tracked.step_committed();
                    }
                }
                Concern::Orphans => self.collecting.clear(),
                Concern::Foreground(_) => {}
            },
            Err(Some(Reason::StalePlan { .. })) => {
                self.due.insert(concern);
            }
            Err(Some(reason)) => {
                if let Concern::Object(key) = &concern
                    && self.objects.entry(key.clone()).or_default().refused.replace(reason.clone())
                        != Some(reason)
                {
                    // It may have something to say about that.
                    self.due.insert(concern);
                    return;
                }
                self.wakes.schedule(concern, now.plus(AFTER_REFUSAL));
            }
            Err(None) => {
                self.wakes.schedule(concern, now.plus(AFTER_FAILURE));
            }
        }
    }

    /// Drops everything that is remembered about a deleted object.
    fn forget(&mut self, key: &ObjectKey) {
        self.objects.remove(key);
        self.wakes.cancel(&Concern::Object(key.clone()));
    }

    /// A service has answered.
    pub fn answered(&mut self, object: ObjectKey, question: Question, answer: Answer) {
        // Of an object that has gone on since, nobody waits for it.
        if let Some(tracked) = self.objects.get_mut(&object)
            && tracked.asked.contains(&question)
        {
            tracked.answers.insert(question, answer);
            self.due.insert(Concern::Object(object));
        }
    }

    /// When to look again, if nothing happens before.
    #[must_use]
    pub fn wakes_at(&self) -> Option<Timestamp> {
        self.wakes.earliest()
    }

    /// Returns the number of objects for which the manager holds cached data, questions or a refusal.
    #[must_use]
    pub fn tracked_objects(&self) -> usize {
        self.objects.len()
    }
}

// === impl Manager: whom it concerns ===

impl Manager {
    fn look_at_all(&mut self, state: &State) {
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
        self.suspects.extend(state.owners().flat_map(|owner| state.owned(owner)));
    }

    fn look_at_changes(&mut self, old: &State, new: &State) {
        let (before, after) = (old.tables(), new.tables());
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
            self.thing_changed(old, new, &Owned::Object(key.clone()), uid(old), uid(new));
            self.namespace_changed(new, &key.namespace);
        }
        for id in after.jobs.changed_since(&before.jobs) {
            let uid = |state: &State| Some(state.job(*id)?.uid.clone());
            self.thing_changed(old, new, &Owned::Job(*id), uid(old), uid(new));
            if let Some(job) = new.job(*id).or(old.job(*id)) {
                self.namespace_changed(new, job.key.namespace.as_str());
            }
        }
        for id in after.statuses.changed_since(&before.statuses) {
            self.owners_of(new, &Owned::Job(*id));
        }
        for uid in after.metrics.changed_since(&before.metrics) {
            if let Some(key) = new.object_by_uid(uid)
                && self.controllers.contains_key(&*key.resource)
            {
                self.due.insert(Concern::Object(key.clone()));
            }
        }
        // Pods and nodes can own something, too.
        for id in after.gangs.changed_since(&before.gangs) {
            self.replicas_changed(old, new, *id);
        }
        for id in after.nodes.changed_since(&before.nodes) {
            self.suspects.extend(new.owned(&Uid(format!("node-{id}"))));
        }
    }

    fn thing_changed(
        &mut self,
        old: &State,
        new: &State,
        thing: &Owned,
        was: Option<Uid>,
        is: Option<Uid>,
    ) {
        if let Some(gone) = was.filter(|was| is.as_ref() != Some(was)) {
            self.suspects.extend(new.owned(&gone));
        }
        if is.is_some() {
            self.due.insert(Concern::Foreground(thing.clone()));
            if !new.owners_of(thing).is_empty() {
                self.suspects.insert(thing.clone());
            }
        }
        self.owners_of(old, thing);
        self.owners_of(new, thing);
    }

    /// The owners of something that has changed look again.
    fn owners_of(&mut self, state: &State, thing: &Owned) {
        for uid in state.owners_of(thing) {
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

    fn namespace_changed(&mut self, state: &State, namespace: &str) {
        let (resource, name) = ("namespaces".to_owned(), namespace.to_owned());
        let key = ObjectKey { resource, namespace: String::new(), name };
        if state.tables().objects.get(&key).is_some_and(|object| object.deleting.is_some()) {
            self.due.insert(Concern::Object(key));
        }
    }

    fn replicas_changed(&mut self, old: &State, new: &State, id: JobId) {
        if let Some(job) = old.job(id) {
            self.suspects.extend(new.owned_by_replicas(&job.uid));
        }
    }
}

// === impl Manager: what follows ===

impl Manager {
    /// What is to be done now. `state` is the one that was observed last.
    pub fn work(&mut self, state: &State, now: Timestamp) -> Vec<Task> {
        while let Some(concern) = self.wakes.pop_due(now) {
            if let Concern::Object(key) = &concern
                && let Some(tracked) = self.objects.get_mut(key)
            {
                tracked.clear_failed_questions();
            }
            self.due.insert(concern);
        }
        if !self.suspects.is_empty() {
            self.due.insert(Concern::Orphans);
        }
        let waiting: Vec<Concern> = self.due.difference(&self.busy).cloned().collect();
        let mut tasks = Vec::new();
        for concern in waiting {
            self.due.remove(&concern);
            let body = match &concern {
                Concern::Object(key) => self.reconcile(state, key, now, &mut tasks),
                Concern::Foreground(owner) => foreground(state, owner),
                Concern::Orphans => self.orphans(state),
            };
            if let Some(body) = body {
                self.busy.insert(concern.clone());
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
        let outcome = controller.reconcile(&View {
            state,
            key,
            object,
            owned: state.possessions(&object.uid),
            answers: &tracked.answers,
            refused: tracked.refused.as_ref(),
            now,
            cache: &tracked.cache,
        });
        if outcome.finished {
            tracked.cache.clear();
        }
        let concern = Concern::Object(key.clone());
        self.wakes.cancel(&concern);
        if let Some(at) = outcome.wake {
            self.wakes.schedule(concern, at);
        }
        let step = outcome.step;
        let body = if step != Step::default() && (step.status != object.status || acts(&step)) {
            tracked.used = tracked.answers.keys().cloned().collect();
            let (object, uid) = (key.clone(), object.uid.clone());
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

    fn orphans(&mut self, state: &State) -> Option<Body> {
        self.suspects.append(&mut self.collecting);
        let mut orphans = Vec::new();
        while let Some(thing) = self.suspects.pop_first() {
            if is_orphan(state, &thing) && !crate::namespaces::is_deleting(state, &thing) {
                let owners = state.owners_of(&thing).to_vec();
                self.collecting.insert(thing.clone());
                orphans.push((thing, owners));
            }
            if orphans.len() == TOGETHER {
                break;
            }
        }
        (!orphans.is_empty()).then_some(Body::Collect(Collect { orphans }))
    }
}

/// Whether a step does anything besides writing the status.
fn acts(step: &Step) -> bool {
    !step.create.is_empty() || !step.delete.is_empty() || !step.events.is_empty() || step.release
}

fn foreground(state: &State, owner: &Owned) -> Option<Body> {
    match foreground::next(state, owner)? {
        Next::LetGo(body) => Some(*body),
        // Each is deleted whoever else owns it, as Kubernetes does when its owner goes in the foreground.
        Next::Delete(things) => Some(Body::DeleteAll(things)),
    }
}
