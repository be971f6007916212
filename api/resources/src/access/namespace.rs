//! Namespace (`v1`).

use muster_apimachinery::{Column, ResourceInfo, Verb};
use muster_model::Namespace as Name;
use muster_model::annotations::Scope;
use serde_json::{Value, json};

use crate::object::ObjectView;
use crate::resource::{Definition, InvalidName, Source};
use crate::schema::{Field, Type::Any, descriptive};

pub(crate) struct Namespace;

impl Definition for Namespace {
    fn info(&self) -> ResourceInfo {
        ResourceInfo {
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
        }
    }

    fn source(&self) -> Source {
        Source::Namespaces
    }

    fn annotation_scopes(&self) -> &'static [Scope] {
        &[Scope::Namespace]
    }

    fn columns(&self) -> &'static [Column] {
        const { &[Column::NAME, Column::at("Status", "/status/phase"), Column::AGE] }
    }

    fn fields(&self) -> &'static [Field] {
        const { &[descriptive("spec", Any)] }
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
        let name = namespace["metadata"]["name"].clone();
        namespace["metadata"]["labels"]["kubernetes.io/metadata.name"] = name;
        namespace["spec"] = json!({"finalizers": ["kubernetes"]});
        let phase = if view.deleting.is_some() { "Terminating" } else { "Active" };
        // Keep the conditions that a controller has written.
        namespace["status"]["phase"] = phase.into();
    }
}
