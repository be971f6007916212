//! Profile (`kubeflow.org/v1` and `v1beta1`): a team's namespace with its roles, quota and queue.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::{Namespace, OPERATOR_USER, PersonName};
use serde::{Deserialize, Serialize};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::queues::resource_quota;
use crate::resource::{Access, Definition, InvalidName, Properties};
use crate::schema::Type::{Any, List, Object as Obj};
use crate::schema::{Object, used};
use crate::status::{Condition, ResourceStatus};

static SPEC: Object = Object {
    name: "ProfileSpec",
    fields: &[
        used("owner", Obj(&crate::access::role_binding::SUBJECT)),
        used("resourceQuotaSpec", Obj(&resource_quota::SPEC)),
        used("plugins", List(&Any)),
    ],
};

/// The `status` of a Profile.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProfileStatus {
    /// One condition, once the controller has acted.
    pub conditions: Vec<Condition<ProfileCondition>>,
    /// The `metadata.generation` that the controller last acted on.
    pub observed_generation: u64,
}

impl ResourceStatus for ProfileStatus {}

/// Whether all parts of a team exist, in Kubeflow's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProfileCondition {
    Successful,
    Failed,
}

impl ProfileCondition {
    /// Returns the name of the type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Successful => "Successful",
            Self::Failed => "Failed",
        }
    }
}

pub(crate) struct Profile {
    pub(crate) version: &'static str,
}

impl Definition for Profile {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "kubeflow.org",
                version: self.version,
                kind: "Profile",
                plural: "profiles",
                singular: "profile",
                subresources: &[Subresource::STATUS],
                ..ResourceInfo::CLUSTER
            },
            // A profile makes its owner an admin of a namespace.
            access: Access::AdminOnly,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Owner", "/spec/owner/name"),
                    Column::at("Status", "/status/conditions/0/type"),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        Namespace::new(name).map(drop).map_err(InvalidName::Dns)
    }

    fn check(&self, profile: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = profile.field("spec");
        check_owner(&spec.field("owner"), findings);
        for (name, limit) in spec.field("resourceQuotaSpec").field("hard").entries() {
            if resource_quota::is_quota_key(name) {
                resource_quota::check_limit(name, &limit, findings);
            } else {
                // Profiles often limit claims or services as well, which must not keep a team from
                // being created.
                findings
                    .note(limit.path(), format!("has no effect; {}", resource_quota::KNOWN_KEYS));
            }
        }
        for plugin in spec.field("plugins").items() {
            let warning = "has no effect; give jobs their cloud credentials in a Secret";
            findings.note(plugin.path(), warning);
        }
    }
}

fn check_owner(owner: &JsonCursor<'_>, findings: &mut Findings) {
    let kind = owner.field("kind");
    let name = owner.field("name");
    let kinds = ["User", "Group", "ServiceAccount"];
    let given = kind.text().unwrap_or("User");
    if !kinds.contains(&given) {
        findings.not_supported(kind.path(), given, &kinds);
    }
    match name.nonempty() {
        None => findings.required(name.path(), "name the user who owns the team"),
        // The operator takes the place of an owner who is removed.
        Some(user) if given == "User" && user != OPERATOR_USER => {
            if let Err(rule) = PersonName::new(user) {
                findings.note(name.path(), format!("nobody can log in with this name: {rule}"));
            }
            crate::access::role_binding::check_address(user, &name, findings);
        }
        Some(_) if given == "Group" => crate::access::role_binding::check_group(&name, findings),
        Some(_) => {}
    }
}
