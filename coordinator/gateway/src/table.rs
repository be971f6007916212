//! Finds routes and backends in the applied state.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use muster_model::routes::Route;
use muster_model::{JobId, ObjectKey};
use muster_state::State;
use tokio_util::sync::CancellationToken;

use crate::address::Address;
use crate::backend::{Backend, BackendId};
use crate::metrics::Meters;
use crate::notebook;
use crate::pool::Pool;

/// A route with the object that has published it.
#[derive(Clone)]
pub(crate) struct Found {
    pub(crate) state: Arc<State>,
    pub(crate) object: Arc<ObjectKey>,
    pub(crate) name: String,
}

impl Found {
    pub(crate) fn route(&self) -> Option<&Route> {
        self.state.routing(&self.object)?.routes.get(&self.name).map(Box::as_ref)
    }
}

/// An index of the state's routes, and the backends that have had requests.
#[derive(Default)]
pub(crate) struct Table {
    state: Arc<State>,
    /// The objects of all namespaces that publish a route of each name, the oldest first.
    names: HashMap<String, Vec<Arc<ObjectKey>>>,
    backends: HashMap<BackendId, Arc<Backend>>,
    /// The connections to the replicas of notebooks.
    notebooks: HashMap<JobId, Arc<Pool>>,
}

impl Table {
    pub(crate) fn state(&self) -> &Arc<State> {
        &self.state
    }

    pub(crate) fn find(&self, address: Address<'_>) -> Option<Found> {
        let mut objects = self.names.get(address.name)?.iter();
        let object = objects.find(|object| object.namespace == address.namespace)?;
        let state = Arc::clone(&self.state);
        let object = Arc::clone(object);
        Some(Found { state, object, name: address.name.to_owned() })
    }

    /// Returns the namespaces that have a route of this name.
    pub(crate) fn namespaces_with(&self, name: &str) -> BTreeSet<&str> {
        self.names.get(name).into_iter().flatten().map(|object| &*object.namespace).collect()
    }

    pub(crate) fn backend(&self, id: &BackendId) -> Option<Arc<Backend>> {
        self.backends.get(id).cloned()
    }

    pub(crate) fn backends(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.backends.values()
    }

    /// Returns a backend, which is created if this is its first request.
    pub(crate) fn open(
        &mut self,
        id: &BackendId,
        meters: &Meters,
        stop: &CancellationToken,
    ) -> Option<Arc<Backend>> {
        self.backend(id).or_else(|| {
            let settings = id.published(&self.state)?.clone();
            let backend = Arc::new(Backend::new(id.clone(), settings, meters.meter(id)));
            backend.refresh(&self.state, stop);
            self.backends.insert(id.clone(), Arc::clone(&backend));
            Some(backend)
        })
    }

    /// Returns the connections to a notebook's replica, if it is ready.
    pub(crate) fn notebook(&mut self, job: JobId, stop: &CancellationToken) -> Option<Arc<Pool>> {
        self.notebooks.get(&job).cloned().or_else(|| {
            let pool = Pool::new(notebook::destination(self.state.ready_replica(job)?), stop);
            self.notebooks.insert(job, Arc::clone(&pool));
            Some(pool)
        })
    }

    pub(crate) fn notebooks(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.notebooks.values()
    }

    /// Moves on to a newer state. The cost depends on what has changed, and on the backends in use.
    pub(crate) fn update(&mut self, new: Arc<State>, stop: &CancellationToken) {
        let old = std::mem::replace(&mut self.state, Arc::clone(&new));
        let changed: BTreeSet<&ObjectKey> =
            new.tables().routings.changed_since(&old.tables().routings).collect();
        for key in &changed {
            self.index(key, &old, &new);
        }
        if self.backends.is_empty() && self.notebooks.is_empty() {
            return;
        }

        let jobs: BTreeSet<JobId> = new.services_changed_since(&old);
        if changed.is_empty() && jobs.is_empty() {
            return;
        }

        for job in &jobs {
            let current = new.ready_replica(*job).map(notebook::destination);
            if self
                .notebooks
                .get(job)
                .is_some_and(|pool| Some(&pool.destination) != current.as_ref())
                && let Some(pool) = self.notebooks.remove(job)
            {
                pool.close();
            }
        }

        self.backends.retain(|id, backend| {
            let is_affected = changed.contains(&id.object)
                || backend.settings().jobs.iter().any(|job| jobs.contains(job));
            !is_affected || backend.refresh(&new, stop)
        });
    }

    fn index(&mut self, key: &ObjectKey, old: &State, new: &State) {
        for name in old.routing(key).into_iter().flat_map(|routing| routing.routes.keys()) {
            let Some(objects) = self.names.get_mut(name) else { continue };
            objects.retain(|object| **object != *key);
            if objects.is_empty() {
                self.names.remove(name);
            }
        }
        let shared = Arc::new(key.clone());
        let created = |key: &ObjectKey| new.tables().objects.get(key).map(|object| object.created);
        for name in new.routing(key).into_iter().flat_map(|routing| routing.routes.keys()) {
            let objects = self.names.entry(name.clone()).or_default();
            objects.push(Arc::clone(&shared));
            objects.sort_by_cached_key(|object| (created(object), Arc::clone(object)));
        }
    }
}
