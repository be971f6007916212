//! Selectors that filter lists and watches.
//!
//! Label selectors are equality and set based, as Kubernetes writes them
//! (`k8s.io/apimachinery/pkg/labels`): `a=b,c!=d,e in (f,g),h notin (i),j,!k`. Field selectors know
//! `=`, `==` and `!=` (`k8s.io/apimachinery/pkg/fields`).

use muster_model::ObjectMeta;
use serde_json::Value;
use thiserror::Error;

/// A syntax error in a selector.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct SelectorError(String);

/// A selector of labels: all of its requirements must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LabelSelector(Vec<Requirement>);

/// A selector of fields: all of its requirements must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldSelector(Vec<FieldRequirement>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct FieldRequirement {
    path: String,
    value: String,
    equal: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Requirement {
    In(String, Vec<String>),
    NotIn(String, Vec<String>),
    Exists(String),
    Absent(String),
    /// `key>5`, `key<5`
    Compared {
        key: String,
        is_greater: bool,
        bound: i64,
    },
}

impl LabelSelector {
    /// Parses a selector. An empty string selects everything.
    ///
    /// # Errors
    /// Fails if the syntax is invalid.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let mut requirements = Vec::new();
        for part in split(text)? {
            requirements.push(requirement(part.trim())?);
        }
        Ok(Self(requirements))
    }

    /// Returns the label and the value of each requirement of the form `KEY=VALUE`.
    pub fn equalities(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|requirement| match requirement {
            Requirement::In(key, values) if values.len() == 1 => Some((&**key, &*values[0])),
            _ => None,
        })
    }

    /// Like [`Self::matches`], for labels that are given as a JSON object, or as an empty text.
    pub fn matches_json(&self, labels: &str) -> bool {
        self.0.is_empty() || {
            let labels: Value = serde_json::from_str(labels).unwrap_or_default();
            self.matches(&serde_json::json!({"metadata": {"labels": labels}}))
        }
    }

    /// Whether an object's labels satisfy every requirement.
    pub fn matches(&self, object: &Value) -> bool {
        let labels = object.labels();
        let value = |key: &String| labels.get(key).and_then(Value::as_str);
        self.0.iter().all(|requirement| match requirement {
            Requirement::In(key, values) => {
                value(key).is_some_and(|v| values.iter().any(|w| w == v))
            }
            Requirement::NotIn(key, values) => {
                value(key).is_none_or(|v| !values.iter().any(|w| w == v))
            }
            Requirement::Exists(key) => value(key).is_some(),
            Requirement::Absent(key) => value(key).is_none(),
            Requirement::Compared { key, is_greater, bound } => value(key)
                .and_then(|text| text.parse::<i64>().ok())
                .is_some_and(|number| if *is_greater { number > *bound } else { number < *bound }),
        })
    }
}

fn syntax_error(message: String) -> SelectorError {
    SelectorError(message)
}

impl FieldSelector {
    /// Parses a selector. An empty string selects everything.
    ///
    /// # Errors
    /// Fails if the syntax is invalid.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let read = |part: &str| {
            let (path, value, equal) = if let Some((path, value)) = part.split_once("!=") {
                (path, value, false)
            } else if let Some((path, value)) =
                part.split_once("==").or_else(|| part.split_once('='))
            {
                (path, value, true)
            } else {
                let message = format!("field selector {part:?}: use FIELD=VALUE or FIELD!=VALUE");
                return Err(syntax_error(message));
            };
            Ok(FieldRequirement { path: path.trim().into(), value: value.trim().into(), equal })
        };
        parts.map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Returns a selector for the objects whose field at `path` equals `value`.
    pub fn equal(path: &str, value: &str) -> Self {
        Self(vec![FieldRequirement { path: path.into(), value: value.into(), equal: true }])
    }

    /// Returns the non-empty value that the selector requires for a field, if there is one.
    pub fn get(&self, path: &str) -> Option<&str> {
        let found = self.0.iter().find(|requirement| requirement.equal && requirement.path == path);
        found.map(|requirement| requirement.value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns the paths of the fields that the selector names.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|requirement| requirement.path.as_str())
    }

    /// Returns whether an object's fields satisfy every requirement. A missing field counts as
    /// empty, false or 0.
    pub fn matches(&self, object: &Value) -> bool {
        self.0.iter().all(|requirement| {
            // Kubernetes selects Jobs by this name.
            let path = match &*requirement.path {
                "status.successful" => "status.succeeded",
                path => path,
            };
            let found = path.split('.').try_fold(object, |value, part| value.get(part));
            let is_flag = ["true", "false"].contains(&&*requirement.value);
            let found = match found {
                Some(Value::String(text)) => text.clone(),
                Some(Value::Null) | None if is_flag => "false".into(),
                Some(Value::Null) | None if requirement.value == "0" => "0".into(),
                Some(Value::Null) | None => String::new(),
                // For events, `source=NAME` matches the source's component.
                Some(Value::Object(source)) if source.contains_key("component") => {
                    source["component"].as_str().unwrap_or_default().to_owned()
                }
                Some(other) => other.to_string(),
            };
            (found == requirement.value) == requirement.equal
        })
    }
}

