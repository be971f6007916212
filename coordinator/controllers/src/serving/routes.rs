//! Whether the routes of a service or a graph can be reached, and at which URLs.

use muster_kinds::serving::{Component, GRAPHS, SERVICES};
use muster_model::ObjectKey;
use muster_model::routes::{Routing, route_url};

use super::RETRY_INTERVAL;
use super::verdict::Verdict;
use crate::controller::{Outcome, View, object_key};

/// Returns the name of the route that leads to a component.
pub(super) fn component_route(service: &str, component: Component) -> String {
    format!("{service}-{component}")
}

/// Returns the URL of one of the object's routes.
pub(super) fn url(view: &View<'_>, route: &str) -> Option<String> {
    Some(route_url(view.state.gateway_url()?, &view.key.namespace, route))
}

/// Judges whether requests reach the routes of the object.
pub(super) fn verdict(view: &View<'_>, routing: &Routing, outcome: &mut Outcome) -> Verdict {
    if let Some((route, owner)) =
        routing.routes.keys().find_map(|route| Some((route, older_owner(view, route)?)))
    {
        outcome.wake_by(view.now.plus(RETRY_INTERVAL));
        let message =
            format!("The address {route} belongs to {owner}; give one of the two another name.");
        return Verdict::Blocked { reason: "NameConflict", message };
    }
    match view.state.gateway_url() {
        Some(_) => Verdict::Ready,
        None => Verdict::Pending(
            "No member of the coordinator has announced a gateway; see --gateway-listen."
                .to_owned(),
        ),
    }
}

/// Returns an older object that has a route of the same name, which the gateway prefers.
fn older_owner(view: &View<'_>, route: &str) -> Option<ObjectKey> {
    let service = route.rsplit_once('-').map(|(service, _)| (SERVICES, service));
    let candidates = [(SERVICES, route), (GRAPHS, route)].into_iter().chain(service);
    let mut keys =
        candidates.map(|(resource, name)| object_key(resource, &view.key.namespace, name));
    keys.find(|key| {
        let other = view.state.tables().objects.get(key);
        other.is_some_and(|other| (other.created, key) < (view.object.created, view.key))
            && view.state.routing(key).is_some_and(|routing| routing.routes.contains_key(route))
    })
}
