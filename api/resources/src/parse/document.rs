//! Documents: manifest text in, JSON values out.
//!
//! A manifest is YAML with any number of documents, or JSON with any number of objects. Both are
//! read the way `kubectl` reads them (`sigs.k8s.io/yaml`, which follows YAML 1.1), because the same
//! file must mean the same here. Rules and edges:
//! - at most [`MAX_BYTES`], the request limit of etcd and so of every Kubernetes API server;
//! - anchors, aliases and merge keys work, as long as their expansion stays within that limit, too;
//! - all values that the text repeats, in all its documents, take at most 32 MiB of memory;
//! - values nest at most [`MAX_DEPTH`] deep;
//! - a duplicate key in a mapping is an error, because one of the two would be lost;
//! - empty documents are left out, and a `List` is replaced by its items.

mod budget;
mod json;
mod scalar;
#[cfg(test)]
mod tests;
mod yaml;

use std::borrow::Cow;
use std::fmt;

use muster_model::{MetaField, ObjectMeta};
use serde_json::Value;
use thiserror::Error;

use self::budget::{CopyBudget, MAX_COPIED_BYTES};

/// The largest manifest that is read, and the most that the aliases of one document may add to it,
/// in bytes (1.5 MiB, etcd's default `--max-request-bytes`).
pub const MAX_BYTES: usize = 1_572_864;

/// How deep mappings and lists may nest.
pub const MAX_DEPTH: usize = 100;

/// A position in the text of a manifest. All numbers are 1-based.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The number of the document, counting empty documents.
    pub document: usize,
    /// The line in the whole text.
    pub line: usize,
    /// The column in that line, in characters.
    pub column: usize,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { document, line, column } = self;
        write!(f, "document {document}, line {line}, column {column}")
    }
}

/// A parsed document of a manifest.
#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    /// The contents: always an object, with keys in source order.
    pub value: Value,
    /// Where the document starts.
    pub place: Location,
    /// The 1-based index of the item, if the document came from a `List`.
    pub item: Option<usize>,
}

impl Document {
    /// Describes the document for messages: `document 2 (line 14), PyTorchJob ddp`.
    pub fn describe(&self) -> String {
        let mut text = format!("document {} (line {})", self.place.document, self.place.line);
        if let Some(item) = self.item {
            text.push_str(&format!(", item {item}"));
        }
        let kind = self.value.get("kind").and_then(Value::as_str);
        let name = self.value.given_name().or(self.value.meta(MetaField::GenerateName).as_str());
        for (separator, word) in [(", ", kind), (" ", name)] {
            if let Some(word) = word {
                text.push_str(separator);
                text.push_str(&shorten(word, 80));
            }
        }
        text
    }
}

/// Why a manifest cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// The whole text is too large.
    #[error(
        "the manifest has {size} bytes; at most {MAX_BYTES} (1.5 MiB) are accepted: keep data in a \
         file that the job reads, and name that file here"
    )]
    TooLarge {
        /// The size of the text in bytes.
        size: usize,
    },
    /// The text is not UTF-8.
    #[error("line {line}, column {column}: not UTF-8; save the file as UTF-8")]
    NotUtf8 {
        /// The line of the first bad byte.
        line: usize,
        /// The column of the first bad byte.
        column: usize,
    },
    /// The text has a UTF-16 byte order mark but is not valid UTF-16.
    #[error(
        "the text has a UTF-16 byte order mark but is not valid UTF-16; save the file as UTF-8"
    )]
    NotUtf16,
    /// The text is neither valid YAML nor valid JSON.
    #[error("{place}: {message}")]
    Syntax {
        /// The location of the error.
        place: Location,
        /// The parser's message.
        message: String,
    },
    /// A mapping has a duplicate key.
    #[error("{place}: the key {key:?} appears twice{}; remove one of the two", first.map(|line| format!(" (first in line {line})")).unwrap_or_default())]
    DuplicateKey {
        /// The location of the second occurrence.
        place: Location,
        /// The duplicate key.
        key: String,
        /// The line of the first occurrence, if known.
        first: Option<usize>,
    },
    /// Values nest too deep.
    #[error("{place}: nested more than {MAX_DEPTH} levels deep; no manifest needs that")]
    TooDeep {
        /// Where the limit was exceeded.
        place: Location,
    },
    /// The aliases of a document expand to more than [`MAX_BYTES`].
    #[error(
        "{place}: the aliases of this document expand to more than {MAX_BYTES} bytes; write fewer \
         aliases of aliases"
    )]
    AliasExpansion {
        /// Where the limit was exceeded.
        place: Location,
    },
    /// The values that the text repeats take too much memory.
    #[error(
        "{place}: the values that this text repeats (anchors, aliases, the kind of a list) take \
         more than {} MiB of memory; use fewer aliases, or split the file",
        MAX_COPIED_BYTES >> 20
    )]
    TooManyCopies {
        /// Where the limit was exceeded.
        place: Location,
    },
    /// A value or key has no counterpart in JSON.
    #[error("{place}: {message}")]
    NoJson {
        /// The location of the value.
        place: Location,
        /// The problem, and what to write instead.
        message: String,
    },
    /// A document is a list or a plain value.
    #[error(
        "{place}: a manifest must be an object with apiVersion, kind, metadata and spec; found \
         {found}"
    )]
    NotAnObject {
        /// Where the document starts.
        place: Location,
        /// The type of the document.
        found: &'static str,
    },
}

