//! RoleBinding (`rbac.authorization.k8s.io/v1`): grants a role within a namespace.

use muster_apimachinery::{Column, ResourceInfo};
use serde_json::Value;

use crate::access::role;
use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, InvalidName, Properties};
use crate::schema::Type::{List, Object as Obj, Text};
use crate::schema::{Field, Object, used};

static ROLE_REF: Object = Object {
    name: "RoleRef",
    fields: &[used("apiGroup", Text), used("kind", Text), used("name", Text)],
};
pub(crate) static SUBJECT: Object = Object {
    name: "Subject",
    fields: &[
        used("apiGroup", Text),
        used("kind", Text),
        used("name", Text),
        used("namespace", Text),
    ],
};

/// The fields and columns that are shared with ClusterRoleBinding.
pub(crate) static FIELDS: &[Field] =
    &[used("roleRef", Obj(&ROLE_REF)), used("subjects", List(&Obj(&SUBJECT)))];
pub(crate) static COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Role", |binding, _| {
        let text = |field: &str| binding["roleRef"][field].as_str().unwrap_or_default();
        format!("{}/{}", text("kind"), text("name")).into()
    }),
    Column::AGE,
    Column::text("Users", |binding, _| subjects(binding, "User")).wide(),
    Column::text("Groups", |binding, _| subjects(binding, "Group")).wide(),
    Column::text("ServiceAccounts", |binding, _| subjects(binding, "ServiceAccount")).wide(),
];

pub(crate) struct RoleBinding;

impl Definition for RoleBinding {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: role::GROUP,
                kind: "RoleBinding",
                plural: "rolebindings",
                singular: "rolebinding",
                ..ResourceInfo::NAMESPACED
            },
            access: Access::AdminOnly,
            columns: COLUMNS,
            fields: FIELDS,
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        role::check_name(name)
    }

    fn check(&self, binding: &JsonCursor<'_>, findings: &mut Findings) {
        check(binding, &["Role", "ClusterRole"], findings);
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        check_change(old, new, findings);
    }

    fn show(&self, binding: &mut Value, _: &ObjectView<'_>) {
        show(binding);
    }
}

/// Defaults `apiGroup` in the role reference and the subjects, because clients require it. A
/// ServiceAccount is in the core group.
pub(crate) fn show(binding: &mut Value) {
    let name_group = |reference: &mut Value| {
        let is_account = reference["kind"] == "ServiceAccount";
        if !is_account && let Some(reference) = reference.as_object_mut() {
            reference.entry("apiGroup").or_insert_with(|| role::GROUP.into());
        }
    };
    binding.get_mut("roleRef").into_iter().for_each(name_group);
    let subjects = binding.get_mut("subjects").and_then(Value::as_array_mut);
    subjects.into_iter().flatten().for_each(name_group);
}

/// Checks a binding to a role of one of these kinds.
pub(crate) fn check(binding: &JsonCursor<'_>, roles: &[&str], findings: &mut Findings) {
    let role = binding.field("roleRef");
    one_of(&role.field("kind"), roles, findings);
    if role.field("name").nonempty().is_none() {
        findings.required(role.field("name").path(), "name the role");
    }
    for subject in binding.field("subjects").items() {
        one_of(&subject.field("kind"), &["User", "Group", "ServiceAccount"], findings);
        if subject.field("name").nonempty().is_none() {
            findings.required(subject.field("name").path(), "name the subject");
        }
        let name = subject.field("name");
        match (subject.field("kind").text(), name.text()) {
            (Some("Group"), _) => check_group(&name, findings),
            (Some("User"), Some(user)) => check_address(user, &name, findings),
            _ => {}
        }
        let is_account = subject.field("kind").text() == Some("ServiceAccount");
        // In a RoleBinding, the account's namespace defaults to the binding's.
        let is_cluster_wide = !roles.contains(&"Role");
        if is_account && is_cluster_wide && subject.field("namespace").nonempty().is_none() {
            findings.required(
                subject.field("namespace").path(),
                "name the namespace of the service account",
            );
        }
    }
}

/// Warns about an e-mail address with capitals in `field`, because names are matched exactly.
pub(crate) fn check_address(user: &str, field: &JsonCursor<'_>, findings: &mut Findings) {
    let stored = user.to_ascii_lowercase();
    if user.contains('@') && stored != user {
        let advice = format!(
            "{user} matches no user, because addresses are stored in lower case; write {stored}"
        );
        findings.note(field.path(), advice);
    }
}

/// Warns about groups other than Kubernetes' `system:` groups, because users belong to no others.
pub(crate) fn check_group(name: &JsonCursor<'_>, findings: &mut Findings) {
    let Some(group) = name.text().filter(|group| !group.starts_with("system:")) else { return };
    if let Err(rule) = muster_model::check_group_name(group) {
        findings.note(name.path(), format!("this group can have no members: {rule}"));
    }
}

fn one_of(field: &JsonCursor<'_>, known: &[&str], findings: &mut Findings) {
    let given = field.text().unwrap_or_default();
    if !known.contains(&given) {
        findings.not_supported(field.path(), given, known);
    }
}

pub(crate) fn check_change(old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
    let role = new.field("roleRef");
    let is_other = |name| old.field("roleRef").field(name).text() != role.field(name).text();
    if is_other("kind") || is_other("name") {
        let advice = "cannot change roleRef; delete the binding and create it again";
        findings.forbidden(role.path(), advice);
    }
}

/// The subjects of a kind, as a list.
fn subjects(binding: &Value, kind: &str) -> Value {
    let entries = binding["subjects"].as_array().into_iter().flatten();
    let name = |subject: &Value| {
        let name = subject["name"].as_str().unwrap_or_default();
        subject["namespace"]
            .as_str()
            .map_or_else(|| name.into(), |namespace| format!("{namespace}/{name}"))
    };
    let names: Vec<String> = entries.filter(|subject| subject["kind"] == kind).map(name).collect();
    names.join(", ").into()
}
