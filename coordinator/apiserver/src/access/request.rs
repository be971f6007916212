//! Authorizes operations on resources, in the same way for every API.

use muster_kinds::{Access, Resource};
use muster_model::{AccessRole, Namespace};
use tonic::Status;

use super::caller::Caller;
use super::rbac::Action;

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

impl AccessRequest<'_> {
    /// Returns the role that the operation needs. Viewers cannot read secrets, as with the `view`
    /// role of Kubernetes.
    fn required_role(self) -> AccessRole {
        let access = self.resource.access();
        let is_granting = access == Access::AdminOnly || self.subresource == "token";
        match self.verb {
            _ if is_granting => AccessRole::Admin,
            "get" | "list" | "watch" if access != Access::Confidential => AccessRole::Viewer,
            // Only cluster admins can change cluster-scoped objects.
            _ if !self.resource.info().namespaced => AccessRole::Admin,
            _ => AccessRole::Editor,
        }
    }

    /// Returns whether one of the caller's roles or RBAC rules allows the operation.
    #[must_use]
    pub fn is_allowed(self, caller: &Caller) -> bool {
        let (info, role) = (self.resource.info(), self.required_role());
        if caller.require(role, self.namespace, self.verb).is_ok() {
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
            namespace: self.namespace,
        };
        // Rules cannot grant the right to grant permissions.
        let is_reserved =
            role == AccessRole::Admin && info.namespaced || info.group == super::RBAC_GROUP;
        !is_reserved && caller.is_allowed(action)
    }

    /// Requires permission for a gRPC request.
    ///
    /// # Errors
    /// A `PermissionDenied` status that names the missing role.
    pub fn require(self, caller: &Caller) -> Result<(), Status> {
        if self.is_allowed(caller) {
            return Ok(());
        }
        let operation = format!("{} {}", self.verb, self.resource.info().plural);
        caller.require(self.required_role(), self.namespace, &operation)
    }
}
