//! Authorizes operations on resources, in the same way for every API.

use muster_kinds::{Access, Resource, Source, TRAINER_INFO_NAME, TRAINER_INFO_NAMESPACE};
use muster_model::{AccessRole, Namespace};
use tonic::Status;

use super::caller::Caller;
use super::rbac::Action;
use crate::audit;

/// An operation for which a caller needs permission.
#[derive(Debug, Clone, Copy)]
pub struct AccessRequest<'w> {
    pub resource: Resource,
    /// The name of the object. Empty if the operation is not about a single object.
    pub name: &'w str,
    /// A subresource such as `log`, or empty.
    pub subresource: &'w str,
    /// A Kubernetes verb such as `get` or `create`.
    pub verb: &'w str,
    /// `None` for all namespaces and for cluster-scoped resources.
    pub namespace: Option<&'w Namespace>,
}

impl<'w> AccessRequest<'w> {
    /// Returns an operation that is about neither a single object nor a subresource.
    pub fn new(verb: &'w str, resource: Resource, namespace: Option<&'w Namespace>) -> Self {
        Self { resource, name: "", subresource: "", verb, namespace }
    }

    fn is_read(self) -> bool {
        matches!(self.verb, "get" | "list" | "watch")
    }

    /// Whether any role allows the operation, in whichever namespace.
    fn is_public(self) -> bool {
        let is_trainer_info = self.verb == "get"
            && self.name == TRAINER_INFO_NAME
            && self.namespace.map(Namespace::as_str) == Some(TRAINER_INFO_NAMESPACE)
            && self.resource.info().plural == "configmaps";
        is_trainer_info || (self.is_read() && self.resource.access() == Access::Public)
    }

    /// Whether the operation concerns who may do what.
    fn is_granting(self) -> bool {
        self.resource.access() == Access::AdminOnly || self.subresource == "token"
    }

    /// Returns the namespace in which the caller needs the role or rule. Limits need it in the
    /// whole cluster, because the admin of a namespace can grant any role and rule there.
    fn scope(self) -> Option<&'w Namespace> {
        let is_cluster_matter =
            self.resource.access() == Access::Limiting || !self.resource.info().namespaced;
        if self.is_read() || !is_cluster_matter { self.namespace } else { None }
    }

    /// Returns the role that the operation needs. Viewers cannot read secrets, as with the `view`
    /// role of Kubernetes.
    fn required_role(self) -> AccessRole {
        let access = self.resource.access();
        match access {
            _ if self.is_granting() => AccessRole::Admin,
            Access::Confidential if self.is_read() => AccessRole::Editor,
            _ if self.is_read() => AccessRole::Viewer,
            Access::Limiting => AccessRole::Admin,
            _ if !self.resource.info().namespaced => AccessRole::Admin,
            _ => AccessRole::Editor,
        }
    }

    /// Returns whether one of the caller's roles or RBAC rules allows the operation.
    pub fn is_allowed(self, caller: &Caller) -> bool {
        let info = self.resource.info();
        let role = self.required_role();
        if caller.has_role(role, self.scope()) || (self.is_public() && caller.has_any_role()) {
            return true;
        }
        let reads_nodes = self.is_read() && info.plural == "nodes" && self.subresource.is_empty();
        if reads_nodes && caller.notebook().is_some_and(|notebook| notebook.reads_nodes) {
            return true;
        }
        let path = match self.subresource {
            "" => info.plural.to_owned(),
            subresource => format!("{}/{subresource}", info.plural),
        };
        let action = Action {
            verb: self.verb,
            group: info.group,
            resource: &path,
            name: self.name,
            namespace: self.scope(),
        };
        // Rules cannot grant the right to grant permissions.
        let is_review = self.resource.source() == Source::Reviews;
        let is_reserved = self.is_granting() && (info.namespaced || !is_review);
        !is_reserved && caller.is_allowed(action)
    }

    /// Like [`Self::is_allowed`], for the operation that a request is about: the audit log names
    /// its object.
    pub(crate) fn authorize(self, caller: &Caller) -> bool {
        let is_allowed = self.is_allowed(caller);
        if !is_allowed || audit::is_change() {
            let namespace = self.namespace.map_or("", Namespace::as_str);
            audit::object(&self.resource.info().qualified(), namespace, self.name);
        }
        is_allowed
    }

    /// Requires permission for a gRPC request.
    ///
    /// # Errors
    /// A `PermissionDenied` status that names the missing role.
    pub fn require(self, caller: &Caller) -> Result<(), Status> {
        if self.authorize(caller) {
            return Ok(());
        }
        let operation = format!("{} {}", self.verb, self.resource.info().plural);
        caller.require(self.required_role(), self.scope(), &operation)
    }
}
