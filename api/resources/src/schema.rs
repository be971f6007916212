//! Which fields a manifest may have, their types, and what Muster does with each.
//!
//! The tables follow the published schemas (`k8s.io/api/core/v1`, `kubeflow.org/v1`). Checking
//! against them finds every wrong type and every unknown field, also below fields that Muster does
//! not act on, as an API server would.

pub(crate) mod core;
#[cfg(test)]
pub(crate) mod coverage;
#[cfg(test)]
mod job_fields;
mod lifecycle;
mod openapi;
mod scheduling;
mod structural;

pub(crate) use openapi::schemas;
pub(crate) use scheduling::{AFFINITY, LABEL_SELECTOR, TOLERATION};
pub(crate) use structural::structural;

use muster_model::{FieldPath, Quantity, QuantityError};
use serde_json::Value;

use crate::parse::findings::Findings;

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Type {
    /// Anything at all.
    Any,
    Text,
    Flag,
    Int32,
    Int64,
    /// Any number.
    Number,
    /// A number or a text such as `500m`.
    Quantity,
    /// A number or a text, such as a port.
    IntOrText,
    List(&'static Type),
    /// An object with arbitrary keys.
    Map(&'static Type),
    Object(&'static Object),
}

/// The fields of one type of object.
#[derive(Debug)]
pub(crate) struct Object {
    /// The type's name.
    pub(crate) name: &'static str,
    pub(crate) fields: &'static [Field],
}

impl Object {
    /// The names of the fields.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.fields.iter().map(|field| field.name)
    }

    /// Whether the type has a field of this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|field| field.name == name)
    }
}

impl Type {
    /// Whether a value of this type can have a field at a path such as `template.spec.nodeName`.
    pub(crate) fn has_path(self, path: &str) -> bool {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        match self {
            _ if path.is_empty() => true,
            Self::Any | Self::Map(_) => true,
            Self::Object(object) => {
                object.fields.iter().any(|field| field.name == name && field.kind.has_path(rest))
            }
            _ => false,
        }
    }
}

/// One field.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) kind: Type,
    support: Support,
}

/// How Muster treats a field.
#[derive(Debug, Clone, Copy)]
enum Support {
    /// The field has an effect. The tests require an example that shows it.
    Used,
    /// The field asks for nothing, in Kubernetes either: it describes the object, or the server
    /// writes it.
    Descriptive,
    /// The field causes a warning, except with these values, which ask for what Muster does anyway.
    IgnoredUnless(&'static [&'static str]),
    /// The field has no effect and causes a warning with this advice.
    Ignored(&'static str),
    /// The field is rejected with this advice, because a job that needs it cannot work.
    Refused(&'static str),
}

/// A field that has an effect.
pub(crate) const fn used(name: &'static str, kind: Type) -> Field {
    let support = Support::Used;
    Field { name, kind, support }
}

/// A field that is not a setting, such as a time stamp.
pub(crate) const fn descriptive(name: &'static str, kind: Type) -> Field {
    let support = Support::Descriptive;
    Field { name, kind, support }
}

/// As [`ignored`], without a warning for the values that describe what Muster does anyway.
pub(crate) const fn ignored_unless(
    name: &'static str,
    kind: Type,
    values: &'static [&'static str],
) -> Field {
    let support = Support::IgnoredUnless(values);
    Field { name, kind, support }
}

/// A field without effect that is worth a warning.
pub(crate) const fn ignored(name: &'static str, kind: Type) -> Field {
    ignored_with_advice(name, kind, "")
}

/// As [`ignored`], with what to do instead.
pub(crate) const fn ignored_with_advice(
    name: &'static str,
    kind: Type,
    advice: &'static str,
) -> Field {
    let support = Support::Ignored(advice);
    Field { name, kind, support }
}

/// A field that is rejected.
pub(crate) const fn unsupported(name: &'static str, kind: Type, advice: &'static str) -> Field {
    let support = Support::Refused(advice);
    Field { name, kind, support }
}

/// Checks an object and everything below it.
pub(crate) fn check(
    value: &Value,
    schema: &'static Object,
    path: &FieldPath,
    findings: &mut Findings,
) {
    let Some(entries) = value.as_object() else {
        return findings.wrong_type(path, "an object", value);
    };
    let pod_schemas = [&self::core::POD_TEMPLATE, &self::core::ENV, &self::core::RESOURCES];
    if findings.is_on_kubernetes() && pod_schemas.iter().any(|known| known.name == schema.name) {
        return;
    }
    for (key, value) in entries {
        let path = path.field(key);
        match schema.fields.iter().find(|field| field.name == key) {
            Some(field) => check_field(value, schema.name, field, &path, findings),
            None => {
                findings.unknown_field(&path, key, schema.fields.iter().map(|field| field.name))
            }
        }
    }
}

