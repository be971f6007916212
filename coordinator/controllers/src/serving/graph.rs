//! The controller of InferenceGraphs. The gateway executes a graph, so it has no replicas.

use std::collections::BTreeSet;

use muster_kinds::ResourceStatus;
use muster_kinds::serving::{
    ConditionStatus, ConditionType, Conditions, GRAPHS, GraphStatus, SERVICES, ServiceStatus,
    graph_of,
};
use muster_model::ObjectKey;
use muster_model::routes::{Route, Routing, StepTarget, Target};

use super::routes;
use super::verdict::Verdict;
use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::stored_status::UNREADABLE_STATUS;

/// Publishes each InferenceGraph, and reports whether its services are ready.
#[derive(Debug, Clone, Copy)]
pub struct InferenceGraphs;

impl Controller for InferenceGraphs {
    fn resource(&self) -> &'static str {
        GRAPHS
    }

    fn dependencies(&self) -> &'static [&'static str] {
        &[SERVICES]
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let manifest = view.manifest()?;
        let previous = view.status::<GraphStatus>()?;

        let graph = graph_of(&manifest.0);
        let steps = graph.nodes.values().flat_map(|node| &node.steps);
        let services: BTreeSet<&str> = steps
            .filter_map(|step| match &step.target {
                StepTarget::Route(name) => Some(name.as_str()),
                StepTarget::Url(_) | StepTarget::Node(_) => None,
            })
            .collect();
        let services = Verdict::worst(services.into_iter().map(|name| service_verdict(view, name)));
        let mut routing = Routing::default();
        routing.routes.insert(view.key.name.clone(), Box::new(Route::from(Target::Graph(graph))));
        let mut outcome = Outcome::default();
        let verdict = Verdict::worst([routes::verdict(view, &routing, &mut outcome), services]);
        let conditions = vec![verdict.condition(ConditionType::Ready)];
        let status = GraphStatus {
            observed_generation: view.object.generation,
            url: routes::url(view, &view.key.name),
            conditions: Conditions::following(&previous.conditions, conditions, view.now),
        };
        outcome.step.status = serde_json::to_string(&status).ok();
        outcome.step.routing = Some(routing);
        Ok(outcome)
    }
}

fn service_verdict(view: &View<'_>, name: &str) -> Verdict {
    let namespace = view.key.namespace.clone();
    let key = ObjectKey { resource: SERVICES.to_owned(), namespace, name: name.to_owned() };
    let Some(service) = view.state.tables().objects.get(&key) else {
        let message = format!("The InferenceService {name} does not exist in this namespace.");
        return Verdict::Blocked { reason: "ServiceNotFound", message };
    };
    let conditions = match ServiceStatus::read(&key, service.status.as_deref()) {
        Ok(status) => status.conditions,
        Err(error) => {
            return Verdict::Blocked { reason: UNREADABLE_STATUS, message: error.to_string() };
        }
    };

    let ready = conditions.get(ConditionType::Ready);
    let why = ready.map_or("", |ready| ready.message.as_str());
    let message = format!("The InferenceService {name} is not ready. {why}").trim_end().to_owned();
    match ready.map(|ready| ready.status) {
        Some(ConditionStatus::True) => Verdict::Ready,
        Some(ConditionStatus::False) => Verdict::Blocked { reason: "ServiceNotReady", message },
        Some(ConditionStatus::Unknown) | None => Verdict::Pending(message),
    }
}
