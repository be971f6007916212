//! Namespace (`v1`).

use muster_apimachinery::{Column, ResourceInfo, Verb};
use muster_model::Namespace as Name;
use muster_model::ObjectMeta;
use muster_model::annotations::Scope;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::object::ObjectView;
use crate::resource::{Definition, InvalidName, Properties};
use crate::schema::{Type::Any, descriptive};
use crate::source::Source;
use crate::status::{Condition, ResourceStatus};

/// The `status` of a Namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NamespaceStatus {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition<NamespaceCondition>>,
    /// It is not stored, but added when the namespace is shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<NamespacePhase>,
}

impl ResourceStatus for NamespaceStatus {}

/// What a condition of a namespace is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceCondition {
    /// Finalizers of its objects delay the deletion.
    NamespaceFinalizersRemaining,
}

/// Whether a namespace is being deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespacePhase {
    Active,
    Terminating,
}

pub(crate) struct Namespace;

impl Definition for Namespace {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Namespace",
                plural: "namespaces",
                singular: "namespace",
                short_names: &["ns"],
                // All but `deletecollection`: nobody wants to lose all namespaces at once.
                verbs: &[
                    Verb::Create,
                    Verb::Delete,
                    Verb::Get,
                    Verb::List,
                    Verb::Patch,
                    Verb::Update,
                    Verb::Watch,
                ],
                ..ResourceInfo::CLUSTER
            },
            source: Source::Namespaces,
            columns: const { &[Column::NAME, Column::at("Status", "/status/phase"), Column::AGE] },
            fields: const { &[descriptive("spec", Any)] },
            annotation_scopes: &[Scope::Namespace],
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        Name::new(name).map(drop).map_err(InvalidName::Dns)
    }

    fn normalize(&self, namespace: &mut Value) {
        if let Some(fields) = namespace.as_object_mut() {
            fields.shift_remove("spec");
        }
    }

    fn show(&self, namespace: &mut Value, view: &ObjectView<'_>) {
        let name = namespace.name().to_owned();
        namespace.set_label("kubernetes.io/metadata.name", name);
        namespace["spec"] = json!({"finalizers": ["kubernetes"]});

        // An unreadable status is shown as it is stored, so that clients report it.
        let Ok(mut status) = NamespaceStatus::of(namespace) else { return };
        status.phase = Some(match view.deleting {
            Some(_) => NamespacePhase::Terminating,
            None => NamespacePhase::Active,
        });
        namespace["status"] = json!(status);
    }
}