/// Reports unknown fields without checking types.
pub(crate) fn check_names(value: &Value, kind: Type, path: &FieldPath, findings: &mut Findings) {
    match (kind, value) {
        (Type::Object(schema), Value::Object(entries)) => {
            for (key, value) in entries {
                match schema.fields.iter().find(|field| field.name == key) {
                    Some(field) => check_names(value, field.kind, &path.field(key), findings),
                    None => findings.unknown_field(&path.field(key), key, schema.names()),
                }
            }
        }
        (Type::List(item), Value::Array(items)) => {
            for (index, value) in items.iter().enumerate() {
                check_names(value, *item, &path.index(index), findings);
            }
        }
        _ => {}
    }
}

/// Checks a manifest except for its metadata and status. `fields` are its other top-level fields.
pub(crate) fn check_manifest(
    manifest: &Value,
    kind: &'static str,
    fields: &[Field],
    findings: &mut Findings,
) {
    const COMMON: [&str; 4] = ["apiVersion", "kind", "metadata", "status"];
    for (key, value) in manifest.as_object().into_iter().flatten() {
        let path = FieldPath::root().field(key);
        match fields.iter().find(|field| field.name == key) {
            Some(field) => check_field(value, kind, field, &path, findings),
            None if COMMON.contains(&&**key) => {}
            None => {
                let known = COMMON.into_iter().chain(fields.iter().map(|field| field.name));
                findings.unknown_field(&path, key, known);
            }
        }
    }
}

/// Checks one field of an object of type `owner`.
fn check_field(
    value: &Value,
    owner: &'static str,
    field: &Field,
    path: &FieldPath,
    findings: &mut Findings,
) {
    if value.is_null() {
        return;
    }
    match field.support {
        Support::Used | Support::Descriptive => {}
        Support::IgnoredUnless(values) => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if !text.is_empty() && !values.contains(&text.as_str()) {
                let advice = values.first().map(|value| format!("Muster behaves as with {value}"));
                findings.not_acted_on(path, (owner, field.name), &advice.unwrap_or_default());
            }
        }
        // An empty object still selects a volume source.
        Support::Refused(advice) if value.is_object() || !is_empty(value) => {
            return findings.forbidden(path, format!("not supported yet; {advice}"));
        }
        Support::Ignored(advice) if !is_empty(value) => {
            findings.not_acted_on(path, (owner, field.name), advice);
        }
        Support::Refused(_) | Support::Ignored(_) => {}
    }

    check_type(value, field.kind, path, findings);
}

/// Whether a value is equivalent to an absent one.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

fn check_type(value: &Value, kind: Type, path: &FieldPath, findings: &mut Findings) {
    let expected = match kind {
        Type::Any => return,
        Type::Object(schema) => return check(value, schema, path, findings),
        Type::List(item) => match value {
            Value::Array(items) => {
                for (index, value) in items.iter().enumerate() {
                    check_type(value, *item, &path.index(index), findings);
                }
                return;
            }
            _ => "a list",
        },
        Type::Map(entry) => match value {
            Value::Object(entries) => {
                for (key, value) in entries.iter().filter(|(_, value)| !value.is_null()) {
                    check_type(value, *entry, &path.field(key), findings);
                }
                return;
            }
            _ => "an object",
        },
        Type::Quantity => match value {
            Value::String(_) | Value::Number(_) => {
                if let Err(error) = quantity(value) {
                    let sentence = format!("the quantity {error}");
                    findings.invalid(path, value.clone(), sentence);
                }
                return;
            }
            _ => "a quantity such as 500m or 2Gi",
        },
        Type::Text if value.is_string() => return,
        Type::Text => return findings.not_a_string(path, value),
        Type::Flag if value.is_boolean() => return,
        Type::Flag => "true or false",
        Type::Int32 if value.as_i64().is_some_and(|int| i32::try_from(int).is_ok()) => return,
        Type::Int64 if value.is_i64() => return,
        Type::Number if value.is_number() => return,
        Type::IntOrText if value.is_i64() || value.is_string() => return,
        Type::Int32 => "a 32-bit integer",
        Type::Int64 => "an integer",
        Type::Number => "a number",
        Type::IntOrText => "an integer or a string",
    };

    findings.wrong_type(path, expected, value);
}

/// A quantity from a text or a number.
pub(crate) fn quantity(value: &Value) -> Result<Quantity, QuantityError> {
    let text = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    text.parse()
}

#[cfg(test)]
mod tests;
