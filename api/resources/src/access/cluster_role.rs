//! ClusterRole (`rbac.authorization.k8s.io/v1`): permissions that can be bound cluster-wide or in a
//! namespace.

use std::collections::BTreeSet;

use muster_apimachinery::ResourceInfo;
use serde_json::{Value, json};

use crate::access::role;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, InvalidName, Properties};
use crate::schema::Type::{Any, List, Object as Obj};
use crate::schema::{Field, Object, used};

static AGGREGATION: Object =
    Object { name: "AggregationRule", fields: &[used("clusterRoleSelectors", List(&Any))] };
static FIELDS: &[Field] = &[role::RULES, used("aggregationRule", Obj(&AGGREGATION))];

pub(crate) struct ClusterRole;

impl Definition for ClusterRole {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: role::GROUP,
                kind: "ClusterRole",
                plural: "clusterroles",
                singular: "clusterrole",
                ..ResourceInfo::CLUSTER
            },
            access: Access::AdminOnly,
            columns: role::COLUMNS,
            fields: FIELDS,
            keeps_shipped: true,
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        role::check_name(name)
    }

    fn check(&self, cluster_role: &JsonCursor<'_>, findings: &mut Findings) {
        role::check_rules(cluster_role, findings);
    }

    fn shipped(&self, resources: &[&dyn Definition]) -> Vec<Value> {
        let readable = resources
            .iter()
            .filter(|resource| resource.properties().access != Access::Confidential);
        let readable: BTreeSet<&str> = readable.map(|resource| resource.info().plural).collect();
        let role = |name: &str, resources: Value, verbs: &[&str]| {
            json!({
                "apiVersion": format!("{}/v1", role::GROUP),
                "kind": "ClusterRole",
                "metadata": {"name": name},
                "rules": [{"apiGroups": ["*"], "resources": resources, "verbs": verbs}],
            })
        };
        vec![
            role("cluster-admin", json!(["*"]), &["*"]),
            role("admin", json!(["*"]), &["*"]),
            role("edit", json!(["*"]), &["*"]),
            role("view", json!(readable), &["get", "list", "watch"]),
        ]
    }
}
