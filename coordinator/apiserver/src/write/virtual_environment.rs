//! Records the submitter's active virtual environment in pods that run in the host environment, so
//! that they do not inherit the agent's.

use muster_model::annotations::{ENVIRONMENT, VIRTUAL_ENVIRONMENT, ValueType};
use serde_json::Value;

/// Adds the annotation to each pod template that uses the host environment and names no virtual
/// environment. On an update, the value from `old` is kept, because templates are immutable.
pub(super) fn annotate(new: &mut Value, old: Option<&Value>, environment: &str) {
    match new {
        Value::Object(fields) => {
            if let Some(Value::Object(annotations)) = fields.get_mut("annotations")
                && let Some(Value::String(requested)) = annotations.get(ENVIRONMENT)
                && ValueType::Environment.canonical(requested) == Ok("host")
                && !annotations.contains_key(VIRTUAL_ENVIRONMENT)
            {
                let path = match old {
                    Some(old) => old["annotations"][VIRTUAL_ENVIRONMENT].clone(),
                    None if environment.is_empty() => Value::Null,
                    None => environment.into(),
                };
                if !path.is_null() {
                    annotations.insert(VIRTUAL_ENVIRONMENT.to_owned(), path);
                }
            }
            for (name, value) in fields {
                annotate(value, old.map(|old| &old[name]), environment);
            }
        }
        Value::Array(items) => {
            for (index, value) in items.iter_mut().enumerate() {
                annotate(value, old.map(|old| &old[index]), environment);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_that_want_the_host_get_it_once() {
        let template =
            |annotations: Value| json!({"spec": [{"metadata": {"annotations": annotations}}]});
        let annotated = |annotations: Value, old: Option<Value>, environment: &str| {
            let mut new = template(annotations);
            annotate(&mut new, old.map(template).as_ref(), environment);
            new["spec"][0]["metadata"]["annotations"][VIRTUAL_ENVIRONMENT].clone()
        };
        let host = || json!({ENVIRONMENT: "host"});
        let with = |path: &str| json!({ENVIRONMENT: "host", VIRTUAL_ENVIRONMENT: path});
        assert_eq!(annotated(host(), None, "/v"), "/v");
        assert_eq!(annotated(host(), None, ""), Value::Null);
        assert_eq!(annotated(with("/own"), None, "/v"), "/own");
        assert_eq!(annotated(host(), Some(with("/old")), "/v"), "/old");
        assert_eq!(annotated(host(), Some(host()), "/v"), Value::Null);
        assert_eq!(annotated(json!({ENVIRONMENT: "none"}), None, "/v"), Value::Null);
    }
}
