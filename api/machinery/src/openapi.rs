//! The minimal OpenAPI documents that clients need. Without them, `kubectl` refuses to create
//! objects from a file.
//!
//! Version 3 declares that each kind's PATCH supports `fieldValidation`, so that clients leave
//! validation to the server. Version 2 has no definitions; clients accept it for everything that
//! they do not find in version 3.

use serde_json::{Map, Value, json};

use crate::resource::{ResourceInfo, Verb};

/// The content type of the version 2 document. Clients request it with an `@` in place of one of
/// the dots.
pub const OPENAPI_V2: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The document of version 2 in protobuf: `swagger: "2.0"`,
/// `info: {title: "muster", version: "v1"}` (`github.com/google/gnostic-models/openapiv2`: fields 1
/// and 2 of Document, 1 and 2 of Info).
pub fn openapi_v2() -> Vec<u8> {
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).expect("the texts below are short");
        [&[number << 3 | 2, length][..], content].concat()
    }
    let info = [field(1, b"muster"), field(2, b"v1")].concat();
    [field(1, b"2.0"), field(2, &info)].concat()
}

/// Returns the path of the document for a resource's group and version.
fn path_of(resource: &ResourceInfo) -> String {
    if resource.group.is_empty() {
        format!("api/{}", resource.version)
    } else {
        format!("apis/{}/{}", resource.group, resource.version)
    }
}

/// Returns the prefix of the schema names of a group and version.
pub fn schema_prefix(group: &str, version: &str) -> String {
    let group = if group.is_empty() { "core" } else { group };
    format!("dev.muster.{}.{version}", group.replace(['.', '-'], "_"))
}

/// Returns the response to `GET /openapi/v3`. `hash` must change whenever the documents do, because
/// clients cache them by it.
pub fn openapi_v3_root(resources: &[ResourceInfo], hash: &str) -> Value {
    let mut paths = Map::new();
    for resource in resources {
        let path = path_of(resource);
        let url = json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}")});
        paths.entry(path).or_insert(url);
    }
    json!({"paths": paths})
}

/// Returns the document of a group and version, or `None` if there is none. `types` returns the
/// schemas of a kind and of the types that it refers to, keyed by their names without the
/// [`schema_prefix`].
pub fn openapi_v3(
    resources: &[ResourceInfo],
    group: &str,
    version: &str,
    types: impl Fn(&ResourceInfo, &str) -> Map<String, Value>,
) -> Option<Value> {
    let prefix = schema_prefix(group, version);
    let mut paths = Map::new();
    let mut schemas = Map::new();
    let found =
        resources.iter().filter(|resource| resource.group == group && resource.version == version);
    for resource in found {
        let kind = json!({"group": group, "version": version, "kind": resource.kind});
        let scope = if resource.namespaced { "/namespaces/{namespace}" } else { "" };
        let path = format!("/{}{scope}/{}/{{name}}", path_of(resource), resource.plural);
        let ok = json!({"200": {"description": "OK"}});
        let mut operations = Map::new();
        operations.insert("get".into(), json!({
            "responses": ok, "x-kubernetes-action": "get", "x-kubernetes-group-version-kind": kind,
        }));

        let is_writable =
            resource.verbs.contains(&Verb::Create) || resource.verbs.contains(&Verb::Patch);
        if is_writable {
            let text = json!({"type": "string", "uniqueItems": true});
            let parameter = |name: &str| json!({"name": name, "in": "query", "schema": text});
            let body = json!({"schema": {"type": "object"}});
            operations.insert(
                "patch".into(),
                json!({
                    "parameters": [parameter("fieldValidation"), parameter("dryRun")],
                    "requestBody": {"content": {
                        "application/json-patch+json": body,
                        "application/merge-patch+json": body,
                    }},
                    "responses": ok,
                    "x-kubernetes-action": "patch",
                    "x-kubernetes-group-version-kind": kind,
                }),
            );
        }

        paths.insert(path, operations.into());
        for (name, schema) in types(resource, &prefix) {
            schemas.entry(format!("{prefix}.{name}")).or_insert(schema);
        }

        let kind_schema = schemas.entry(format!("{prefix}.{}", resource.kind));
        let kind_schema = kind_schema.or_insert_with(
            || json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        );
        kind_schema["x-kubernetes-group-version-kind"] = json!([kind]);
    }

    (!paths.is_empty()).then(|| {
        json!({
            "openapi": "3.0.0",
            "info": {"title": "Muster", "version": version},
            "paths": paths,
            "components": {"schemas": schemas},
        })
    })
}
