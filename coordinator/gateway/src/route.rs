//! Passes a call from its route to a backend or a graph.

use std::sync::Arc;

use muster_model::routes::{BackendName, Target};

use crate::address::{Address, model_in_path};
use crate::backend::{BackendId, healthy};
use crate::call::{Call, Purpose};
use crate::gateway::Gateway;
use crate::refusal::{Outcome, Refusal};
use crate::table::Found;
use crate::{graph, relay};

/// How often a route is looked up again because its backend went away while the request waited.
const MAX_LOOKUPS: usize = 4;

impl Gateway {
    pub(crate) fn find(&self, address: Address<'_>) -> Result<Found, Refusal> {
        self.table.read().find(address).ok_or_else(|| Refusal::NoRoute {
            namespace: address.namespace.to_owned(),
            name: address.name.to_owned(),
        })
    }

    /// Handles a call that is allowed to use a route.
    pub(crate) async fn call(self: &Arc<Self>, address: Address<'_>, call: &mut Call) -> Outcome {
        for _ in 1..MAX_LOOKUPS {
            match self.call_once(address, call).await {
                Err(Refusal::Retired) => {}
                outcome => return outcome,
            }
        }
        Err(Refusal::Retired)
    }

    async fn call_once(self: &Arc<Self>, address: Address<'_>, call: &mut Call) -> Outcome {
        let mut found = self.find(address)?;
        let explainer = found.route().and_then(|route| route.explainer.as_deref());
        if let Some(name) = explainer
            && call.target.path().ends_with(":explain")
        {
            found = self.find(Address { namespace: address.namespace, name })?;
        }

        let route = found.route().ok_or(Refusal::Retired)?;
        let served = route.predict_path.as_deref().and_then(model_in_path);
        if let Some((served, asked)) = served.zip(model_in_path(call.target.path()))
            && served != asked
            && call.purpose == Purpose::Health
        {
            // Only the server knows whether it has another model.
            call.purpose = Purpose::Other;
        }

        let name = match &route.target {
            Target::Backends(weights) => {
                let weights = weights.iter().filter(|(_, weight)| **weight > 0);
                let working = weights.clone().filter(|(name, _)| !has_failed(&found, name));
                let drawn = self.draw(working, |(_, weight)| **weight);
                let drawn = drawn.or_else(|| self.draw(weights, |(_, weight)| **weight));
                let unavailable =
                    || Refusal::Unavailable("the service has no ready revision".into());
                drawn.ok_or_else(unavailable)?.0.clone()
            }
            Target::Graph(_) if !call.purpose.is_load() => return Ok(healthy(call)),
            Target::Graph(graph) => {
                let object = Arc::clone(&found.object);
                let graph = graph.clone();
                let id = BackendId { object: (*object).clone(), name: BackendName(found.name) };
                drop(found.state);
                let measurement = self.meters.meter(&id).begin();
                return measurement.conclude(graph::execute(self, &object, &graph, call).await);
            }
            Target::Unavailable(reason) => return Err(Refusal::Unavailable(reason.clone())),
        };

        let id = BackendId { object: (*found.object).clone(), name };
        // A request may wait for minutes, and must not keep an old state in memory.
        drop(found);
        let backend = self.backend(&id).ok_or(Refusal::Retired)?;
        if backend.settings().concurrency.is_some()
            && call.purpose.is_load()
            && let Some(outcome) = Box::pin(relay::pass_on(self, &id, call)).await
        {
            return outcome;
        }

        backend.serve(self, call).await
    }
}

fn has_failed(found: &Found, name: &BackendName) -> bool {
    let backend = found.state.routing(&found.object).and_then(|routing| routing.backends.get(name));
    backend.is_none_or(|backend| {
        backend.failure.is_some() && crate::backend::ready_replicas(&found.state, backend) == 0
    })
}
