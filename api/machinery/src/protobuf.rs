//! Decodes protobuf request bodies. Go clients send built-in kinds this way and do not fall back to
//! JSON.
//!
//! A body is `k8s\0` followed by a `runtime.Unknown`
//! (`k8s.io/apimachinery/pkg/runtime/generated.proto`) that wraps the kind's message. It is
//! converted to the JSON that the same client would have sent.
//!
//! `messages.txt` lists the messages, based on the public `generated.proto` files of `k8s.io/api`.
//! Each field is `number:name:type`. The type has the suffix `[]` for a list, `{}` for a map with
//! string keys, `+` for a message that is inlined in JSON, and `?` for a value that JSON omits when
//! it is zero. A non-empty field that is not in the table is rejected, because it would be lost.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use thiserror::Error;

use crate::time::written;

const MAGIC: &[u8] = b"k8s\0";
/// The maximum nesting depth of messages.
const MAX_DEPTH: u8 = 32;

/// A body that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProtobufError {
    /// The body does not begin with the magic prefix.
    #[error("it does not begin with k8s\\0")]
    Magic,
    /// The body is truncated or inconsistent.
    #[error("it is not a protobuf message")]
    Malformed,
    /// The body has an unknown field.
    #[error("field {0} of a message in it is not known in protobuf; send JSON")]
    Field(u64),
    /// The body has an unknown kind.
    #[error("kind {0:?} is not known in protobuf; send JSON")]
    Kind(String),
}

/// The type of a field's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Text,
    Bytes,
    Bool,
    Int,
    /// A message that only wraps a list of strings.
    Texts,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// Embedded JSON.
    Raw,
    Message(&'static str),
}

/// The cardinality of a field and its representation in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Single,
    /// A single value that is omitted when it is zero.
    OmitZero,
    List,
    Map,
    Inline,
}

#[derive(Debug, Clone, Copy)]
struct Field {
    name: &'static str,
    kind: Type,
    form: Form,
}

type Message = BTreeMap<u64, Field>;

static MESSAGES: LazyLock<BTreeMap<&str, Message>> = LazyLock::new(|| {
    let mut messages: BTreeMap<&str, Message> = BTreeMap::new();
    let mut current = "";
    for line in include_str!("protobuf/messages.txt").lines() {
        let mut words = line.split_whitespace();
        // An indented line continues the previous message.
        if !line.starts_with(' ') {
            current = words.next().unwrap_or_default();
        }
        messages.entry(current).or_default().extend(words.filter_map(field));
    }
    messages
});

fn field(text: &'static str) -> Option<(u64, Field)> {
    let mut parts = text.split(':');
    let number = parts.next()?.parse().ok()?;
    let name = parts.next()?;
    let kind = parts.next()?;
    let forms = [("[]", Form::List), ("{}", Form::Map), ("+", Form::Inline), ("?", Form::OmitZero)];
    let found = forms.iter().find_map(|(mark, form)| Some((kind.strip_suffix(mark)?, *form)));
    let (kind, form) = found.unwrap_or((kind, Form::Single));
    let kind = match kind {
        "text" => Type::Text,
        "bytes" => Type::Bytes,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "texts" => Type::Texts,
        "time" => Type::Time,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "intorstring" => Type::IntOrString,
        "raw" => Type::Raw,
        message => Type::Message(message),
    };
    Some((number, Field { name, kind, form }))
}

/// Returns the OpenAPI version 3 schemas of a built-in kind and the types that it refers to, by
/// name and with the kind first. References are `#/components/schemas/PREFIX.NAME`. The result is
/// empty for an unknown kind.
pub fn message_schemas(kind: &str, prefix: &str) -> Map<String, Value> {
    let mut found = Map::new();
    let mut pending = vec![MESSAGES.get_key_value(kind)];
    while let Some(next) = pending.pop() {
        let Some((name, message)) = next.filter(|(name, _)| !found.contains_key(**name)) else {
            continue;
        };

        let mut properties = Map::new();
        let mut fields: Vec<&Field> = message.values().collect();
        while let Some(field) = fields.pop() {
            let schema = match field.kind {
                Type::Message(inner) if field.form == Form::Inline => {
                    fields.extend(MESSAGES.get(inner).into_iter().flat_map(BTreeMap::values));
                    continue;
                }
                Type::Message(inner) => {
                    pending.push(MESSAGES.get_key_value(inner));
                    json!({"$ref": format!("#/components/schemas/{prefix}.{inner}")})
                }
                Type::Bool => json!({"type": "boolean"}),
                Type::Int => json!({"type": "integer"}),
                Type::Bytes => json!({"type": "string", "format": "byte"}),
                Type::Time | Type::MicroTime => json!({"type": "string", "format": "date-time"}),
                Type::Texts => json!({"type": "array", "items": {"type": "string"}}),
                Type::Raw => json!({"type": "object"}),
                Type::Text | Type::Quantity | Type::IntOrString => json!({"type": "string"}),
            };

            let schema = match field.form {
                Form::List => json!({"type": "array", "items": schema}),
                Form::Map => json!({"type": "object", "additionalProperties": schema}),
                _ => schema,
            };

            properties.insert(field.name.into(), schema);
        }

        if *name == kind {
            for field in ["apiVersion", "kind"] {
                properties.insert(field.into(), json!({"type": "string"}));
            }
        }

        properties.sort_keys();
        found.insert((*name).into(), json!({"type": "object", "properties": properties}));
    }

    found
}

