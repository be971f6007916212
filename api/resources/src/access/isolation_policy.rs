//! IsolationPolicy (`muster.dev/v1`): the namespaces whose jobs run only on nodes that isolate
//! users.

use muster_apimachinery::ResourceInfo;
use muster_model::Namespace;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{Flag, List, Text};
use crate::schema::{Object, used};

/// The name of the only object.
const NAME: &str = "cluster";

static SPEC: Object = Object {
    name: "IsolationPolicySpec",
    fields: &[used("allNamespaces", Flag), used("namespaces", List(&Text))],
};

pub(crate) struct IsolationPolicy;

impl Definition for IsolationPolicy {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "IsolationPolicy",
                plural: "isolationpolicies",
                singular: "isolationpolicy",
                ..ResourceInfo::CLUSTER
            },
            access: Access::AdminOnly,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, policy: &JsonCursor<'_>, findings: &mut Findings) {
        let name = policy.field("metadata").field("name");
        if name.text() != Some(NAME) {
            findings.not_supported(name.path(), name.text().unwrap_or_default(), &[NAME]);
        }
        for namespace in policy.field("spec").field("namespaces").items() {
            let text = namespace.text().unwrap_or_default();
            if let Err(error) = Namespace::new(text) {
                findings.invalid(namespace.path(), text, error.rule());
            }
        }
    }
}
