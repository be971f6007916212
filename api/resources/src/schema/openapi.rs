//! Converts the schema tables to OpenAPI v3 for `kubectl explain`. Descriptions mark the fields
//! that Muster does not act on.

use serde_json::{Map, Value, json};

use super::core::METADATA;
use super::{Field, Object, Support, Type, used};
use muster_apimachinery::ResourceInfo;

/// The types of a resource with these fields, its own first. References are
/// `#/components/schemas/PREFIX.NAME`.
pub(crate) fn schemas(
    info: &ResourceInfo,
    spec: Option<&'static Object>,
    fields: &[Field],
    prefix: &str,
) -> Map<String, Value> {
    let api_version = format!("Always {}.", info.api_version());
    let mut top_level = Map::new();
    top_level.insert("apiVersion".into(), json!({"type": "string", "description": api_version}));
    top_level.insert(
        "kind".into(),
        json!({"type": "string", "description": format!("Always {}.", info.kind)}),
    );

    let mut pending = Vec::new();
    let spec = spec.map(|spec| used("spec", Type::Object(spec)));
    for field in [used("metadata", Type::Object(&METADATA))].iter().chain(&spec).chain(fields) {
        top_level.insert(
            field.name.into(),
            with_description(field, schema(field.kind, prefix, &mut pending)),
        );
    }

    if info.subresource("status").is_some() {
        let status = json!({
            "type": "object",
            "description": "The current state; written by Muster.",
            "x-kubernetes-preserve-unknown-fields": true,
        });
        top_level.insert("status".into(), status);
    }

    let mut found = Map::new();
    found.insert(info.kind.into(), json!({"type": "object", "properties": top_level}));
    while let Some(object) = pending.pop() {
        if found.contains_key(object.name) {
            continue;
        }
        let fields = object.fields.iter().map(|field| {
            (
                field.name.to_owned(),
                with_description(field, schema(field.kind, prefix, &mut pending)),
            )
        });
        let properties: Map<String, Value> = fields.collect();
        found.insert(object.name.into(), json!({"type": "object", "properties": properties}));
    }

    found
}

fn with_description(field: &Field, mut schema: Value) -> Value {
    let (summary, advice) = match field.support {
        Support::Used | Support::Descriptive => return schema,
        Support::IgnoredUnless(_) => ("Without effect in Muster", ""),
        Support::Ignored(advice) => ("Without effect in Muster", advice),
        Support::Refused(advice) => ("Not supported by Muster", advice),
    };
    let text =
        if advice.is_empty() { format!("{summary}.") } else { format!("{summary}: {advice}.") };
    if schema.get("$ref").is_some() {
        schema = json!({"allOf": [schema]});
    }
    schema["description"] = text.into();
    schema
}

fn schema(kind: Type, prefix: &str, pending: &mut Vec<&'static Object>) -> Value {
    match kind {
        Type::Any => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        Type::Text | Type::Quantity => json!({"type": "string"}),
        Type::Flag => json!({"type": "boolean"}),
        Type::Int32 => json!({"type": "integer", "format": "int32"}),
        Type::Int64 => json!({"type": "integer", "format": "int64"}),
        Type::Number => json!({"type": "number", "format": "double"}),
        Type::IntOrText => json!({"type": "string", "format": "int-or-string"}),
        Type::List(item) => json!({"type": "array", "items": schema(*item, prefix, pending)}),
        Type::Map(entry) => {
            json!({"type": "object", "additionalProperties": schema(*entry, prefix, pending)})
        }
        Type::Object(object) => {
            pending.push(object);
            json!({"$ref": format!("#/components/schemas/{prefix}.{}", object.name)})
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Resource;

    #[test]
    fn every_reference_leads_somewhere_and_names_mean_one_thing_in_a_version() {
        let mut versions: BTreeMap<(String, String), Value> = BTreeMap::new();
        for resource in Resource::all().filter(|resource| resource.is_creatable()) {
            let schemas = resource.schemas("p");
            let text = Value::from(schemas.clone()).to_string();
            for reference in text.split("#/components/schemas/p.").skip(1) {
                let name = reference.split('"').next().unwrap();
                assert!(schemas.contains_key(name), "{resource:?}: {name}");
            }
            for (name, schema) in schemas {
                let key = (resource.info().api_version(), name);
                let before = versions.entry(key).or_insert(schema.clone());
                assert_eq!(*before, schema, "{resource:?}");
            }
        }
    }
}