/// Splits at commas outside of parentheses.
fn split(text: &str) -> Result<Vec<&str>, SelectorError> {
    let mut parts = Vec::new();
    let mut depth = 0;
    let mut start = 0;
    for (at, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
        if !(0..=1).contains(&depth) {
            return Err(syntax_error(format!("selector {text:?}: parentheses do not match")));
        }
    }
    if depth != 0 {
        return Err(syntax_error(format!("selector {text:?}: a parenthesis is not closed")));
    }
    if !text.trim().is_empty() {
        parts.push(&text[start..]);
    }
    Ok(parts)
}

fn requirement(text: &str) -> Result<Requirement, SelectorError> {
    let key_of = |key: &str| {
        let key = key.trim();
        let plain =
            !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
        if plain {
            Ok(key.to_owned())
        } else {
            Err(syntax_error(format!("selector: {key:?} is not a label name")))
        }
    };

    if let Some((left, _)) = text.split_once('(') {
        // `a in (b)`, `a notin(b)`
        let set = &text[left.len()..];
        return match left.trim_end().rsplit_once(' ') {
            Some((key, "in")) => Ok(Requirement::In(key_of(key)?, values(set)?)),
            Some((key, "notin")) => Ok(Requirement::NotIn(key_of(key)?, values(set)?)),
            _ => Err(syntax_error(format!(
                "selector: {text:?}: use KEY in (A,B) or KEY notin (A,B)"
            ))),
        };
    }

    for (sign, is_greater) in [('>', true), ('<', false)] {
        if let Some((key, bound)) = text.split_once(sign) {
            let bound = bound.trim().parse().map_err(|_| {
                syntax_error(format!("selector: {text:?}: what follows {sign} must be an integer"))
            })?;
            return Ok(Requirement::Compared { key: key_of(key)?, is_greater, bound });
        }
    }

    if let Some((key, value)) = text.split_once("!=") {
        return Ok(Requirement::NotIn(key_of(key)?, vec![value.trim().to_owned()]));
    }
    if let Some((key, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
        return Ok(Requirement::In(key_of(key)?, vec![value.trim().to_owned()]));
    }

    match text.strip_prefix('!') {
        Some(key) => Ok(Requirement::Absent(key_of(key)?)),
        None => Ok(Requirement::Exists(key_of(text)?)),
    }
}

fn values(set: &str) -> Result<Vec<String>, SelectorError> {
    let inner = set.trim().strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    let inner =
        inner.ok_or_else(|| syntax_error(format!("selector: {set:?} must be in parentheses")))?;
    Ok(inner.split(',').map(|value| value.trim().to_owned()).collect())
}

/// Whether a `LabelSelector` object selects these labels.
pub fn selects(selector: &Value, labels: &Value) -> bool {
    let mut equal = selector["matchLabels"].as_object().into_iter().flatten();
    let mut expressions = selector["matchExpressions"].as_array().into_iter().flatten();
    equal.all(|(name, value)| labels[name] == *value)
        && expressions.all(|expression| {
            let value = &labels[expression["key"].as_str().unwrap_or_default()];
            let is_listed =
                expression["values"].as_array().is_some_and(|values| values.contains(value));
            match expression["operator"].as_str() {
                Some("In") => is_listed,
                Some("NotIn") => !is_listed,
                Some("Exists") => value.is_string(),
                Some("DoesNotExist") => value.is_null(),
                _ => false,
            }
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requirements_hold_as_in_kubernetes() {
        let object = json!({"metadata": {"labels": {"app": "ddp", "tier": "gold", "size": "6"}}});
        let holds = |text: &str| LabelSelector::parse(text).expect(text).matches(&object);
        for text in [
            "",
            "app=ddp",
            "app==ddp,tier!=silver",
            "app in (a, ddp)",
            "tier",
            "!team",
            "x notin (y)",
            "app in(a,ddp)",
            "size>5,size<7",
        ] {
            assert!(holds(text), "{text}");
        }
        for text in ["app=x", "app notin (ddp)", "!tier", "team", "app=ddp,tier in (a,b)"] {
            assert!(!holds(text), "{text}");
        }
        assert!(!LabelSelector::parse("app=x").unwrap().matches(&json!({})));
    }

    #[test]
    fn fields_are_compared_as_texts() {
        let object = json!({"spec": {"nodeName": "n1", "unschedulable": true}});
        let holds = |text: &str| FieldSelector::parse(text).expect(text).matches(&object);
        for text in [
            "",
            "spec.nodeName=n1",
            "spec.nodeName!=n2,spec.unschedulable=true",
            "a.b=",
            "spec.hostNetwork=false",
        ] {
            assert!(holds(text), "{text}");
        }
        assert!(!holds("spec.nodeName!=n1"));
        assert!(!holds("spec.nodeName=n1,status.phase=Running"));
        assert!(FieldSelector::parse("spec.nodeName").is_err());
    }

    #[test]
    fn jobs_are_selected_by_their_number_of_successes() {
        let jobs = [json!({"status": {"active": 1}}), json!({"status": {"succeeded": 1}})];
        let select = |text| {
            let selector = FieldSelector::parse(text).unwrap();
            jobs.each_ref().map(|job| selector.matches(job))
        };
        assert_eq!(select("status.successful=1"), [false, true]);
        assert_eq!(select("status.successful!=0"), [false, true]);
        assert_eq!(select("status.successful=0"), [true, false]);
    }

    #[test]
    fn what_is_no_selector_says_why() {
        for text in ["a in b", "a in (b", "=x", "a,,b", "a b", "(a)"] {
            assert!(LabelSelector::parse(text).is_err(), "{text}");
        }
    }
}
