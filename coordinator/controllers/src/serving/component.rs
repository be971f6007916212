//! One component of a service during a reconcile: its replica sets, its routes and its status.

use std::collections::BTreeMap;

use muster_kinds::serving::{
    CanaryStatus, Component, ComponentSpec, ComponentStatus, FailureReason, ModelCopies,
    ModelState, ModelStates, ModelStatus, RUNTIMES, RevisionStatus, RuntimeName, Service,
    ServingRuntimes, Template, TrafficTarget, TransitionStatus, Unavailable,
};
use muster_model::routes::{Backend, BackendName, Route, Routing, Target};
use muster_model::service::{Endpoint, Upstream};
use muster_model::{ModelMount, ModelPin, ObjectKey, Severity, UserName};
use muster_state::Notice;
use serde_json::Value;

use super::revision::{Progress, Revision, is_loading};
use super::rollout::{CanaryGoal, Goal, Rollout, Share, Track};
use super::routes::{self, component_route};
use super::verdict::{Verdict, describe_failure};
use crate::controller::View;
use crate::models::versions::resolve_aliases;
use crate::replica_set::SetStatus;

/// Tells a server the number of its model's version.
const VERSION_VARIABLE: &str = "MUSTER_MODEL_VERSION";

/// A component whose rollout is being advanced.
pub(super) struct Deployment<'v> {
    view: &'v View<'v>,
    pub(super) kind: Component,
    pub(super) rollout: Rollout,
    goal: Goal,
    unavailable: Unavailable,
    /// Why the component (`None`) or one of its canaries cannot be rendered.
    unrendered: BTreeMap<Option<String>, Verdict>,
    /// Why the models of a revision cannot be found.
    unlocated: BTreeMap<String, Verdict>,
    /// How many replicas each revision should have.
    wanted: BTreeMap<String, u32>,
    sets: BTreeMap<String, SetStatus>,
    pub(super) events: Vec<Notice>,
}

/// The data that a [`crate::replica_set::ReplicaSet`] borrows.
pub(super) struct WantedSet {
    pub(super) name: String,
    pub(super) replicas: u32,
    pub(super) pod: Value,
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) upstreams: Vec<Upstream>,
    pub(super) models: Vec<ModelMount>,
    pub(super) model_pins: Vec<ModelPin>,
    pub(super) owner: Option<UserName>,
    /// Defaults for the variables of the server. A change does not replace the replicas.
    pub(super) variables: Vec<(&'static str, String)>,
}

pub(super) fn notice(severity: Severity, reason: &str, message: String) -> Notice {
    Notice { severity, reason: reason.into(), message }
}

/// Returns who is responsible for a new revision: the service's owner, or whoever has changed its
/// ServingRuntime since.
fn author(view: &View<'_>, template: Option<&Template>) -> Option<UserName> {
    let objects = &view.state.tables().objects;
    let editor = || {
        let RuntimeName::Namespaced(name) = template?.replica.runtime.clone()? else { return None };
        let key =
            ObjectKey { resource: RUNTIMES.into(), namespace: view.key.namespace.clone(), name };
        let is_newer = objects.version(&key) > objects.version(view.key);
        if is_newer { objects.get(&key)?.owner.clone() } else { None }
    };
    editor().or_else(|| view.object.owner.clone())
}

