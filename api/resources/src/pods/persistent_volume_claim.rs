//! PersistentVolumeClaim (`v1`): a directory that jobs share.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::annotations::Scope;
use serde_json::{Value, json};

use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, List, Map, Object as Obj, Quantity, Text};
use crate::schema::{
    Object, ignored, ignored_unless, ignored_with_advice, quantity, unsupported, used,
};

const OWN_DIRECTORY: &str = "a claim is a directory of its own name";
const COPY_ADVICE: &str = "copy the files there with a job";

static SPEC: Object = Object {
    name: "PersistentVolumeClaimSpec",
    fields: &[
        used("accessModes", List(&Text)),
        used("resources", Obj(&RESOURCES)),
        ignored_with_advice(
            "storageClassName",
            Text,
            "a claim is a directory below the agent's --claims-dir",
        ),
        ignored("volumeAttributesClassName", Text),
        ignored_unless("volumeMode", Text, &["Filesystem"]),
        ignored_with_advice("selector", Any, OWN_DIRECTORY),
        ignored_with_advice("volumeName", Text, OWN_DIRECTORY),
        unsupported("dataSource", Any, COPY_ADVICE),
        unsupported("dataSourceRef", Any, COPY_ADVICE),
    ],
};

static RESOURCES: Object = Object {
    name: "VolumeResourceRequirements",
    fields: &[used("requests", Map(&Quantity)), ignored("limits", Map(&Quantity))],
};

/// The fields of `spec` that cannot change.
const IMMUTABLE_FIELDS: [&str; 5] =
    ["accessModes", "selector", "storageClassName", "volumeMode", "volumeName"];

/// The access modes and their abbreviations in tables.
const MODES: [(&str, &str); 4] = [
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];

pub(crate) struct PersistentVolumeClaim;

impl Definition for PersistentVolumeClaim {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "PersistentVolumeClaim",
                plural: "persistentvolumeclaims",
                singular: "persistentvolumeclaim",
                short_names: &["pvc"],
                subresources: &[Subresource::STATUS],
                ..ResourceInfo::NAMESPACED
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Status", "/status/phase"),
                    Column::at("Volume", "/spec/volumeName"),
                    Column::at("Capacity", "/status/capacity/storage"),
                    Column::text("Access Modes", |claim, _| access_modes(claim).into()),
                    Column::at("StorageClass", "/spec/storageClassName"),
                    Column::text("VolumeAttributesClass", |_, _| "<unset>".into()),
                    Column::AGE,
                    Column::text("VolumeMode", |_, _| "Filesystem".into()).wide(),
                ]
            },
            spec: Some(&SPEC),
            annotation_scopes: &[Scope::Claim],
            ..Properties::DEFAULT
        }
    }

    fn check(&self, claim: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = claim.field("spec");
        if !spec.is_set() {
            return findings.required(spec.path(), "say how the claim is to be used");
        }

        let modes = spec.field("accessModes");
        if modes.items().next().is_none() {
            findings.required(modes.path(), "name at least one, such as ReadWriteMany");
        }

        let known = MODES.map(|(mode, _)| mode);
        for mode in modes.items() {
            if let Some(text) = mode.text().filter(|text| !known.contains(text)) {
                findings.not_supported(mode.path(), text, &known);
            }
        }

        let storage = spec.field("resources").field("requests").field("storage");
        match storage.value().map(quantity) {
            None => {
                findings.required(storage.path(), "say how much storage it needs, such as 10Gi")
            }
            Some(Ok(amount)) if amount.is_negative() || amount.units() == Some(0) => {
                let value = storage.value().cloned().unwrap_or_default();
                findings.invalid(storage.path(), value, "must be greater than 0");
            }
            Some(_) => {}
        }

        let mode = spec.field("volumeMode");
        if let Some(text) = mode.nonempty().filter(|text| *text != "Filesystem") {
            findings.not_supported(mode.path(), text, &["Filesystem"]);
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        let before = old.field("spec");
        let after = new.field("spec");
        for field in IMMUTABLE_FIELDS {
            if before.field(field).value() != after.field(field).value() {
                let advice = "only resources.requests of a claim can change";
                findings.forbidden(after.field(field).path(), advice);
            }
        }
    }

    /// A claim is bound from the start, because its directory is created on first use.
    fn show(&self, claim: &mut Value, _: &ObjectView<'_>) {
        claim["status"] = json!({
            "phase": "Bound",
            "accessModes": claim["spec"]["accessModes"],
            "capacity": {"storage": claim["spec"]["resources"]["requests"]["storage"]},
        });
    }
}

fn access_modes(claim: &Value) -> String {
    let modes = claim["status"]["accessModes"].as_array().into_iter().flatten();
    let short = |mode: &Value| MODES.iter().find(|(name, _)| mode == name).map(|(_, short)| *short);
    modes.filter_map(short).collect::<Vec<_>>().join(",")
}