/// Decodes a body.
pub fn decode_protobuf(body: &[u8]) -> Result<Value, ProtobufError> {
    let body = body.strip_prefix(MAGIC).ok_or(ProtobufError::Magic)?;
    let mut kind = String::new();
    let mut version = String::new();
    let mut raw = &[][..];
    for item in Items(body) {
        match item? {
            (1, Item::Bytes(type_meta)) => {
                for item in Items(type_meta) {
                    match item? {
                        (1, Item::Bytes(text)) => version = utf8(text)?,
                        (2, Item::Bytes(text)) => kind = utf8(text)?,
                        _ => {}
                    }
                }
            }
            (2, Item::Bytes(bytes)) => raw = bytes,
            _ => {}
        }
    }

    // A top-level message has metadata or is `DeleteOptions`. The others occur only as fields.
    let is_top_level = |message: &&Message| {
        kind == "DeleteOptions" || message.get(&1).is_some_and(|field| field.name == "metadata")
    };
    let Some(message) = MESSAGES.get(&*kind).filter(is_top_level) else {
        return Err(ProtobufError::Kind(kind));
    };

    let mut value = Map::new();
    value.insert("apiVersion".into(), version.into());
    value.insert("kind".into(), kind.into());
    decode_message(message, raw, &mut value, MAX_DEPTH)?;
    Ok(value.into())
}

fn decode_message(
    message: &Message,
    bytes: &[u8],
    into: &mut Map<String, Value>,
    remaining_depth: u8,
) -> Result<(), ProtobufError> {
    let remaining_depth = remaining_depth.checked_sub(1).ok_or(ProtobufError::Malformed)?;
    for item in Items(bytes) {
        let (number, item) = item?;
        let Some(Field { name, kind, form }) = message.get(&number).copied() else {
            // Go also encodes empty fields.
            if matches!(item, Item::Number(0) | Item::Bytes([])) {
                continue;
            }
            return Err(ProtobufError::Field(number));
        };

        match (form, item) {
            (Form::Map, Item::Bytes(entry)) => {
                let mut key = String::new();
                let mut value = Item::Bytes(&[]);
                for item in Items(entry) {
                    match item? {
                        (1, Item::Bytes(bytes)) => key = utf8(bytes)?,
                        (2, item) => value = item,
                        _ => return Err(ProtobufError::Malformed),
                    }
                }
                let value = decode_value(kind, value, remaining_depth)?;
                let map = into.entry(name).or_insert_with(|| Value::Object(Map::new()));
                map[key] = value;
            }
            (Form::List, Item::Bytes(mut packed)) if kind == Type::Int => {
                while !packed.is_empty() {
                    let mut items = Items(packed);
                    let number = items.number().ok_or(ProtobufError::Malformed)?;
                    packed = items.0;
                    push(into, name, number.cast_signed().into());
                }
            }
            (Form::List, item) => push(into, name, decode_value(kind, item, remaining_depth)?),
            (Form::Inline, Item::Bytes(bytes)) => {
                let Type::Message(inner) = kind else { return Err(ProtobufError::Malformed) };
                let inner = MESSAGES.get(inner).ok_or(ProtobufError::Malformed)?;
                decode_message(inner, bytes, into, remaining_depth)?;
            }
            (Form::OmitZero, Item::Number(0)) => {}
            (Form::Single | Form::OmitZero, item) => {
                let value = decode_value(kind, item, remaining_depth)?;
                // Go also encodes empty fields, which JSON omits.
                if !value.is_null() && value != "" {
                    into.insert(name.into(), value);
                }
            }
            _ => return Err(ProtobufError::Malformed),
        }
    }

    Ok(())
}