/// Parses every document of a manifest.
///
/// # Errors
/// The first error, with its location.
pub fn parse_documents(bytes: &[u8]) -> Result<Vec<Document>, Error> {
    read(bytes, Dialect::Kubernetes)
}

/// The YAML dialect of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// `y` and `n` are true and false.
    Kubernetes,
    /// `y` and `n` are strings. Python writes them unquoted, and they may be parameter names.
    Python,
}

/// Reads every document of a text.
pub(crate) fn read(bytes: &[u8], dialect: Dialect) -> Result<Vec<Document>, Error> {
    if bytes.len() > MAX_BYTES {
        return Err(Error::TooLarge { size: bytes.len() });
    }
    let text = decode(bytes)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    let mut budget = CopyBudget::default();
    let raw = if text.trim_start().starts_with(['{', '[']) {
        // What starts like JSON may still be YAML in flow style. When it is neither, it was
        // probably meant as JSON.
        match json::parse(text) {
            Err(json_error @ Error::Syntax { .. }) => yaml::parse(text, dialect, &mut budget)
                .map_err(|error| match error {
                    Error::AliasExpansion { .. } | Error::TooManyCopies { .. } => error,
                    _ => json_error,
                })?,
            parsed => parsed?,
        }
    } else {
        yaml::parse(text, dialect, &mut budget)?
    };
    let mut documents = Vec::new();
    for (value, place) in raw {
        if !value.is_null() {
            flatten(value, place, &mut budget, &mut documents)?;
        }
    }
    Ok(documents)
}

/// A parsed document, before lists are flattened.
type RawDocument = (Value, Location);

/// Decodes UTF-8, or UTF-16 with a byte order mark as PowerShell writes it.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let text = match bytes {
        [0xff, 0xfe, ..] => String::from_utf16le(bytes),
        [0xfe, 0xff, ..] => String::from_utf16be(bytes),
        _ => {
            let text = std::str::from_utf8(bytes);
            return text.map(Cow::Borrowed).map_err(|error| not_utf8(bytes, error.valid_up_to()));
        }
    };
    text.map(Cow::Owned).map_err(|_| Error::NotUtf16)
}

fn not_utf8(bytes: &[u8], valid: usize) -> Error {
    let before = String::from_utf8_lossy(&bytes[..valid]);
    let last_line = before.rsplit('\n').next().unwrap_or_default();
    Error::NotUtf8 { line: before.matches('\n').count() + 1, column: last_line.chars().count() + 1 }
}

/// Adds a document, or its items if it is a list. Items of a typed list such as `PyTorchJobList`
/// may omit their kind, as they do in API server responses.
fn flatten(
    value: Value,
    place: Location,
    budget: &mut CopyBudget,
    documents: &mut Vec<Document>,
) -> Result<(), Error> {
    let Value::Object(mut object) = value else {
        let found = type_name(&value);
        return Err(Error::NotAnObject { place, found });
    };

    let kind = object.get("kind").and_then(Value::as_str);
    let item_kind = match kind.and_then(|kind| kind.strip_suffix("List")) {
        Some(item_kind) if object.get("items").is_some_and(Value::is_array) => item_kind.to_owned(),
        _ => {
            documents.push(Document { value: Value::Object(object), place, item: None });
            return Ok(());
        }
    };

    let Some(Value::Array(items)) = object.remove("items") else {
        unreachable!("items was an array a moment ago")
    };

    let mut defaults = Vec::new();
    if !item_kind.is_empty() {
        defaults.push(("kind", Value::from(item_kind)));
        defaults.extend(object.remove("apiVersion").map(|version| ("apiVersion", version)));
    }

    let first = documents.len();
    for mut item in items {
        for (key, default) in &defaults {
            if item.is_object() && item.get(key).is_none() {
                item[key] = budget.copy(default, place)?;
            }
        }
        flatten(item, place, budget, documents)?;
    }

    for (number, document) in documents[first..].iter_mut().enumerate() {
        document.item = Some(number + 1);
    }
    Ok(())
}

/// Returns the type of a value for messages, such as `a list`.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

/// Truncates a text to `limit` characters for use in a message.
pub(crate) fn shorten(text: &str, limit: usize) -> String {
    if text.chars().count() <= limit {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(limit).collect();
    short.push('…');
    short
}
