//! The query parameters of a URL (`ListOptions`, `PatchOptions` and similar types in
//! `k8s.io/apimachinery/pkg/apis/meta/v1`).

use std::collections::BTreeMap;

use thiserror::Error;

/// A query parameter that must be an integer but is not.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the query parameter {name} must be an integer, not {value:?}")]
pub struct NotANumber {
    /// The name of the parameter.
    pub name: String,
    /// The invalid value.
    pub value: String,
}

/// The query parameters of a request. If a name occurs several times, the first value is used,
/// except by [`Query::all`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Query(BTreeMap<String, Vec<String>>);

impl Query {
    /// Parses the text after the `?`. Empty pairs are skipped, because some clients send
    /// `?&limit=500`.
    pub fn parse(text: &str) -> Self {
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            found.entry(name.into_owned()).or_default().push(value.into_owned());
        }
        Self(found)
    }

    /// Returns a parameter's value, if it is present and not empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name)?.first()?;
        (!value.is_empty()).then_some(value)
    }

    /// Returns every value of a parameter.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    /// Returns the items of a comma-separated parameter.
    pub fn list<'q>(&'q self, name: &str) -> impl Iterator<Item = &'q str> + use<'q> {
        self.get(name).unwrap_or_default().split(',').filter(|item| !item.is_empty())
    }

    /// Returns a boolean parameter. As in Kubernetes, `0` and `false` are false, and any other
    /// value, even an empty one, is true.
    pub fn flag(&self, name: &str) -> bool {
        let value = self.0.get(name).and_then(|values| values.first());
        value.is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Returns an integer parameter, if it is present.
    ///
    /// # Errors
    /// Fails if the value is not an integer.
    pub fn number(&self, name: &str) -> Result<Option<u64>, NotANumber> {
        let read = |value: &str| {
            value.parse().map_err(|_| NotANumber { name: name.into(), value: value.into() })
        };
        self.get(name).map(read).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_as_kubernetes_reads_them() {
        let query = Query::parse("&limit=500&watch=True&a=0&b=FALSE&c&d=");
        assert_eq!(query.number("limit"), Ok(Some(500)));
        let set = ["watch", "a", "b", "c", "d", "e"].map(|name| query.flag(name));
        assert_eq!(set, [true, false, false, true, true, false]);
        assert!(Query::parse("limit=x").number("limit").is_err());
    }

    #[test]
    fn escapes_are_undone() {
        let query = Query::parse("labelSelector=a+in+%28b%2Cc%29&x=1&x=2");
        assert_eq!(query.get("labelSelector"), Some("a in (b,c)"));
        assert_eq!(query.all("x").collect::<Vec<_>>(), ["1", "2"]);
    }
}
