//! The controller of InferenceServices.

use std::collections::BTreeMap;

use muster_kinds::ResourceStatus;
use muster_kinds::models::MODELS;
use muster_kinds::serving::{
    Address, CLUSTER_RUNTIMES, Component, ComponentStatus, Condition, ConditionStatus,
    ConditionType, Conditions, ROLLOUTS_FIELD, RUNTIMES, RuntimeName, SERVICES, Service,
    ServiceStatus, VARIABLES_LABEL,
};
use muster_model::routes::{Route, Routing, Target};
use muster_model::{EnvSource, EnvVar, ObjectKey, ObjectMeta, Severity};
use muster_state::{Notice, Owned};
use serde::Deserialize;
use serde_json::Value;

use super::component::{self, Deployment, WantedSet, notice};
use super::model_uses::observe_versions;
use super::rollout::Rollout;
use super::routes::{self, component_route};
use super::verdict::Verdict;
use super::{RETRY_INTERVAL, serving_runtimes};
use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::replica_set::{self, Replacement, ReplicaSet};

/// The reason of a service that is ready, but some of whose replicas fail, or lack room or quota.
const MISSING_REPLICAS: &str = "MissingReplicas";

type Rollouts = BTreeMap<Component, Rollout>;

/// The part of a service's stored status that only the controller reads.
#[derive(Default, Deserialize)]
pub(super) struct PrivateStatus {
    pub(super) rollouts: Option<Rollouts>,
}

impl ResourceStatus for PrivateStatus {}

/// Runs the revisions of each InferenceService, and routes requests to them.
#[derive(Debug, Clone, Copy)]
pub struct InferenceServices;

impl Controller for InferenceServices {
    fn resource(&self) -> &'static str {
        SERVICES
    }

    fn dependencies(&self) -> &'static [&'static str] {
        &[RUNTIMES, CLUSTER_RUNTIMES, MODELS, "secrets", "serviceaccounts"]
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        // Nothing is cached, so that an idle service costs no memory here.
        let manifest = view.object.manifest::<Value>(view.key)?;
        if view.object.deleting.is_some() {
            return Ok(Outcome::finished());
        }

        let service = Service::new(&manifest);

        // A newer leader may have stored what this one cannot read. Starting anew would give a
        // canary all requests.
        let previous = view.status::<ServiceStatus>()?;
        let PrivateStatus { rollouts } = view.status()?;

        let mut rollouts = rollouts.unwrap_or_default();
        let mut outcome = Outcome::default();
        let url = routes::url(view, &view.key.name);
        let mut status = ServiceStatus {
            observed_generation: view.object.generation,
            address: url.clone().map(|url| Address { url }),
            url,
            deployment_mode: service.mode().as_str().to_owned(),
            observed_versions: observe_versions(view.state, &view.key.namespace, &manifest),
            ..ServiceStatus::default()
        };

        let mut conditions = if service.is_stopped() {
            stop(view, &service, &mut rollouts, &mut outcome)
        } else {
            run(view, &service, &mut rollouts, &mut status, &mut outcome)
        };
        set_generations(&previous, &mut status, &mut conditions);
        status.conditions = Conditions::following(&previous.conditions, conditions, view.now);

        for event in changes(&previous, &status) {
            let mut events = outcome.step.events.iter();
            if !events.any(|other| other.message.starts_with(&event.message)) {
                outcome.step.events.push(event);
            }
        }

        let mut stored = serde_json::to_value(&status).unwrap_or_default();
        stored[ROLLOUTS_FIELD] = serde_json::to_value(&rollouts).unwrap_or_default();
        let stored = stored.to_string();
        outcome.step.delete.extend(unused_secrets(view, &stored));
        outcome.step.status = Some(stored);
        Ok(outcome)
    }
}

/// Returns the Secrets of `muster serve` that neither the manifest nor a revision names. That
/// command makes the service their owner only after it has applied the manifest.
fn unused_secrets(view: &View<'_>, status: &str) -> Vec<Owned> {
    let is_unused = |key: &&ObjectKey| {
        let quoted = format!("\"{}\"", key.name);
        key.resource == "secrets"
            && !view.object.json.contains(&quoted)
            && !status.contains(&quoted)
    };
    let is_of_command = |key: &&ObjectKey| {
        let secret = view.state.tables().objects.get(key).filter(|it| it.deleting.is_none());
        let secret = secret.and_then(|secret| serde_json::from_str::<Value>(&secret.json).ok());
        secret.is_some_and(|secret| secret.label(VARIABLES_LABEL) == Some("true"))
    };
    let owned = view.owned.into_iter().flat_map(|owned| owned.objects());
    owned.filter(is_unused).filter(is_of_command).map(|key| Owned::Object(key.clone())).collect()
}