fn push(into: &mut Map<String, Value>, name: &str, value: Value) {
    let list = into.entry(name).or_insert_with(|| Value::Array(Vec::new()));
    if let Value::Array(list) = list {
        list.push(value);
    }
}

fn decode_value(kind: Type, item: Item<'_>, remaining_depth: u8) -> Result<Value, ProtobufError> {
    let bytes = match (kind, item) {
        (Type::Bool, Item::Number(number)) => return Ok((number != 0).into()),
        // Negative numbers are ten bytes long: the two's complement.
        (Type::Int, Item::Number(number)) => return Ok(number.cast_signed().into()),
        (_, Item::Bytes(bytes)) => bytes,
        _ => return Err(ProtobufError::Malformed),
    };

    Ok(match kind {
        Type::Text => utf8(bytes)?.into(),
        Type::Bytes => STANDARD.encode(bytes).into(),
        Type::Bool | Type::Int => return Err(ProtobufError::Malformed),
        Type::Texts => {
            let texts = Items(bytes).map(|item| match item? {
                (1, Item::Bytes(text)) => Ok(Value::from(utf8(text)?)),
                _ => Err(ProtobufError::Malformed),
            });
            texts.collect::<Result<Vec<Value>, _>>()?.into()
        }
        Type::Time | Type::MicroTime => {
            let mut seconds = None;
            let mut nanos = 0;
            for item in Items(bytes) {
                match item? {
                    (1, Item::Number(number)) => seconds = Some(number),
                    (2, Item::Number(number)) => nanos = number,
                    _ => return Err(ProtobufError::Malformed),
                }
            }
            // An unset time is an empty message. Times before 1970 are not supported.
            let micros = (kind == Type::MicroTime).then_some(nanos / 1000);
            match seconds {
                None => Value::Null,
                Some(seconds) => written(seconds, micros).ok_or(ProtobufError::Malformed)?.into(),
            }
        }
        Type::Quantity => match Items(bytes).next().transpose()? {
            Some((1, Item::Bytes(text))) => utf8(text)?.into(),
            None => "0".into(),
            _ => return Err(ProtobufError::Malformed),
        },
        Type::IntOrString => {
            let mut is_text = false;
            let mut number = 0;
            let mut text = String::new();
            for item in Items(bytes) {
                match item? {
                    (1, Item::Number(kind)) => is_text = kind == 1,
                    (2, Item::Number(value)) => number = value.cast_signed(),
                    (3, Item::Bytes(bytes)) => text = utf8(bytes)?,
                    _ => return Err(ProtobufError::Malformed),
                }
            }
            if is_text { text.into() } else { number.into() }
        }
        Type::Raw => match Items(bytes).next().transpose()? {
            Some((1, Item::Bytes(json))) => {
                serde_json::from_slice(json).map_err(|_| ProtobufError::Malformed)?
            }
            None => Value::Null,
            _ => return Err(ProtobufError::Malformed),
        },
        Type::Message(inner) => {
            let inner = MESSAGES.get(inner).ok_or(ProtobufError::Malformed)?;
            let mut value = Map::new();
            decode_message(inner, bytes, &mut value, remaining_depth)?;
            value.into()
        }
    })
}

fn utf8(bytes: &[u8]) -> Result<String, ProtobufError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| ProtobufError::Malformed)
}

/// A field's value in the wire format.
enum Item<'b> {
    Number(u64),
    Bytes(&'b [u8]),
    Fixed,
}

/// The fields of a message, in their order.
struct Items<'b>(&'b [u8]);