impl<'v> Deployment<'v> {
    /// Creates the revisions that the manifest describes, and decides how many replicas each should
    /// have.
    pub(super) fn plan(
        view: &'v View<'v>,
        service: &Service<'_>,
        spec: &ComponentSpec<'_>,
        runtimes: &ServingRuntimes,
        rollout: Rollout,
    ) -> Self {
        let mut unrendered = BTreeMap::new();
        let with_numbers = |template| resolve_aliases(view.state, &view.key.namespace, template);
        let template = match spec.template(runtimes) {
            Ok(template) => Some(with_numbers(template)),
            Err(error) => {
                unrendered.insert(None, Verdict::from(error));
                None
            }
        };

        let canaries =
            if spec.kind == Component::Predictor { service.canaries() } else { Vec::new() };
        let mut canary_goals = Vec::new();
        for canary in &canaries {
            let template = match canary.component(service).template(runtimes) {
                Ok(template) => Some(with_numbers(template)),
                Err(error) => {
                    unrendered.insert(Some(canary.name.clone()), Verdict::from(error));
                    None
                }
            };
            canary_goals.push(CanaryGoal {
                name: canary.name.clone(),
                template,
                percent: canary.percent,
            });
        }

        let author = author(view, template.as_ref());
        let goal = Goal {
            author,
            prefix: component_route(&view.key.name, spec.kind),
            template,
            percent: spec.percent(),
            canaries: canary_goals,
            tags_latest: service.tags_latest(),
        };

        let mut deployment = Self {
            view,
            kind: spec.kind,
            rollout,
            goal,
            unavailable: spec.unavailable(),
            unrendered,
            unlocated: BTreeMap::new(),
            wanted: BTreeMap::new(),
            sets: BTreeMap::new(),
            events: Vec::new(),
        };
        deployment.create_revisions();
        deployment.size_revisions();
        deployment
    }

    fn desired(&self, name: &str, revision: &Revision) -> u32 {
        let backend = BackendName(name.to_owned());
        revision.replicas(self.view.state.desired_replicas(
            self.view.key,
            &backend,
            &revision.scaling(),
        ))
    }

    fn revision(&self, name: Option<&String>) -> Option<&Revision> {
        self.rollout.revisions.get(name?)
    }

    fn create_revisions(&mut self) {
        let serving = [&self.rollout.stable, &self.rollout.latest.ready].into_iter().flatten();
        let sizes = serving.filter_map(|name| Some(self.desired(name, self.revision(Some(name))?)));
        let running = sizes.max().unwrap_or(0);
        let before = self.rollout.active();
        self.rollout.advance_to(&self.goal, running);
        for name in self.rollout.active() {
            let Some(revision) = self.rollout.revisions.get_mut(&name) else { continue };
            if let Err(error) = revision.locate_models(self.view, &name) {
                let message = format!("The model cannot be found: {error}");
                let verdict = Verdict::failed(FailureReason::ModelLoadFailed, message, Some(&name));
                self.unlocated.insert(name.clone(), verdict);
            }
            if !before.contains(&name) {
                let model =
                    revision.storage_uri().map(|uri| format!(" with {uri}")).unwrap_or_default();
                let message = format!("Starting revision {name}{model}");
                self.events.push(notice(Severity::Normal, "RevisionCreated", message));
            }
        }
    }

    fn size_revisions(&mut self) {
        let latest = &self.rollout.latest;
        let needs_room = self.goal.percent == 100
            && latest.created != latest.ready
            && self
                .revision(latest.created.as_ref())
                .is_some_and(|it| it.mounts.is_some() && !it.is_failing);
        let mut wanted = BTreeMap::new();
        for name in self.rollout.active() {
            let Some(revision) = self.revision(Some(&name)) else { continue };
            let mut replicas = self.desired(&name, revision);
            let is_replaced = [&latest.ready, &self.rollout.stable].contains(&&Some(name.clone()))
                && latest.created.as_ref() != Some(&name);
            if needs_room && is_replaced {
                replicas -= self.unavailable.of(replicas);
            }
            wanted.insert(name, replicas);
        }
        self.wanted = wanted;
    }

    /// Whether something is missing whose creation does not wake the controller.
    pub(super) fn must_retry(&self) -> bool {
        !self.unlocated.is_empty()
    }

    pub(super) fn wanted_sets(&self) -> Vec<WantedSet> {
        let predictor = component_route(&self.view.key.name, Component::Predictor);
        let set = |name: &String, replicas: u32| {
            let revision = self.revision(Some(name))?;
            let mut variables = revision.template.replica.server_variables();
            variables.extend(revision.model_version().map(|it| (VERSION_VARIABLE, it.to_owned())));
            let upstream = |port| Upstream { port, route: predictor.clone() };
            Some(WantedSet {
                name: name.clone(),
                replicas,
                pod: revision.pod(name),
                endpoints: revision.endpoints(),
                upstreams: revision
                    .template
                    .replica
                    .ports
                    .predictor
                    .map(upstream)
                    .into_iter()
                    .collect(),
                owner: revision.owner.clone(),
                variables,
                models: revision.mounts.clone().unwrap_or_default(),
                model_pins: revision.pins.clone(),
            })
        };
        self.wanted.iter().filter_map(|(name, replicas)| set(name, *replicas)).collect()
    }

