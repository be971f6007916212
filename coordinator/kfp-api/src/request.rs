//! A request, with what handlers need to answer it.

use http::{HeaderMap, Method};
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::{Caller, Received, RestContext, Wish, require};
use muster_kinds::Resource;
use muster_model::Namespace;
use percent_encoding::percent_decode_str;
use serde_json::Value;

pub(super) const ROOT: &str = "/apis/v2beta1";

/// What a handler returns.
pub(super) type Result<T = Value> = std::result::Result<T, ApiStatus>;

/// An authenticated request with its path and query parsed.
pub(super) struct Request<'r> {
    pub(super) context: &'r RestContext,
    pub(super) caller: Caller,
    pub(super) method: Method,
    /// The parts of the path, decoded.
    pub(super) path: Vec<String>,
    /// What stands behind a colon at the end of it.
    pub(super) verb: String,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    pub(super) bytes: Vec<u8>,
}

impl<'r> Request<'r> {
    pub(super) fn read(context: &'r RestContext, received: Received) -> Result<Self> {
        let Received { caller, method, target, headers, bytes, .. } = received;
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let rest = path.strip_prefix(ROOT).unwrap_or(path).trim_matches('/');
        let (rest, verb) = match rest.rsplit_once(':') {
            Some((rest, verb)) if !verb.contains('/') => (rest, verb),
            _ => (rest, ""),
        };
        let path = rest.split('/').map(decode).collect::<Option<Vec<_>>>();
        let path = path.ok_or_else(|| ApiStatus::bad_request("the path is no text"))?;
        let (verb, query) = (verb.to_owned(), Query::parse(query));
        Ok(Self { context, caller, method, path, verb, query, headers, bytes })
    }

    /// The namespace that it names, or the default one: the client names none where a server has one user.
    pub(super) fn namespace(&self) -> Result<Namespace> {
        match self.query.get("namespace").filter(|name| !name.is_empty()) {
            Some(name) => namespace(name),
            None => Ok(Namespace::default_namespace()),
        }
    }

    /// Asks whether the caller may do something.
    pub(super) fn require(
        &self,
        resource: Resource,
        verb: &str,
        namespace: &Namespace,
        name: &str,
    ) -> Result<()> {
        let wish = Wish { resource, name, part: "", verb, namespace: Some(namespace) };
        require(&self.caller, wish)
    }

    /// The body.
    pub(super) fn body(&self) -> Result {
        if self.bytes.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.bytes)
            .map_err(|error| ApiStatus::bad_request(format!("the body is no JSON: {error}")))
    }
}

/// A namespace that somebody has named.
pub(super) fn namespace(name: &str) -> Result<Namespace> {
    Namespace::new(name).map_err(|error| ApiStatus::bad_request(format!("namespace: {error}")))
}

/// A field in either spelling: `display_name` or `displayName`.
pub(super) fn field<'v>(object: &'v Value, name: &str) -> &'v Value {
    match &object[name] {
        Value::Null => &object[camel(name)],
        found => found,
    }
}

/// The text of a field; empty if there is none.
pub(super) fn text(object: &Value, name: &str) -> String {
    field(object, name).as_str().unwrap_or_default().to_owned()
}

/// A number, which may be written as text.
pub(super) fn number(object: &Value, name: &str) -> Option<i64> {
    let value = field(object, name);
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

fn camel(name: &str) -> String {
    let mut parts = name.split('_');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |mut name, part| {
        let mut letters = part.chars();
        name.extend(letters.next().map(|letter| letter.to_ascii_uppercase()));
        name + letters.as_str()
    })
}

/// Text with `%41` for `A`; `None` if it is not UTF-8 then.
pub(super) fn decode(part: &str) -> Option<String> {
    percent_decode_str(part).decode_utf8().ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn either_spelling_is_read() {
        let object = json!({"displayName": "a", "max_concurrency": "3"});
        assert_eq!(text(&object, "display_name"), "a");
        assert_eq!(number(&object, "max_concurrency"), Some(3));
        assert_eq!(number(&object, "display_name"), None);
    }

    #[test]
    fn paths_are_decoded() {
        assert_eq!(decode("a%20b%3Ac%"), Some("a b:c%".into()));
        assert_eq!(decode("%ff"), None);
    }
}