/// A service stays ready during an update, but scripts wait for `Ready` to learn that the update
/// has arrived. They compare generations: KServe's SDK that of the status, and kubectl that of the
/// condition. So both keep their old one until the update serves.
fn set_generations(
    previous: &ServiceStatus,
    status: &mut ServiceStatus,
    conditions: &mut [Condition],
) {
    let current = status.observed_generation;
    let holds =
        |kind| conditions.iter().any(|it| it.kind == kind && it.status == ConditionStatus::True);
    // An earlier revision that is not ready now may recover, and must not pass for the update then.
    let has_served = holds(ConditionType::Ready)
        || status.components.values().any(|it| it.latest_rolledout_revision.is_some());
    if has_served && !holds(ConditionType::LatestDeploymentReady) {
        // A stored status may hold back only the generation of `Ready`.
        let of_ready = previous.conditions.get(ConditionType::Ready);
        let of_ready = of_ready.and_then(|ready| ready.observed_generation).unwrap_or(current);
        status.observed_generation = previous.observed_generation.min(of_ready);
    }
    for condition in conditions {
        let says_ready =
            condition.kind == ConditionType::Ready && condition.status == ConditionStatus::True;
        condition.observed_generation =
            Some(if says_ready { status.observed_generation } else { current });
    }
}

/// Deletes all replicas and keeps the revisions. Returns the conditions.
fn stop(
    view: &View<'_>,
    service: &Service<'_>,
    rollouts: &mut Rollouts,
    outcome: &mut Outcome,
) -> Vec<Condition> {
    replica_set::reconcile(view, &[], outcome);
    rollouts.values_mut().for_each(component::stop);
    let message =
        "The service is stopped; remove its annotation serving.kserve.io/stop to start it.";
    let components: Vec<Component> = service.components().iter().map(|spec| spec.kind).collect();
    let names = components.iter().map(|kind| component_route(&view.key.name, *kind));
    let mut routing = Routing::default();
    for name in names.chain([view.key.name.clone()]) {
        routing.routes.insert(name, Box::new(Target::Unavailable(message.to_owned()).into()));
    }
    outcome.step.routing = Some(routing);
    let stopped = Verdict::Blocked { reason: "Stopped", message: message.to_owned() };
    let shared =
        [ConditionType::Ready, ConditionType::IngressReady, ConditionType::LatestDeploymentReady];
    let kinds = components.into_iter().map(Component::condition).chain(shared);
    let conditions = kinds.map(|kind| stopped.condition(kind));
    conditions.chain([Verdict::Ready.condition(ConditionType::Stopped)]).collect()
}

/// Advances every component, and fills in `status`. Returns the conditions.
fn run(
    view: &View<'_>,
    service: &Service<'_>,
    rollouts: &mut Rollouts,
    status: &mut ServiceStatus,
    outcome: &mut Outcome,
) -> Vec<Condition> {
    let runtimes = serving_runtimes(view.state, &view.key.namespace, Vec::new());
    let mut deployments = Vec::new();
    for spec in service.components() {
        let rollout = rollouts.remove(&spec.kind).unwrap_or_default();
        deployments.push(Deployment::plan(view, service, &spec, &runtimes, rollout));
    }

    run_replicas(view, &mut deployments, outcome);
    let routing = routing(view, &deployments);
    let reachable = routes::verdict(view, &routing, outcome);
    outcome.step.routing = Some(routing);

    for deployment in &deployments {
        status.components.insert(deployment.kind, deployment.status());
        if deployment.kind == Component::Predictor {
            status.model_status = deployment.model_status();
            status.canary_statuses = deployment.canary_statuses();
            match deployment.runtime().cloned() {
                Some(RuntimeName::Namespaced(name)) => status.serving_runtime_name = Some(name),
                Some(RuntimeName::Cluster(name)) => {
                    status.cluster_serving_runtime_name = Some(name)
                }
                None => {}
            }
        }
    }

    let conditions = conditions(&deployments, &reachable);
    *rollouts = deployments.into_iter().map(|it| (it.kind, it.rollout)).collect();
    conditions
}

