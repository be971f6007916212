//! The job, experiment or run that a call is about.

use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::{Caller, Wish, object_key, require};
use muster_kinds::Resource;
use muster_model::{JobKey, JobKind, JobName, Namespace, ObjectKey};
use muster_state::{Job, Object, State};
use serde_json::{Value, json};

/// What a handler returns.
pub(super) type Result<T = serde_json::Value> = std::result::Result<T, ApiStatus>;

pub(super) struct Subject {
    pub(super) resource: Resource,
    pub(super) namespace: Namespace,
    pub(super) name: String,
}

pub(super) fn resource(kind: &str) -> Option<Resource> {
    Resource::all().find(|resource| resource.info().kind == kind)
}

/// Calls are about nothing else, so that no page reads Secrets or changes roles.
pub(super) fn has_page(resource: Resource) -> bool {
    resource.is_job() || matches!(resource.info().kind, "Experiment" | "Trial" | "PipelineRun")
}

/// Whether somebody may do something with all objects of a kind in a namespace, or, without one, in the cluster.
pub(super) fn may(caller: &Caller, verb: &str, kind: &str, namespace: Option<&Namespace>) -> bool {
    resource(kind).is_some_and(|resource| {
        Wish { resource, name: "", part: "", verb, namespace }.is_allowed(caller)
    })
}

pub(super) fn not_found(message: impl Into<String>) -> ApiStatus {
    ApiStatus::new(StatusReason::NotFound, message)
}

impl Subject {
    pub(super) fn of(query: &Query) -> Result<Self> {
        let text = |name| query.get(name).unwrap_or_default();
        Self::new(text("kind"), text("namespace"), text("name"))
    }

    pub(super) fn new(kind: &str, namespace: &str, name: &str) -> Result<Self> {
        let resource = resource(kind).filter(|resource| has_page(*resource));
        Ok(Self {
            resource: resource
                .ok_or_else(|| not_found(format!("There are no pages for the kind {kind:?}.")))?,
            namespace: Namespace::new(namespace)
                .map_err(|_| not_found(format!("There is no namespace {namespace:?}.")))?,
            name: name.to_owned(),
        })
    }

    pub(super) fn kind(&self) -> &'static str {
        self.resource.info().kind
    }

    pub(super) fn require(&self, caller: &Caller, verb: &str) -> Result<()> {
        let namespace = Some(&self.namespace);
        require(
            caller,
            Wish { resource: self.resource, name: &self.name, part: "", verb, namespace },
        )
    }

    pub(super) fn require_logs(&self, caller: &Caller) -> Result<()> {
        let resource = resource("Pod").ok_or_else(ApiStatus::no_such_resource)?;
        require(
            caller,
            Wish { resource, name: "", part: "log", verb: "get", namespace: Some(&self.namespace) },
        )
    }

    /// The verbs that somebody may use on it.
    pub(super) fn verbs(&self, caller: &Caller) -> Vec<&'static str> {
        ["create", "patch", "delete"]
            .into_iter()
            .filter(|verb| self.require(caller, verb).is_ok())
            .collect()
    }

    pub(super) fn key(&self) -> ObjectKey {
        object_key(self.resource, self.namespace.as_str(), &self.name)
    }

    pub(super) fn job<'s>(&self, state: &'s State) -> Result<&'s Job> {
        let name = JobName::new(&*self.name).map_err(|_| self.missing())?;
        let key =
            JobKey { namespace: self.namespace.clone(), kind: JobKind(self.kind().into()), name };
        state.job_id(&key).and_then(|id| state.job(id)).ok_or_else(|| self.missing())
    }

    pub(super) fn object<'s>(&self, state: &'s State) -> Result<&'s Object> {
        state.tables().objects.get(&self.key()).ok_or_else(|| self.missing())
    }

    /// What a link to its page is made of.
    pub(super) fn reference(&self) -> Value {
        json!({"kind": self.kind(), "namespace": self.namespace, "name": self.name})
    }

    pub(super) fn missing(&self) -> ApiStatus {
        let Self { name, namespace, .. } = self;
        not_found(format!(
            "{} {name} was deleted, or never was in namespace {namespace}.",
            self.kind()
        ))
    }
}
