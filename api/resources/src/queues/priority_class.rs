//! PriorityClass (`scheduling.k8s.io/v1`).

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::{ALLOWED_NAMESPACES, ALLOWED_USERS, Scope};
use muster_model::queues;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::{
    Type::{Flag, Int32, Text},
    used,
};

/// The highest priority of a user-defined class, as in Kubernetes.
const MAX_USER_PRIORITY: i64 = 1_000_000_000;

pub(crate) struct PriorityClass;

impl Definition for PriorityClass {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "scheduling.k8s.io",
                kind: "PriorityClass",
                plural: "priorityclasses",
                singular: "priorityclass",
                short_names: &["pc"],
                ..ResourceInfo::CLUSTER
            },
            access: Access::Public,
            columns: const {
                &[
                    Column::NAME,
                    Column::integer("Value", |class, _| class["value"].clone()),
                    Column::text("Global-Default", |class, _| {
                        (class["globalDefault"] == true).to_string().into()
                    }),
                    Column::AGE,
                    Column::text("PreemptionPolicy", |class, _| {
                        class["preemptionPolicy"].as_str().unwrap_or("PreemptLowerPriority").into()
                    }),
                ]
            },
            fields: const {
                &[
                    used("value", Int32),
                    used("globalDefault", Flag),
                    used("description", Text),
                    used("preemptionPolicy", Text),
                ]
            },
            annotation_scopes: &[Scope::PriorityClass],
            ..Properties::DEFAULT
        }
    }

    fn check(&self, class: &JsonCursor<'_>, findings: &mut Findings) {
        let name = class.field("metadata").field("name");
        if name.text().is_some_and(|name| name.starts_with("system-")) {
            findings.forbidden(
                name.path(),
                "names that begin with system- are reserved for system use",
            );
        }
        check_users(class, findings);
        let policy = class.field("preemptionPolicy");
        let known = ["PreemptLowerPriority", "Never"];
        if let Some(name) = policy.nonempty().filter(|name| !known.contains(name)) {
            findings.unusable(policy.path(), name, "use PreemptLowerPriority or Never");
        }
        let value = class.field("value");
        match value.int() {
            None if !value.is_set() => {
                findings.required(value.path(), "set the priority of pods in this class")
            }
            Some(given) if given > MAX_USER_PRIORITY => {
                findings.invalid(
                    value.path(),
                    given,
                    format!("must be at most {MAX_USER_PRIORITY}"),
                );
            }
            _ => {}
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        for field in ["value", "preemptionPolicy"] {
            if old.field(field).value() != new.field(field).value() {
                findings.forbidden(new.field(field).path(), "may not be changed in an update");
            }
        }
    }
}

pub(super) fn check_users(class: &JsonCursor<'_>, findings: &mut Findings) {
    let list = class.field("metadata").field("annotations").field(ALLOWED_USERS);
    for user in &read(class).users {
        crate::access::role_binding::check_address(user, &list, findings);
    }
}

/// Reads a PriorityClass or a WorkloadPriorityClass.
pub(crate) fn read(class: &JsonCursor<'_>) -> queues::PriorityClass {
    let names = |key: &str| {
        let list = class.field("metadata").field("annotations").field(key).text();
        let names = list.unwrap_or_default().split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
    };
    queues::PriorityClass {
        value: class.field("value").int().and_then(|value| value.try_into().ok()).unwrap_or(0),
        is_global_default: class.field("globalDefault").flag(),
        never_preempts: class.field("preemptionPolicy").text() == Some("Never"),
        users: names(ALLOWED_USERS),
        namespaces: names(ALLOWED_NAMESPACES),
    }
}
