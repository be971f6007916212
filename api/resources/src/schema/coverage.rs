//! Checks that every field that a schema declares as [`used`](super::used) changes the outcome of a
//! manifest.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Field, Object, Support, Type};

/// The fields of some schemas, as `Type.field`, and those whose effect an example has shown.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    skipped: BTreeSet<&'static str>,
    declared: BTreeSet<String>,
    shown: BTreeSet<String>,
}

/// A used field that an example sets.
struct Occurrence {
    name: String,
    /// The JSON pointer of the object that has the field.
    parent: String,
    field: &'static str,
}

impl Coverage {
    /// Leaves out the fields of a type, and everything below them, because another test covers
    /// them.
    pub(crate) fn skip(&mut self, object: &'static Object) {
        self.skipped.insert(object.name);
    }

    /// Removes and alters each used field in the `spec` of a valid example. The field is shown to
    /// work if that changes the outcome, or if no other value is accepted. `outcome` returns what a
    /// manifest does, including its warnings, or `None` if it is refused.
    pub(crate) fn examine<T: PartialEq>(
        &mut self,
        spec: &'static Object,
        example: &Value,
        outcome: impl Fn(&Value) -> Option<T>,
    ) {
        self.declare(Type::Object(spec));
        let Some(original) = outcome(example) else { panic!("the example is refused: {example}") };
        let mut occurrences = Vec::new();
        self.find(Type::Object(spec), &example["spec"], "/spec", &mut occurrences);
        for occurrence in occurrences {
            if self.shown.contains(&occurrence.name) {
                continue;
            }
            let outcomes: Vec<T> =
                variants(example, &occurrence).iter().filter_map(&outcome).collect();
            if outcomes.is_empty() || outcomes.iter().any(|other| *other != original) {
                self.shown.insert(occurrence.name);
            }
        }
    }

    /// Returns the used fields whose effect no example has shown.
    pub(crate) fn missing(&self) -> Vec<&str> {
        self.declared.difference(&self.shown).map(String::as_str).collect()
    }

    #[track_caller]
    pub(crate) fn assert_complete(&self) {
        let missing = self.missing();
        assert!(
            missing.is_empty(),
            "no example shows an effect of {missing:?}; add one with a value other than the \
             default, or declare the field as ignored or unsupported"
        );
    }

    fn used_fields(&self, object: &'static Object) -> Vec<&'static Field> {
        let fields = object.fields.iter().filter(|field| matches!(field.support, Support::Used));
        if self.skipped.contains(object.name) { Vec::new() } else { fields.collect() }
    }

    fn declare(&mut self, kind: Type) {
        match kind {
            Type::List(item) | Type::Map(item) => self.declare(*item),
            Type::Object(object) => {
                for field in self.used_fields(object) {
                    if self.declared.insert(format!("{}.{}", object.name, field.name)) {
                        self.declare(field.kind);
                    }
                }
            }
            _ => {}
        }
    }

    fn find(&self, kind: Type, value: &Value, pointer: &str, found: &mut Vec<Occurrence>) {
        match (kind, value) {
            (Type::List(item), Value::Array(items)) => {
                for (index, value) in items.iter().enumerate() {
                    self.find(*item, value, &format!("{pointer}/{index}"), found);
                }
            }
            (Type::Map(entry), Value::Object(entries)) => {
                for (key, value) in entries {
                    let key = key.replace('~', "~0").replace('/', "~1");
                    self.find(*entry, value, &format!("{pointer}/{key}"), found);
                }
            }
            (Type::Object(object), Value::Object(entries)) => {
                for field in self.used_fields(object) {
                    let Some(value) = entries.get(field.name) else { continue };
                    let name = format!("{}.{}", object.name, field.name);
                    found.push(Occurrence { name, parent: pointer.to_owned(), field: field.name });
                    self.find(field.kind, value, &format!("{pointer}/{}", field.name), found);
                }
            }
            _ => {}
        }
    }
}

/// Returns the example without the field, and with another value for it if it is a scalar.
fn variants(example: &Value, occurrence: &Occurrence) -> Vec<Value> {
    let Occurrence { parent, field, .. } = occurrence;
    let altered = match example.pointer(&format!("{parent}/{field}")) {
        Some(Value::Bool(flag)) => Some(Value::from(!flag)),
        Some(Value::String(text)) => Some(Value::from(format!("{text}1"))),
        Some(Value::Number(number)) => number.as_i64().map(|number| Value::from(number + 1)),
        _ => None,
    };
    let with = |value: Option<Value>| {
        let mut variant = example.clone();
        let fields = variant.pointer_mut(parent).and_then(Value::as_object_mut);
        let fields = fields.expect("the field was found there");
        match value {
            Some(value) => fields.insert((*field).to_owned(), value),
            None => fields.shift_remove(*field),
        };
        variant
    };
    std::iter::once(None).chain(altered.map(Some)).map(with).collect()
}

#[test]
fn a_field_that_is_only_validated_or_has_no_example_is_missing() {
    use super::{ignored, used};
    static SPEC: Object = Object {
        name: "Spec",
        fields: &[
            used("size", Type::Int32),
            used("mode", Type::Text),
            used("absent", Type::Text),
            ignored("warned", Type::Text),
        ],
    };
    let mut coverage = Coverage::default();
    let example = serde_json::json!({"spec": {"size": 2, "mode": "fast"}});
    coverage.examine(&SPEC, &example, |manifest| {
        let spec = &manifest["spec"];
        (spec["mode"].is_null() || spec["mode"] == "fast").then(|| spec["size"].clone())
    });
    assert_eq!(coverage.missing(), ["Spec.absent", "Spec.mode"]);
}