fn run_replicas(view: &View<'_>, deployments: &mut [Deployment<'_>], outcome: &mut Outcome) {
    let owner_references = view.owner_references("serving.kserve.io/v1beta1", "InferenceService");
    let wanted: Vec<WantedSet> = deployments.iter().flat_map(Deployment::wanted_sets).collect();
    let sets: Vec<ReplicaSet<'_>> = wanted
        .iter()
        .map(|set| ReplicaSet {
            name: &set.name,
            replicas: set.replicas,
            template: &set.pod,
            new_template: None,
            endpoints: &set.endpoints,
            upstreams: &set.upstreams,
            models: &set.models,
            model_pins: &set.model_pins,
            owner_references: &owner_references,
            replacement: Replacement::StartFirst,
        })
        .collect();
    let mut statuses = replica_set::reconcile(view, &sets, outcome);
    for job in &mut outcome.step.create {
        let set = wanted.iter().find(|set| job.gang.service().is_some_and(|it| it.set == set.name));
        job.owner = set.and_then(|set| set.owner.clone());
        for (name, value) in set.iter().flat_map(|set| &set.variables) {
            let variable = EnvVar { name: (*name).into(), source: EnvSource::Value(value.clone()) };
            for role in &mut job.gang.roles {
                role.pod.containers[0].env.insert(0, variable.clone());
            }
        }
    }
    for deployment in deployments {
        deployment.observe(&mut statuses);
        outcome.step.events.append(&mut deployment.events);
        if deployment.must_retry() {
            outcome.wake_by(view.now.plus(RETRY_INTERVAL));
        }
    }
}

/// Returns the routes of the components, and the service's own, which leads to the transformer if
/// there is one.
fn routing(view: &View<'_>, deployments: &[Deployment<'_>]) -> Routing {
    let mut routing = Routing::default();
    let mut entry = None;
    let mut explainer = None;
    for deployment in deployments {
        let route = deployment.publish(&mut routing);
        match deployment.kind {
            Component::Predictor | Component::Transformer => entry = Some(route),
            Component::Explainer => {
                explainer = Some(component_route(&view.key.name, deployment.kind))
            }
        }
    }
    routing
        .routes
        .extend(entry.map(|route| (view.key.name.clone(), Box::new(Route { explainer, ..route }))));
    routing
}

fn conditions(deployments: &[Deployment<'_>], reachable: &Verdict) -> Vec<Condition> {
    let verdicts: Vec<Verdict> = deployments.iter().map(Deployment::verdict).collect();
    let ready = Verdict::worst(verdicts.iter().chain([reachable]).cloned());
    let canaries = deployments.iter().find_map(Deployment::canary_verdict);
    let latest = deployments.iter().map(Deployment::latest_verdict).chain(canaries.clone());
    let mut ready_condition = ready.condition(ConditionType::Ready);
    if let Some(shortage) = deployments.iter().find_map(Deployment::shortage)
        && ready == Verdict::Ready
    {
        ready_condition.reason = MISSING_REPLICAS.into();
        ready_condition.message = shortage;
    }
    let mut conditions = vec![
        ready_condition,
        ready.condition(ConditionType::IngressReady),
        ready.condition(ConditionType::RoutesReady),
        Verdict::worst(latest).condition(ConditionType::LatestDeploymentReady),
        Condition {
            status: ConditionStatus::False,
            ..Verdict::Ready.condition(ConditionType::Stopped)
        },
    ];
    let components = deployments.iter().zip(&verdicts);
    conditions.extend(components.map(|(it, verdict)| verdict.condition(it.kind.condition())));
    conditions.extend(canaries.map(|it| it.condition(ConditionType::CanaryPredictorReady)));
    conditions
}

/// Returns the events for a change of the traffic or of readiness.
fn changes(before: &ServiceStatus, after: &ServiceStatus) -> Vec<Notice> {
    let mut events = Vec::new();
    for (kind, component) in &after.components {
        let old = before.components.get(kind).map(split).unwrap_or_default();
        let new = split(component);
        if !old.is_empty() && !new.is_empty() && old != new {
            events.push(notice(
                Severity::Normal,
                "TrafficChanged",
                format!("Requests go to {new}"),
            ));
        }
    }

    let [old, new] = [before, after].map(|status| status.conditions.get(ConditionType::Ready));
    let is_short = |condition: &&Condition| condition.reason == MISSING_REPLICAS;
    if let (None, Some(short)) = (old.filter(is_short), new.filter(is_short)) {
        events.push(notice(Severity::Warning, MISSING_REPLICAS, short.message.clone()));
    }
    let Some(new) = new.filter(|new| old.is_none_or(|old| old.status != new.status)) else {
        return events;
    };

    if new.status == ConditionStatus::True {
        let message = format!("Ready at {}", after.url.as_deref().unwrap_or_default());
        events.push(notice(Severity::Normal, "InferenceServiceReady", message));
    } else if new.status == ConditionStatus::False
        || before.conditions.is_true(ConditionType::Ready)
    {
        let message = new.message.lines().next().unwrap_or_default().to_owned();
        events.push(notice(Severity::Warning, "InferenceServiceNotReady", message));
    }

    events
}

fn split(component: &ComponentStatus) -> String {
    let targets = component.traffic.iter().filter(|target| target.percent > 0);
    let parts: Vec<String> =
        targets.map(|target| format!("{} ({}%)", target.revision_name, target.percent)).collect();
    parts.join(", ")
}