impl<'b> Items<'b> {
    fn number(&mut self) -> Option<u64> {
        let mut value = 0u64;
        for position in 0..10 {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f).checked_shl(position * 7)?;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn take(&mut self, length: u64) -> Option<&'b [u8]> {
        let (taken, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn field(&mut self) -> Option<(u64, Item<'b>)> {
        let tag = self.number()?;
        let item = match tag & 7 {
            0 => Item::Number(self.number()?),
            1 => {
                self.take(8)?;
                Item::Fixed
            }
            2 => {
                let length = self.number()?;
                Item::Bytes(self.take(length)?)
            }
            5 => {
                self.take(4)?;
                Item::Fixed
            }
            _ => return None,
        };
        Some((tag >> 3, item))
    }
}

impl<'b> Iterator for Items<'b> {
    type Item = Result<(u64, Item<'b>), ProtobufError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_none() {
            self.0 = &[];
        }
        Some(field.ok_or(ProtobufError::Malformed))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, u8::try_from(content.len()).unwrap()][..], content].concat()
    }

    fn body(kind: &str, raw: &[u8]) -> Vec<u8> {
        let type_meta = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
        [MAGIC, &field(1, &type_meta), &field(2, raw), &field(3, b""), &field(4, b"")].concat()
    }

    #[test]
    fn a_question_about_access_reads_as_its_json() {
        let attributes =
            [field(1, b"default"), field(2, b"create"), field(3, b""), field(5, b"pods")].concat();
        let raw = [field(1, &field(1, b"")), field(2, &field(1, &attributes))].concat();
        let expected = json!({
            "apiVersion": "v1", "kind": "SelfSubjectAccessReview", "metadata": {},
            "spec": {"resourceAttributes": {"namespace": "default", "verb": "create", "resource": "pods"}},
        });
        assert_eq!(decode_protobuf(&body("SelfSubjectAccessReview", &raw)), Ok(expected));
    }

    #[test]
    fn numbers_lists_and_maps_are_read_too() {
        let negative = [vec![0x08], vec![0xff; 9], vec![0x01]].concat();
        let raw = [negative, field(4, b"Background"), field(5, b"All")].concat();
        let options = decode_protobuf(&body("DeleteOptions", &raw)).unwrap();
        assert_eq!(options["gracePeriodSeconds"], -1);
        assert_eq!(options["dryRun"], json!(["All"]));
        let pair = [field(1, b"k"), field(2, b"v")].concat();
        let map = decode_protobuf(&body("ConfigMap", &field(2, &pair))).unwrap();
        assert_eq!(map["data"], json!({"k": "v"}));
    }

    #[test]
    fn what_is_no_body_is_refused() {
        assert_eq!(decode_protobuf(b"{}"), Err(ProtobufError::Magic));
        assert_eq!(decode_protobuf(&body("Thing", b"")), Err(ProtobufError::Kind("Thing".into())));
        let cut = body("DeleteOptions", &field(4, b"Background"));
        assert_eq!(decode_protobuf(&cut[..cut.len() - 6]), Err(ProtobufError::Malformed));
        let unknown = body("ConfigMap", &field(9, b"new"));
        assert_eq!(decode_protobuf(&unknown), Err(ProtobufError::Field(9)));
        let part = body("Container", b"");
        assert_eq!(decode_protobuf(&part), Err(ProtobufError::Kind("Container".into())));
    }

    #[test]
    fn every_message_in_the_table_is_there() {
        for (message, fields) in MESSAGES.iter() {
            for field in fields.values() {
                if let Type::Message(inner) = field.kind {
                    assert!(MESSAGES.contains_key(inner), "{message}.{}: {inner}", field.name);
                }
            }
        }
        assert!(MESSAGES["Pod"].len() == 3 && MESSAGES["ObjectMeta"][&17].form == Form::List);
    }

    #[test]
    fn values_with_forms_of_their_own_read_as_in_json() {
        let pair = |key: &[u8], value: &[u8]| [field(1, key), field(2, value)].concat();
        let quota = field(2, &field(1, &pair(b"cpu", &field(1, b"4"))));
        let quota = decode_protobuf(&body("ResourceQuota", &quota)).unwrap();
        assert_eq!(quota["spec"], json!({"hard": {"cpu": "4"}}));
        let secret = decode_protobuf(&body("Secret", &field(2, &pair(b"k", b"\xff")))).unwrap();
        assert_eq!(secret["data"], json!({"k": "/w=="}));
        let time =
            [vec![0x08], vec![0x80, 0xe2, 0xcf, 0xaa, 0x06], vec![0x10, 0x80, 0x89, 0x7a]].concat();
        let lease = decode_protobuf(&body("Lease", &field(2, &field(4, &time)))).unwrap();
        assert_eq!(lease["spec"]["renewTime"], "2023-11-14T22:13:20.002000Z");
        let path = field(2, &field(1, &field(1, b"/data")));
        let volume = field(1, &[field(1, b"v"), path].concat());
        let pod = decode_protobuf(&body("Pod", &field(2, &volume))).unwrap();
        let expected = json!([{"name": "v", "hostPath": {"path": "/data"}}]);
        assert_eq!(pod["spec"]["volumes"], expected);
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_protobuf(&body("ConfigMap", &bytes[..bytes.len().min(100)]));
            let _ = decode_protobuf(&[MAGIC, &bytes].concat());
        }
    }
}
