//! Converts the schema tables to the structural schema of a CustomResourceDefinition, which may
//! contain no references.

use serde_json::{Map, Value, json};

use super::{Field, Object, Type, used};

/// Returns the schema of a resource with this `spec` and these other top-level fields.
pub(crate) fn structural(spec: Option<&'static Object>, fields: &[Field]) -> Value {
    let spec = spec.map(|spec| used("spec", Type::Object(spec)));
    let mut schema = object(spec.iter().chain(fields));
    let properties = &mut schema["properties"];
    properties["apiVersion"] = of(Type::Text);
    properties["kind"] = of(Type::Text);
    // The API server has its own schema for the metadata, and allows no other.
    properties["metadata"] = json!({"type": "object"});
    schema
}

fn object<'f>(fields: impl Iterator<Item = &'f Field>) -> Value {
    let properties: Map<String, Value> =
        fields.map(|field| (field.name.to_owned(), of(field.kind))).collect();
    json!({"type": "object", "properties": properties})
}

fn of(kind: Type) -> Value {
    match kind {
        // A quantity may be a fraction such as 0.5, which int-or-string would refuse.
        Type::Any | Type::Quantity => json!({"x-kubernetes-preserve-unknown-fields": true}),
        Type::Text => json!({"type": "string"}),
        Type::Flag => json!({"type": "boolean"}),
        Type::Int32 => json!({"type": "integer", "format": "int32"}),
        Type::Int64 => json!({"type": "integer", "format": "int64"}),
        Type::Number => json!({"type": "number"}),
        Type::IntOrText => json!({"x-kubernetes-int-or-string": true}),
        Type::List(item) => json!({"type": "array", "items": of(*item)}),
        Type::Map(entry) => json!({"type": "object", "additionalProperties": of(*entry)}),
        Type::Object(fields) => object(fields.fields.iter()),
    }
}
