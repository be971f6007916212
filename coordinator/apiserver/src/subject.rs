//! The job or object that a page or a comparison is about.

use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_kinds::Resource;
use muster_model::{JobKey, JobKind, JobName, Namespace, ObjectKey};
use muster_state::{Job, Object, State};
use serde_json::{Value, json};

use crate::{AccessRequest, Caller, object_key, require};

/// What a handler returns.
pub type Result<T = serde_json::Value> = std::result::Result<T, ApiStatus>;

/// A job or an object, as the caller has named it. It may not exist.
pub struct Subject {
    pub resource: Resource,
    pub namespace: Namespace,
    pub name: String,
}

pub fn resource(kind: &str) -> Option<Resource> {
    Resource::all().find(|resource| resource.info().kind == kind)
}

/// Returns whether a resource has a page. Calls are limited to these, so that no page can read
/// Secrets or change roles.
pub fn has_page(resource: Resource) -> bool {
    const KINDS: [&str; 8] = [
        "Experiment",
        "Trial",
        "PipelineRun",
        "Pipeline",
        "RecurringRun",
        "InferenceService",
        "Notebook",
        "Tensorboard",
    ];
    resource.is_job() || KINDS.contains(&resource.info().kind)
}

/// Returns whether the caller may use `verb` on all objects of a kind in a namespace, or
/// cluster-wide if `namespace` is `None`.
pub fn is_allowed(caller: &Caller, verb: &str, kind: &str, namespace: Option<&Namespace>) -> bool {
    resource(kind).is_some_and(|resource| {
        AccessRequest { resource, name: "", subresource: "", verb, namespace }.is_allowed(caller)
    })
}

pub fn not_found(message: impl Into<String>) -> ApiStatus {
    ApiStatus::new(StatusReason::NotFound, message)
}

pub fn internal(error: impl ToString) -> ApiStatus {
    ApiStatus::new(StatusReason::InternalError, error.to_string())
}

impl Subject {
    pub fn from_query(query: &Query) -> Result<Self> {
        let text = |name| query.get(name).unwrap_or_default();
        Self::new(text("kind"), text("namespace"), text("name"))
    }

    pub fn new(kind: &str, namespace: &str, name: &str) -> Result<Self> {
        let resource = resource(kind).filter(|resource| has_page(*resource));
        Ok(Self {
            resource: resource
                .ok_or_else(|| not_found(format!("There are no pages for the kind {kind:?}.")))?,
            namespace: Namespace::new(namespace)
                .map_err(|_| not_found(format!("There is no namespace {namespace:?}.")))?,
            name: name.to_owned(),
        })
    }

    /// Returns the object of a kind that the query names, if the caller may read it. This is for
    /// the kinds that [`Self::new`] refuses so that no action can change them.
    pub fn for_reading(kind: &str, caller: &Caller, query: &Query) -> Result<Self> {
        let namespace = query.get("namespace").unwrap_or_default();
        let subject = Self {
            resource: resource(kind).ok_or_else(ApiStatus::no_such_resource)?,
            namespace: Namespace::new(namespace)
                .map_err(|_| not_found(format!("There is no namespace {namespace:?}.")))?,
            name: query.get("name").unwrap_or_default().to_owned(),
        };
        subject.require(caller, "get")?;
        Ok(subject)
    }

    /// Returns `None` if the object's kind has no page.
    pub fn of_object(key: &ObjectKey) -> Option<Self> {
        Self::new(Resource::stored_as(&key.resource)?.info().kind, &key.namespace, &key.name).ok()
    }

    pub fn kind(&self) -> &'static str {
        self.resource.info().kind
    }

    pub fn require(&self, caller: &Caller, verb: &str) -> Result<()> {
        let namespace = Some(&self.namespace);
        require(
            caller,
            AccessRequest {
                name: &self.name,
                ..AccessRequest::new(verb, self.resource, namespace)
            },
        )
    }

    pub fn require_logs(&self, caller: &Caller) -> Result<()> {
        let resource = resource("Pod").ok_or_else(ApiStatus::no_such_resource)?;
        require(
            caller,
            AccessRequest {
                subresource: "log",
                ..AccessRequest::new("get", resource, Some(&self.namespace))
            },
        )
    }

    /// Returns the write verbs that the caller may use on the subject.
    pub fn verbs(&self, caller: &Caller) -> Vec<&'static str> {
        ["create", "patch", "delete"]
            .into_iter()
            .filter(|verb| self.require(caller, verb).is_ok())
            .collect()
    }

    pub fn key(&self) -> ObjectKey {
        object_key(self.resource, self.namespace.as_str(), &self.name)
    }

    pub fn job<'s>(&self, state: &'s State) -> Result<&'s Job> {
        let name = JobName::for_lookup(&self.name).map_err(|_| self.missing())?;
        let key =
            JobKey { namespace: self.namespace.clone(), kind: JobKind(self.kind().into()), name };
        state.job_id(&key).and_then(|id| state.job(id)).ok_or_else(|| self.missing())
    }

    pub fn object<'s>(&self, state: &'s State) -> Result<&'s Object> {
        state.tables().objects.get(&self.key()).ok_or_else(|| self.missing())
    }

    /// Returns the fields from which the page builds a link to the subject.
    pub fn reference(&self) -> Value {
        json!({"kind": self.kind(), "namespace": self.namespace, "name": self.name})
    }

    pub fn missing(&self) -> ApiStatus {
        let Self { name, namespace, .. } = self;
        not_found(format!("{} {name:?} was not found in namespace \"{namespace}\".", self.kind()))
    }
}
