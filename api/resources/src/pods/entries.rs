//! The entries of ConfigMaps and Secrets (`k8s.io/kubernetes/pkg/apis/core/validation`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use muster_model::Problem;
use serde_json::{Map, Value};

use crate::parse::cursor::JsonCursor;
use crate::parse::document::type_name;
use crate::parse::findings::Findings;

/// Maximum size of the data in one object.
const MAX_DATA_BYTES: usize = 1 << 20;
const MAX_KEY_LEN: usize = 253;

/// How the values of a field are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Text,
    Base64,
}

/// Decodes base64 that may contain line breaks.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.replace(['\r', '\n'], "")).ok()
}

/// Validates the entries of a field and returns their total size in bytes. Messages never show a
/// value, because it may be secret.
pub(crate) fn check_entries(
    field: &JsonCursor<'_>,
    encoding: Encoding,
    findings: &mut Findings,
) -> usize {
    let wrong_type =
        |node: &JsonCursor<'_>, expected: &str, advice: &str, findings: &mut Findings| {
            let found = node.value().map_or("nothing", type_name).to_owned();
            let problem = Problem::WrongType { expected: expected.to_owned(), found };
            findings.error(node.path(), problem, advice);
        };
    if field.value().is_some_and(|value| !value.is_object()) {
        wrong_type(field, "an object of texts", "", findings);
    }

    let mut bytes = 0;
    for (key, value) in field.entries() {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        let is_key = (1..=MAX_KEY_LEN).contains(&key.len()) && key.chars().all(is_plain);
        if !is_key || key == "." || key.starts_with("..") {
            let advice = "a key has up to 253 letters, digits, '-', '_' and '.', and does not \
                begin with '..'";
            findings.invalid(value.path(), key, advice);
        }

        let Some(text) = value.text() else {
            wrong_type(&value, "a string", "put it in quotes", findings);
            continue;
        };

        let length = match encoding {
            Encoding::Text => Some(text.len()),
            Encoding::Base64 => decode(text).map(|bytes| bytes.len()),
        };
        if length.is_none() {
            let problem = Problem::Invalid { value: "(not shown)".into() };
            findings.error(value.path(), problem, "must be base64");
        }

        bytes += length.unwrap_or(0);
    }

    bytes
}

/// Checks the total size of an object's data.
pub(crate) fn check_size(data: &JsonCursor<'_>, bytes: usize, findings: &mut Findings) {
    if bytes > MAX_DATA_BYTES {
        let problem = Problem::TooLong { limit: MAX_DATA_BYTES as u64 };
        findings.error(data.path(), problem, format!("it holds {bytes} bytes"));
    }
}

/// Checks that an object whose `immutable` is set stays as it is.
pub(crate) fn check_immutable(old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
    if !old.field("immutable").flag() {
        return;
    }
    for field in ["data", "binaryData", "immutable"] {
        if old.field(field).value() != new.field(field).value() {
            let advice =
                "field is immutable when `immutable` is set; delete the object and create it again";
            findings.forbidden(new.field(field).path(), advice);
        }
    }
}

/// How many entries an object has.
pub(crate) fn count(object: &Value) -> Value {
    let count = |field: &str| object[field].as_object().map_or(0, Map::len);
    (count("data") + count("binaryData")).into()
}
