//! The parsed request that handlers receive, and accessors for protojson fields.

use http::{HeaderMap, Method};
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::{AccessRequest, Caller, ReceivedRequest, RestContext, require};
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
    /// The percent-decoded path segments.
    pub(super) path: Vec<String>,
    /// The custom method after a colon at the end of the path, such as `archive`.
    pub(super) verb: String,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    pub(super) bytes: Vec<u8>,
}

impl<'r> Request<'r> {
    pub(super) fn read(context: &'r RestContext, received: ReceivedRequest) -> Result<Self> {
        let ReceivedRequest { caller, method, target, headers, bytes, .. } = received;
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let rest = path.strip_prefix(ROOT).unwrap_or(path).trim_matches('/');
        let (rest, verb) = match rest.rsplit_once(':') {
            Some((rest, verb)) if !verb.contains('/') => (rest, verb),
            _ => (rest, ""),
        };
        let path = rest.split('/').map(decode).collect::<Option<Vec<_>>>();
        let path = path.ok_or_else(|| ApiStatus::bad_request("the path is not valid UTF-8"))?;
        let verb = verb.to_owned();
        let query = Query::parse(query);
        Ok(Self { context, caller, method, path, verb, query, headers, bytes })
    }

    /// Returns the namespace in the query, or the caller's default. Clients send none to a
    /// single-user server.
    pub(super) fn namespace(&self) -> Result<Namespace> {
        match self.query.get("namespace").filter(|name| !name.is_empty()) {
            Some(name) => namespace(name),
            None => Ok(self.caller.default_namespace()),
        }
    }

    /// Returns a boolean parameter of the query, which is false if it is missing.
    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        let Some(text) = self.query.get(name) else { return Ok(false) };
        parse_bool(text).ok_or_else(|| {
            ApiStatus::bad_request(format!("{name} must be true or false, not {text:?}"))
        })
    }

    /// Requires permission for an operation.
    pub(super) fn require(
        &self,
        resource: Resource,
        verb: &str,
        namespace: &Namespace,
        name: &str,
    ) -> Result<()> {
        let access_request =
            AccessRequest { resource, name, subresource: "", verb, namespace: Some(namespace) };
        require(&self.caller, access_request)
    }

    /// Parses the body as JSON. An empty body is `null`.
    pub(super) fn body(&self) -> Result {
        if self.bytes.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.bytes)
            .map_err(|error| ApiStatus::bad_request(format!("the body is not valid JSON: {error}")))
    }
}

/// Parses a boolean as upstream does, with Go's `strconv.ParseBool`. Python clients send `True`.
fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Validates a namespace name.
pub(super) fn namespace(name: &str) -> Result<Namespace> {
    Namespace::new(name).map_err(|error| ApiStatus::bad_request(format!("namespace: {error}")))
}

/// Returns a field in either spelling: `display_name` or `displayName`.
pub(super) fn field<'v>(object: &'v Value, name: &str) -> &'v Value {
    match &object[name] {
        Value::Null => &object[to_camel_case(name)],
        found => found,
    }
}

/// Returns a string field, or an empty string if it is missing.
pub(super) fn text(object: &Value, name: &str) -> String {
    field(object, name).as_str().unwrap_or_default().to_owned()
}

/// Returns an integer field, which protojson may encode as a string.
pub(super) fn number(object: &Value, name: &str) -> Option<i64> {
    let value = field(object, name);
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

fn to_camel_case(name: &str) -> String {
    let mut parts = name.split('_');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |mut name, part| {
        let mut letters = part.chars();
        name.extend(letters.next().map(|letter| letter.to_ascii_uppercase()));
        name + letters.as_str()
    })
}

/// Percent-decodes text. Returns `None` if the result is not UTF-8.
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
