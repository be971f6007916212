//! Which objects have to be looked at, and what becomes of it.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Millis, ObjectKey, Reason, Timestamp, Uid};
use muster_state::{Body, Collect, Owned, Reconcile, State, Step};

use crate::controller::{Answer, Controller, Question, View};
use crate::foreground::{self, Next};
use crate::orphans::is_orphan;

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
    wakes: BTreeSet<(Timestamp, Concern)>,
    /// What may have lost its owners.
    suspects: BTreeSet<Owned>,
    /// Those of the last command, which are looked at again unless it is committed.
    collecting: BTreeSet<Owned>,
    asked: BTreeSet<(ObjectKey, Question)>,
    answers: BTreeMap<ObjectKey, BTreeMap<Question, Answer>>,
    /// The answers that were there when an object's last command was made.
    used: BTreeMap<ObjectKey, Vec<Question>>,
    refused: BTreeMap<ObjectKey, Reason>,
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
                Concern::Object(key) => self.went_on(key),
                Concern::Orphans => self.collecting.clear(),
                Concern::Foreground(_) => {}
            },
            Err(Some(Reason::StalePlan { .. })) => {
                self.due.insert(concern);
            }
            Err(Some(reason)) => {
                if let Concern::Object(key) = &concern
                    && self.refused.insert(key.clone(), reason.clone()) != Some(reason)
                {
                    // It may have something to say about that.
                    self.due.insert(concern);
                    return;
                }
                self.wakes.insert((now.plus(AFTER_REFUSAL), concern));
            }
            Err(None) => {
                self.wakes.insert((now.plus(AFTER_FAILURE), concern));
            }
        }
    }

    /// An object has gone on: what was found out for it is of no use any more. What is still being found out may be, and what
    /// came while the command was on its way.
    fn went_on(&mut self, key: &ObjectKey) {
        self.refused.remove(key);
        for question in self.used.remove(key).unwrap_or_default() {
            if let Some(answers) = self.answers.get_mut(key) {
                answers.remove(&question);
            }
            self.asked.remove(&(key.clone(), question));
        }
    }

    /// An object is gone.
    fn forget(&mut self, key: &ObjectKey) {
        self.refused.remove(key);
        self.answers.remove(key);
        self.used.remove(key);
        self.asked.retain(|(object, _)| object != key);
    }

    /// A service has answered.
    pub fn answered(&mut self, object: ObjectKey, question: Question, answer: Answer) {
        // Of an object that has gone on since, nobody waits for it.
        if self.asked.contains(&(object.clone(), question.clone())) {
            self.answers.entry(object.clone()).or_default().insert(question, answer);
            self.due.insert(Concern::Object(object));
        }
    }

    /// When to look again, if nothing happens before.
    #[must_use]
    pub fn wakes_at(&self) -> Option<Timestamp> {
        self.wakes.first().map(|(at, _)| *at)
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
        while let Some((at, _)) = self.wakes.first()
            && *at <= now
            && let Some((_, concern)) = self.wakes.pop_first()
        {
            if let Concern::Object(key) = &concern {
                self.ask_again(key);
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

    /// Questions that were not answered are asked again.
    fn ask_again(&mut self, key: &ObjectKey) {
        let Some(answers) = self.answers.get_mut(key) else { return };
        let failed = answers.iter().filter(|(_, answer)| answer.is_err());
        let failed: Vec<Question> = failed.map(|(question, _)| question.clone()).collect();
        for question in failed {
            answers.remove(&question);
            self.asked.remove(&(key.clone(), question));
        }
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
        let none = BTreeMap::new();
        let outcome = controller.reconcile(&View {
            state,
            key,
            object,
            owned: state.possessions(&object.uid),
            answers: self.answers.get(key).unwrap_or(&none),
            refused: self.refused.get(key),
            now,
        });
        let concern = Concern::Object(key.clone());
        self.wakes.retain(|(_, of)| *of != concern);
        self.wakes.extend(outcome.wake.map(|at| (at, concern)));
        let step = outcome.step;
        if step != Step::default() && (step.status != object.status || acts(&step)) {
            let used = self.answers.get(key).into_iter().flat_map(BTreeMap::keys).cloned();
            self.used.insert(key.clone(), used.collect());
            let (object, uid) = (key.clone(), object.uid.clone());
            return Some(Body::Reconcile(Box::new(Reconcile { object, uid, based_on, step })));
        }
        for question in outcome.questions {
            if self.asked.insert((key.clone(), question.clone())) {
                tasks.push(Task::Ask { object: key.clone(), question });
            }
        }
        None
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
