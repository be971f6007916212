//! Role (`rbac.authorization.k8s.io/v1`): permissions within a namespace.

use muster_apimachinery::{Column, ResourceInfo};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, InvalidName, Properties};
use crate::schema::Type::{self, List, Object as Obj, Text};
use crate::schema::{Field, Object, used};

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";
const TEXTS: Type = List(&Text);

static RULE: Object = Object {
    name: "PolicyRule",
    fields: &[
        used("verbs", TEXTS),
        used("apiGroups", TEXTS),
        used("resources", TEXTS),
        used("resourceNames", TEXTS),
        used("nonResourceURLs", TEXTS),
    ],
};

/// `rules`, which cluster roles have, too.
pub(crate) static RULES: Field = used("rules", List(&Obj(&RULE)));
static FIELDS: &[Field] = &[RULES];

pub(crate) static COLUMNS: &[Column] =
    &[Column::NAME, Column::at("Created At", "/metadata/creationTimestamp")];

pub(crate) struct Role;

impl Definition for Role {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: GROUP,
                kind: "Role",
                plural: "roles",
                singular: "role",
                ..ResourceInfo::NAMESPACED
            },
            access: Access::AdminOnly,
            columns: COLUMNS,
            fields: FIELDS,
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        check_name(name)
    }

    fn check(&self, role: &JsonCursor<'_>, findings: &mut Findings) {
        check_rules(role, findings);
    }
}

/// Names of roles and bindings may be those of users, such as `system:node`.
pub(crate) fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_segment = ![".", ".."].contains(&name) && !name.contains(['/', '%']);
    if is_segment { Ok(()) } else { Err(InvalidName::PathSegment) }
}

pub(crate) fn check_rules(role: &JsonCursor<'_>, findings: &mut Findings) {
    for rule in role.field("rules").items() {
        let verbs = rule.field("verbs");
        if verbs.items().next().is_none() {
            findings.required(verbs.path(), "verbs must contain at least one value");
        }
        if rule.field("nonResourceURLs").items().next().is_some() {
            continue;
        }
        for (name, noun) in [("apiGroups", "api group"), ("resources", "resource")] {
            let field = rule.field(name);
            if field.items().next().is_none() {
                let advice = format!("resource rules must supply at least one {noun}");
                findings.required(field.path(), advice);
            }
        }
    }
}