    /// Takes its own sets from `sets`, and moves requests to the revisions that have loaded. A
    /// revision that this retires keeps its replicas until the next reconcile, when no route leads
    /// to them any more.
    pub(super) fn observe(&mut self, sets: &mut BTreeMap<String, SetStatus>) {
        for name in self.rollout.active() {
            let set = sets.remove(&name).unwrap_or_default();
            let Some(revision) = self.rollout.revisions.get_mut(&name) else { continue };
            let had_loaded = revision.has_loaded();
            let was_failing = revision.is_failing;
            let known_pins = revision.pins.len();
            revision.observe(&set, self.view.state);
            for pin in &revision.pins[known_pins..] {
                let message = format!("Revision {name} pins {} to {pin}", pin.uri);
                self.events.push(notice(Severity::Normal, "ModelPinned", message));
            }

            let has_loaded = revision.has_loaded();
            let is_failing = revision.is_failing;
            self.sets.insert(name.clone(), set);
            if has_loaded && !had_loaded {
                let message = format!("Revision {name} is ready");
                self.events.push(notice(Severity::Normal, "RevisionReady", message));
            }
            if let Some(failure) = self.verdict_of(&name).failure()
                && is_failing
                && !was_failing
            {
                let reason = failure.reason.to_string();
                self.events.push(notice(Severity::Warning, &reason, failure.message.clone()));
            }
        }
        self.rollout.advance(&self.goal);
    }
}

