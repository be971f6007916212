//! ClusterRoleBinding (`rbac.authorization.k8s.io/v1`): grants a role in all namespaces.

use muster_apimachinery::ResourceInfo;
use serde_json::Value;

use crate::access::role;
use crate::access::role_binding;
use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, InvalidName, Properties};

pub(crate) struct ClusterRoleBinding;

impl Definition for ClusterRoleBinding {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: role::GROUP,
                kind: "ClusterRoleBinding",
                plural: "clusterrolebindings",
                singular: "clusterrolebinding",
                ..ResourceInfo::CLUSTER
            },
            access: Access::AdminOnly,
            columns: role_binding::COLUMNS,
            fields: role_binding::FIELDS,
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        role::check_name(name)
    }

    fn check(&self, binding: &JsonCursor<'_>, findings: &mut Findings) {
        role_binding::check(binding, &["ClusterRole"], findings);
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        role_binding::check_change(old, new, findings);
    }

    fn show(&self, binding: &mut Value, _: &ObjectView<'_>) {
        role_binding::show(binding);
    }
}
