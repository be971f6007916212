//! Checks that a version of Muster can read a record without losing anything, using
//! `stored_schema.txt`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use muster_state::{Level, State, Write};
use serde::Deserialize;

/// The number of the table whose keys end with the kind of a timer.
const TIMERS_TABLE: u8 = 7;

/// What each version can read, oldest first.
static SCHEMAS: LazyLock<Vec<Schema>> = LazyLock::new(|| {
    let mut schemas: Vec<Schema> = Vec::new();
    let lines = include_str!("stored_schema.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(version) = enclosed(line, '[', ']') {
            schemas.push(Schema { version, ..schemas.last().cloned().unwrap_or_default() });
            continue;
        }
        let schema = schemas.last_mut().expect("the file starts with a version");
        let (name, type_name) = line.split_once(' ').expect("a line has a name and a type");
        if let Some((owner, field)) = name.split_once('.') {
            let spec = Field { type_name, is_required: !field.ends_with('?') };
            schema.structs.entry(owner).or_default().insert(field.trim_end_matches('?'), spec);
        } else {
            schema.variants.insert(name, type_name);
        }
    }
    schemas
});

/// A MessagePack value.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(untagged)]
enum Value {
    Text(String),
    Unsigned(u64),
    Map(BTreeMap<Value, Value>),
    List(Vec<Value>),
    Bool(bool),
    Signed(i64),
    Null,
    Bytes(Bytes),
}

/// Binary data, whose contents are not checked.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Bytes;

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_bytes(Self)
    }
}

impl serde::de::Visitor<'_> for Bytes {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, _: &[u8]) -> Result<Self, E> {
        Ok(self)
    }
}

#[derive(Clone, Copy)]
struct Field {
    type_name: &'static str,
    is_required: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Schema {
    version: &'static str,
    structs: BTreeMap<&'static str, BTreeMap<&'static str, Field>>,
    /// The type of each variant's data, by `Type::Variant`.
    variants: BTreeMap<&'static str, &'static str>,
}

impl Schema {
    /// The schema of the oldest member, or the newest schema if there are no members.
    pub(crate) fn of_oldest_member(state: &State) -> &'static Self {
        let is_in_use = |schema: &&Self| {
            let prefix = format!("{}.", schema.version);
            state.tables().members.iter().any(|(_, member)| member.version.starts_with(&prefix))
        };
        SCHEMAS.iter().find(is_in_use).or(SCHEMAS.last()).expect("the file lists versions")
    }

    /// Lists what this version could not read of a write.
    pub(crate) fn unreadable(&self, write: &Write) -> Vec<String> {
        let mut problems = Vec::new();
        let record = write.value.as_deref().map_or(Value::Null, |bytes| {
            rmp_serde::from_slice(bytes).expect("records are MessagePack")
        });
        self.check_variant("Table", &write.table.to_string(), &record, &mut problems);
        if let (TIMERS_TABLE, Some(kind)) = (write.table, write.key.last()) {
            self.check_variant("TimerKind", &kind.to_string(), &Value::Null, &mut problems);
        }
        problems.iter().map(|problem| format!("version {} {problem}", self.version)).collect()
    }

    fn check(&self, type_name: &str, value: &Value, problems: &mut Vec<String>) {
        match (type_name, value) {
            (_, Value::Null)
            | ("text", Value::Text(_))
            | ("bool", Value::Bool(_))
            | ("bytes", Value::Bytes(_))
            | ("number", Value::Unsigned(_) | Value::Signed(_)) => {}
            (_, Value::List(items)) if type_name.starts_with(['[', '(']) => {
                let inner = &type_name[1..type_name.len() - 1];
                let separator = if type_name.starts_with('(') { ',' } else { ' ' };
                for (item, item_type) in items.iter().zip(inner.split(separator).cycle()) {
                    self.check(item_type, item, problems);
                }
            }
            (_, Value::Map(entries)) => self.check_map(type_name, entries, problems),
            (_, Value::Text(name)) => self.check_variant(type_name, name, &Value::Null, problems),
            _ => problems.push(format!("expects {type_name}, not {value:?}")),
        }
    }

    /// Maps, structs and enum variants with data are all stored as maps.
    fn check_map(
        &self,
        type_name: &str,
        entries: &BTreeMap<Value, Value>,
        problems: &mut Vec<String>,
    ) {
        if let Some(value_type) = enclosed(type_name, '{', '}') {
            return entries.values().for_each(|value| self.check(value_type, value, problems));
        }
        let fields = self.structs.get(type_name);
        for (key, value) in entries {
            let Value::Text(name) = key else {
                return problems.push(format!("expects {type_name}, not the key {key:?}"));
            };
            match fields.map(|fields| fields.get(name.as_str())) {
                Some(Some(field)) => self.check(field.type_name, value, problems),
                Some(None) => problems.push(format!("does not know {type_name}.{name}")),
                None => self.check_variant(type_name, name, value, problems),
            }
        }
        for (name, field) in fields.into_iter().flatten() {
            if field.is_required && !entries.contains_key(&Value::Text((*name).to_owned())) {
                problems.push(format!("requires {type_name}.{name}"));
            }
        }
    }

    fn check_variant(&self, owner: &str, name: &str, data: &Value, problems: &mut Vec<String>) {
        let variant = format!("{owner}::{name}");
        match self.variants.get(variant.as_str()) {
            Some(data_type) => self.check(data_type, data, problems),
            None => problems.push(format!("does not know {variant}")),
        }
    }
}

fn enclosed(text: &str, open: char, close: char) -> Option<&str> {
    text.strip_prefix(open)?.strip_suffix(close)
}

#[test]
fn unknown_tables_fields_and_variants_and_missing_fields_are_found() {
    let check = |table, record: serde_json::Value| {
        let value = Some(rmp_serde::to_vec_named(&record).unwrap());
        let mut problems = SCHEMAS[0].unreadable(&Write { table, key: Vec::new(), value });
        problems.sort();
        problems
    };
    let problem = |text| format!("version {} {text}", Level::PREVIOUS);
    let meta = serde_json::json!({"next_job": 1, "next_node": 1, "next_event": 1, "mood": 1});
    assert_eq!(check(1, meta), [problem("does not know Meta.mood"), problem("requires Meta.now")]);
    assert_eq!(check(200, serde_json::json!([])), [problem("does not know Table::200")]);
    let member = serde_json::json!({"address": "", "version": "", "joined": 1, "phase": "Paused"});
    assert_eq!(check(10, member), [problem("does not know MemberPhase::Paused")]);
}