impl Deployment<'_> {
    fn verdict_of(&self, name: &String) -> Verdict {
        let (Some(revision), Some(set)) = (self.revision(Some(name)), self.sets.get(name)) else {
            return Verdict::Pending(format!("Revision {name} is being created."));
        };
        if revision.can_serve() {
            return Verdict::Ready;
        }
        if let Some(verdict) = self.unlocated.get(name) {
            return verdict.clone();
        }

        if let Some(problem) = &set.invalid {
            let message = format!("The pod of revision {name} is invalid: {problem}");
            return Verdict::failed(FailureReason::InvalidPredictorSpec, message, Some(name));
        }

        if let Some(failure) = set.failure.as_ref()
            && revision.is_failing
        {
            return Verdict::of_replica(failure, name, revision.has_loaded());
        }

        let waiting =
            set.waiting.clone().unwrap_or_else(|| format!("Revision {name} has no replica."));
        let is_being_created = set.jobs.len() < set.replicas as usize;
        if set.ready > 0 || is_loading(set, self.view.state) {
            Verdict::Loading(waiting)
        } else if set.shortage.is_some() && !is_being_created && self.may_free_room(name) {
            Verdict::Pending(format!(
                "{waiting} If the serving revision holds the room, set deploymentStrategy.type to \
                 Recreate."
            ))
        } else {
            Verdict::Pending(waiting)
        }
    }

    /// Whether a revision replaces another one that keeps replicas in the meantime.
    fn may_free_room(&self, name: &String) -> bool {
        let stable = self.rollout.stable.as_ref().filter(|stable| *stable != name);
        self.goal.percent == 100
            && self.rollout.latest.created.as_ref() == Some(name)
            && stable.and_then(|stable| self.wanted.get(stable)).is_some_and(|count| *count > 0)
    }

    /// Judges what the manifest describes for the component, or for one of its canaries.
    fn target_verdict(&self, track: &Track, canary: Option<&String>) -> Verdict {
        if let Some(verdict) = self.unrendered.get(&canary.cloned()) {
            return verdict.clone();
        }
        Verdict::worst(track.created.iter().map(|name| self.verdict_of(name)))
    }

    /// Judges the revisions that the manifest describes, including a stable one that is being
    /// brought back.
    pub(super) fn latest_verdict(&self) -> Verdict {
        let is_returning =
            |name: &&String| self.revision(Some(name)).is_some_and(|it| !it.has_loaded());
        let stable =
            self.rollout.stable.iter().filter(is_returning).map(|name| self.verdict_of(name));
        Verdict::worst(
            std::iter::once(self.target_verdict(&self.rollout.latest, None)).chain(stable),
        )
    }

    /// Judges the entries of `spec.canary`, if there are any.
    pub(super) fn canary_verdict(&self) -> Option<Verdict> {
        let canaries = &self.rollout.canaries;
        let verdicts = canaries.iter().map(|(name, track)| self.target_verdict(track, Some(name)));
        (!canaries.is_empty()).then(|| Verdict::worst(verdicts))
    }

    /// Judges whether a request would be answered.
    pub(super) fn verdict(&self) -> Verdict {
        let shares = self.routed_shares();
        if shares.is_empty() {
            return self.latest_verdict();
        }
        let serving = shares.iter().filter(|share| share.percent > 0);
        Verdict::worst(serving.map(|share| self.verdict_of(&share.revision)))
    }

    /// Says why a revision that gets requests has fewer replicas than it should, if one fails, or
    /// it lacks room or quota.
    pub(super) fn shortage(&self) -> Option<String> {
        self.routed_shares().into_iter().filter(|share| share.percent > 0).find_map(|share| {
            let name = share.revision;
            let set = self.sets.get(&name)?;
            let wanted = self.wanted.get(&name)?;
            let cause = match &set.failure {
                Some(failure) if set.ready < *wanted => describe_failure(failure),
                _ => set.shortage.clone()?,
            };
            Some(format!("Revision {name} has {} of {wanted} replicas. {cause}", set.ready))
        })
    }

    /// Returns where requests go. If no revision has a replica to serve them, they wait for the
    /// newest.
    fn routed_shares(&self) -> Vec<Share> {
        let shares = self.rollout.shares(&self.goal);
        let is_available = |share: &Share| {
            let is_stopped = self.wanted.get(&share.revision) == Some(&0)
                && self.unavailable.of(1) == 1
                && self.goal.percent == 100
                && self.rollout.latest.created != self.rollout.latest.ready;
            share.percent > 0 && !is_stopped
        };
        match self.rollout.latest.created.clone() {
            Some(revision) if !shares.iter().any(is_available) => {
                vec![Share { revision, percent: 100, is_latest: true, tag: None }]
            }
            _ => shares,
        }
    }

    /// Adds the component's backends and routes, and returns its main route.
    pub(super) fn publish(&self, routing: &mut Routing) -> Route {
        for name in self.rollout.active() {
            let Some(revision) = self.revision(Some(&name)) else { continue };
            // The log is left out: clients may not be entitled to it, and it changes with every
            // restart.
            let failure = self
                .verdict_of(&name)
                .failure()
                .map(|failure| failure.message.lines().next().unwrap_or_default().to_owned());
            let backend = Backend {
                jobs: self.sets.get(&name).map(|set| set.jobs.clone()).unwrap_or_default(),
                scaling: revision.scaling(),
                failure,
                ..revision.template.backend.clone()
            };
            routing.backends.insert(BackendName(name), Box::new(backend));
        }

        let shares = self.routed_shares();
        let route_to = |shares: &[Share]| {
            let shares = || shares.iter().filter(|share| share.percent > 0);
            let first = self.revision(shares().next().map(|share| &share.revision));
            let predict_path = first.map(|revision| revision.template.replica.predict_path.clone());
            let weights =
                shares().map(|share| (BackendName(share.revision.clone()), share.percent));
            Route { predict_path, ..Route::from(Target::Backends(weights.collect())) }
        };

        for share in &shares {
            if let Some(tag) = &share.tag {
                let route = route_to(&[Share { percent: 1, ..share.clone() }]);
                routing.routes.insert(self.tag_route(tag), Box::new(route));
            }
        }

        let route = match self.unrendered.get(&None).and_then(Verdict::failure) {
            Some(failure) if shares.is_empty() => {
                Target::Unavailable(failure.message.clone()).into()
            }
            _ => route_to(&shares),
        };
        routing.routes.insert(self.goal.prefix.clone(), Box::new(route.clone()));
        route
    }

    fn tag_route(&self, tag: &str) -> String {
        format!("{tag}-{}", self.goal.prefix)
    }

    pub(super) fn status(&self) -> ComponentStatus {
        let traffic = self.rollout.shares(&self.goal).into_iter().map(|share| TrafficTarget {
            url: share.tag.as_ref().and_then(|tag| routes::url(self.view, &self.tag_route(tag))),
            revision_name: share.revision,
            percent: share.percent,
            latest_revision: share.is_latest,
            tag: share.tag,
        });
        let revisions = self.rollout.active().into_iter().map(|name| RevisionStatus {
            replicas: self.wanted.get(&name).copied().unwrap_or(0),
            ready_replicas: self.sets.get(&name).map_or(0, |set| set.ready),
            storage_uri: self.revision(Some(&name)).and_then(Revision::storage_uri),
            pins: self.revision(Some(&name)).map(|it| it.pins.clone()).unwrap_or_default(),
            name,
        });
        ComponentStatus {
            url: routes::url(self.view, &self.goal.prefix),
            latest_created_revision: self.rollout.latest.created.clone(),
            latest_ready_revision: self.rollout.latest.ready.clone(),
            latest_rolledout_revision: self.rollout.stable.clone(),
            previous_rolledout_revision: self.rollout.previous.clone(),
            traffic: traffic.collect(),
            revisions: revisions.collect(),
        }
    }

    pub(super) fn runtime(&self) -> Option<&RuntimeName> {
        self.revision(self.rollout.latest.created.as_ref())?.template.replica.runtime.as_ref()
    }

    pub(super) fn model_status(&self) -> ModelStatus {
        self.model_status_of(&self.rollout.latest, &self.latest_verdict())
    }

    fn model_status_of(&self, track: &Track, target: &Verdict) -> ModelStatus {
        let set_of = |name: &Option<String>| name.as_ref().and_then(|name| self.sets.get(name));
        let state = |name: &Option<String>, verdict: &Verdict| match verdict {
            Verdict::Ready if set_of(name).is_some_and(|set| set.ready == 0) => ModelState::Standby,
            _ => verdict.model_state(),
        };
        let target_model_state = state(&track.created, target);
        let active = track.ready.as_ref().map(|name| self.verdict_of(name));
        let failure = target.failure().or(active.as_ref().and_then(Verdict::failure));

        ModelStatus {
            transition_status: match target.failure().map(|failure| failure.reason) {
                None if *target == Verdict::Ready => TransitionStatus::UpToDate,
                None => TransitionStatus::InProgress,
                Some(FailureReason::ModelLoadFailed | FailureReason::RuntimeUnhealthy) => {
                    TransitionStatus::BlockedByFailedLoad
                }
                Some(_) => TransitionStatus::InvalidSpec,
            },
            states: ModelStates {
                active_model_state: active
                    .as_ref()
                    .map_or(target_model_state, |verdict| state(&track.ready, verdict)),
                target_model_state,
            },
            copies: ModelCopies {
                total_copies: set_of(&track.ready).map_or(0, |set| set.ready),
                failed_copies: set_of(&track.created).map_or(0, |set| set.failing),
            },
            last_failure_info: failure.cloned(),
        }
    }

    pub(super) fn canary_statuses(&self) -> Vec<CanaryStatus> {
        let shares = self.rollout.shares(&self.goal);
        let status = |name: &String, track: &Track| {
            let verdict = self.target_verdict(track, Some(name));
            let share = shares.iter().find(|share| Some(&share.revision) == track.ready.as_ref());
            CanaryStatus {
                name: name.clone(),
                ready: verdict == Verdict::Ready,
                traffic_percent: share.map_or(0, |share| share.percent),
                model_status: self.model_status_of(track, &verdict),
            }
        };
        self.rollout.canaries.iter().map(|(name, track)| status(name, track)).collect()
    }
}

/// Marks the revisions of a stopped service as having no replicas.
pub(super) fn stop(rollout: &mut Rollout) {
    for revision in rollout.revisions.values_mut() {
        revision.is_failing = false;
        if revision.can_serve() {
            revision.progress = Progress::Recovering;
        }
    }
}
