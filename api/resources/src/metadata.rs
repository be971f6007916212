//! Validates `metadata` (name, namespace, labels, owners) and builds the stored form of an object.

use std::collections::BTreeMap;

use muster_apimachinery::ResourceInfo;
use muster_model::annotations::{InvalidAnnotation, PodOptions, Scope, canonical};
use muster_model::{Namespace, ObjectMeta, Problem};
use serde_json::{Map, Value};

use crate::admission::AdmitContext;
use crate::annotations;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::syntax::{LABEL_KEY, LABEL_VALUE, is_label_key, is_label_value};
use crate::resource::Definition;
use crate::schema::{self, core::METADATA};

/// How much of a `generateName` is kept, so that the whole name is a DNS label (63) with the
/// suffix (5), as in `k8s.io/apiserver/pkg/storage/names`.
const MAX_GENERATED_PREFIX_LEN: usize = 58;

/// Maximum total size of an object's annotations (`k8s.io/apimachinery`).
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;

/// Server-managed fields, which are not stored with the manifest.
pub(crate) const SERVER_FIELDS: [&str; 9] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
    "clusterName",
];

/// The metadata of an object.
#[derive(Debug)]
pub(crate) struct Metadata {
    /// The name. If it is missing or invalid, an error was reported.
    pub(crate) name: String,
    /// `None` for cluster-scoped objects, and if the namespace is invalid.
    pub(crate) namespace: Option<Namespace>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    /// The stored form: with name and namespace, without server-managed fields.
    stored: Map<String, Value>,
}

/// Reads `metadata`.
pub(crate) fn read(
    node: &JsonCursor<'_>,
    definition: &dyn Definition,
    context: &AdmitContext,
    findings: &mut Findings,
) -> Metadata {
    if let Some(value) = node.value() {
        schema::check(value, &METADATA, node.path(), findings);
    }

    let name = name_of(node, context, findings).unwrap_or_default();
    if !name.is_empty()
        && let Err(error) = definition.check_name(&name)
    {
        findings.invalid(node.field("name").path(), name.as_str(), error.to_string());
    }

    let namespace = match node.field("namespace").nonempty() {
        _ if !definition.info().namespaced => None,
        None => Some(context.namespace.clone()),
        Some(given) => Namespace::new(given)
            .map_err(|error| findings.invalid(node.field("namespace").path(), given, error.rule()))
            .ok(),
    };

    check_labels(&node.field("labels"), findings);
    check_annotations(node, definition.properties().annotation_scopes, findings);
    check_owners(&node.field("ownerReferences"), findings);
    Metadata {
        stored: stored(node, &name, namespace.as_ref()),
        name,
        namespace,
        labels: node.field("labels").text_map(),
        annotations: node.field("annotations").text_map(),
    }
}

/// Describes a stored object for messages: `Kind namespace/name`.
pub(crate) fn describe(stored: &Value) -> String {
    let kind = stored["kind"].as_str().unwrap_or_default();
    match stored.namespace() {
        Some(namespace) => format!("{kind} {namespace}/{}", stored.name()),
        None => format!("{kind} {}", stored.name()),
    }
}

fn name_of(
    node: &JsonCursor<'_>,
    context: &AdmitContext,
    findings: &mut Findings,
) -> Option<String> {
    if let Some(name) = node.field("name").nonempty() {
        return Some(name.to_owned());
    }
    if let Some(prefix) = node.field("generateName").nonempty() {
        let kept: String = prefix.chars().take(MAX_GENERATED_PREFIX_LEN).collect();
        return Some(kept + &context.name_suffix);
    }
    // The schema check has already reported a name of the wrong type.
    if node.field("name").text().is_some() || !node.field("name").is_set() {
        findings.required(
            node.field("name").path(),
            "give it a name, or a prefix in metadata.generateName",
        );
    }
    None
}

fn stored(node: &JsonCursor<'_>, name: &str, namespace: Option<&Namespace>) -> Map<String, Value> {
    // Name and namespace first, so that a stored manifest reads like a written one.
    let mut stored = Map::new();
    stored.insert("name".into(), name.into());
    if let Some(namespace) = namespace {
        stored.insert("namespace".into(), namespace.as_str().into());
    }
    for (key, entry) in node.entries() {
        let is_user_field = !SERVER_FIELDS.contains(&key) && key != "namespace";
        // Drop empty values such as `annotations: {}`, which `kubectl diff` would show.
        let is_nonempty = |value: &&Value| match value {
            Value::Object(fields) => !fields.is_empty(),
            Value::Array(items) => !items.is_empty(),
            _ => true,
        };
        if let (true, Some(value)) = (is_user_field, entry.value().filter(is_nonempty)) {
            stored.entry(key).or_insert_with(|| value.clone());
        }
    }
    stored
}

impl Metadata {
    /// Returns the stored form of a manifest: in its author's field order, with clean metadata and
    /// no status.
    pub(crate) fn manifest(self, info: &ResourceInfo, manifest: &Value) -> Value {
        let mut stored = Map::new();
        stored.insert("apiVersion".into(), info.api_version().into());
        stored.insert("kind".into(), info.kind.into());
        stored.insert("metadata".into(), Value::Object(self.stored));
        for (key, value) in manifest.as_object().into_iter().flatten() {
            if key != "status" {
                stored.entry(key.as_str()).or_insert_with(|| value.clone());
            }
        }
        Value::Object(stored)
    }
}

/// Requires complete owner references; otherwise the owner could never be found.
fn check_owners(owners: &JsonCursor<'_>, findings: &mut Findings) {
    for owner in owners.items() {
        for field in ["apiVersion", "kind", "name", "uid"] {
            let field = owner.field(field);
            if field.nonempty().is_none() && field.value().is_none_or(Value::is_string) {
                findings.required(field.path(), "needed to identify the owner");
            }
        }
    }
}

/// Checks keys and values of labels, or of a node selector.
pub(crate) fn check_labels(labels: &JsonCursor<'_>, findings: &mut Findings) {
    for (key, value) in labels.entries() {
        if !is_label_key(key) {
            findings.invalid(value.path(), key, LABEL_KEY);
        }
        if let Some(text) = value.text().filter(|text| !is_label_value(text)) {
            findings.invalid(value.path(), text, LABEL_VALUE);
        }
    }
}

/// Checks the annotations in `metadata`: their keys, their size, and those that Muster defines.
pub(crate) fn check_annotations(
    metadata: &JsonCursor<'_>,
    scopes: &[Scope],
    findings: &mut Findings,
) {
    annotations::check(metadata, scopes, findings);
    let annotations = metadata.field("annotations");
    let mut size = 0;
    for (key, value) in annotations.entries() {
        size += key.len() + value.text().map_or(0, str::len);
        if !is_label_key(&key.to_ascii_lowercase()) {
            findings.invalid(value.path(), key, LABEL_KEY);
        }
    }
    let lighthouse = PodOptions::new(&canonical(annotations.text_map())).lighthouse();
    if let Err(InvalidAnnotation { key, value, problem }) = lighthouse {
        findings.invalid(annotations.field(&key).path(), value, problem.to_string());
    }
    if size > MAX_ANNOTATIONS_BYTES {
        let limit = MAX_ANNOTATIONS_BYTES as u64;
        let advice = "bytes in all annotations together";
        findings.error(annotations.path(), Problem::TooLong { limit }, advice);
    }
}
